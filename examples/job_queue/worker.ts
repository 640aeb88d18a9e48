/** What a worker needs besides the client. It runs wherever `fetch` does. */
import { type ClientFor, isRaftError } from "@balsa/raft/client";
import type { Claim, newQueue } from "./machine.ts";

/** Claims the oldest job. If there is none, waits for one without polling. */
export async function claimNext(
  queue: ClientFor<typeof newQueue>,
  options: { visibilityMs?: number } = {},
): Promise<Claim> {
  while (true) {
    const { cursor, ready } = await queue.queries.stats();
    // The result is null too if another worker was faster.
    const job = ready > 0 ? await queue.commands.claim(options) : null;
    if (job !== null) return job;
    try {
      // This continues exactly where the query ended, so it misses no job.
      for await (const { event } of queue.watch({ after: cursor })) {
        if (event.type === "added" || event.type === "expired") break;
      }
    } catch (error) {
      if (!isRaftError(error, "compacted")) throw error;
    }
  }
}
