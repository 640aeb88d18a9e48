/** What a worker needs besides the client. It runs wherever `fetch` does. */
import type { ClientFor } from "@balsa/raft/client";
import type { Claim, newQueue } from "./machine.ts";

/** Claims the oldest job. If there is none, waits for one without polling. */
export async function claimNext(
  queue: ClientFor<typeof newQueue>,
  options: { visibilityMs?: number } = {},
): Promise<Claim> {
  // A count would not do: it can be the same after a claim and a new job.
  for await (const page of queue.live.list({ status: "ready", limit: 1 })) {
    // The result is null if another worker was faster.
    const job = page.entries.length > 0 && await queue.commands.claim(options);
    if (job) return job;
  }
  throw new Error("The live query has ended");
}
