/**
 * Runs a function of the application while this member leads.
 *
 * @module
 */
import type { Term } from "../../core/types.ts";
import { joinSignals } from "../../util/aborts.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { GroupEvent } from "../../contracts/status.ts";

/**
 * A function that runs while a member leads.
 *
 * @param signal Aborts when the member no longer leads.
 * @param term The term in which the member leads. Each later leader has a
 * higher term.
 */
export type LeaderWork = (signal: AbortSignal, term: Term) => unknown;

/** What {@linkcode whileLeading} needs from a local or a remote group. */
export interface LeadingGroup {
  events(options: { readonly signal: AbortSignal }): AsyncIterable<GroupEvent>;
  /**
   * True if the member refuses calls because it is stopping, has stopped or is
   * fenced. The events may not have reported this yet.
   */
  isStopping(): boolean | Promise<boolean>;
}

/** See `RaftGroup.whileLeading`. */
export async function whileLeading(
  group: LeadingGroup,
  work: LeaderWork,
  signal: AbortSignal | undefined,
): Promise<void> {
  const end = joinSignals(signal);
  let errors: readonly unknown[] = [];
  let leadership: AbortController | undefined;
  let running = Promise.resolve();

  async function run(
    previous: Promise<void>,
    { signal: lost }: AbortController,
    term: Term,
  ): Promise<void> {
    await previous;
    if (lost.aborted) return;
    try {
      await work(lost, term);
    } catch (error) {
      // Ignore errors caused by this member's shutdown, which can precede the
      // abort of `lost`. The code `stopped` alone is not enough to tell, since
      // it may come from another group.
      if (lost.aborted || end.signal.aborted) return;
      const isRefused = isRaftError(error, "stopped") ||
        isRaftError(error, "groupMoving");
      if (isRefused && await group.isStopping()) return;
      errors = [error];
      end.abort();
    }
  }

  for await (const event of group.events({ signal: end.signal })) {
    const { type } = event;
    if (type === "role" || type === "stopping" || type === "stopped") {
      leadership?.abort(
        new RaftError("leadershipLost", "This member no longer leads"),
      );
    } else if (event.type === "leading") {
      leadership = new AbortController();
      running = run(running, leadership, event.term);
    }
  }
  leadership?.abort(signal?.reason);
  await running;
  end.release();
  if (errors.length > 0) throw errors[0];
}
