/**
 * The steps of a purge that concern data outside the log and the snapshots.
 *
 * @module
 */
import { actionError } from "../../contracts/errors.ts";
import { fenceError } from "../../rsm/control_entries.ts";
import type { LogIndex } from "../../core/types.ts";
import { sleep } from "../../util/timers.ts";
import type { ForwardableWait, Wait } from "../calls/pending_call.ts";
import { phrase, phraseOf, phraseRefusal } from "../../util/phrase.ts";
import { suggest } from "../../util/suggestions.ts";
import type { Member } from "./member.ts";

type PurgeParts = Pick<Member, "context" | "feed" | "phase" | "runner">;

const POLL_MS = 20;
/** Even a reader that keeps up needs a moment for the latest events. */
const READER_GRACE_MS = 1_000;

/**
 * Waits until all rows are rewritten. Queries stop showing what a migration drops
 * as soon as its release runs, but old rows still contain it.
 *
 * @throws {RaftError} `timeout`, with the reason as far as this member knows it.
 */
export async function untilMigrated<C, R, Q, A>(
  member: Member<C, R, Q, A>,
  wait: ForwardableWait,
): Promise<void> {
  const { problems, reads, runner } = member;
  if (!runner.canFork || runner.versions === null) return;
  await reads.barrier(wait);
  const { own = 0, stored = 0 } = runner.versions ?? {};
  if (stored === 0) return;
  const version = Math.max(own, stored);
  const isDone = () => (runner.versions?.oldest ?? 0) >= version;
  if (runner.fence !== undefined && !isDone()) {
    throw fenceError(runner.fence, "migrate the state before the purge");
  }
  if (await poll(member, wait, isDone)) return;
  const find = (code: string) =>
    problems.review().filter((one) => one.code === code).map(phraseOf)[0];
  const group = member.context.engine.directory.selectorOf(
    member.status().group,
  );
  const why = phraseRefusal(runner.versions) || find("migrationFailed") || (
    (runner.versions?.stored ?? 0) < version
      ? "the upgrade has not begun. Complete it or roll it back"
      : find("storeFull") !== undefined
      ? "the store is full, which pauses a migration that grows it"
      : phrase`the leader has rows left to rewrite. With its URL, ${
        suggest("explain", [], { group, endpoint: "URL" })
      } shows whether it is stuck`
  );
  const action =
    `Cannot purge until the state is migrated to version ${version}`;
  throw actionError("timeout", action, why);
}

/** Stops serving the events and changes before the `PurgeEntry` at `index`. */
export async function dropHistory(
  member: PurgeParts,
  index: LogIndex,
  wait: Wait,
): Promise<void> {
  const { context: { clock }, feed, runner } = member;
  const { erasure } = runner.internals;
  const deadline = Math.min(wait.deadline, clock.now() + READER_GRACE_MS);
  const isRead = () => !feed.hasUnread(index) && !erasure?.hasUnreadHistory();
  await poll(member, { ...wait, deadline }, isRead);
  feed.drop(index);
  erasure?.dropHistory();
}

/** Returns false at the deadline. Uses a timer, as a quiesced member has no ticks. */
async function poll(
  member: PurgeParts,
  { deadline, signal }: Wait,
  isDone: () => boolean,
): Promise<boolean> {
  const { clock } = member.context;
  while (!isDone()) {
    const leftMs = Math.ceil(deadline - clock.now());
    if (leftMs <= 0) return false;
    await sleep(Math.min(POLL_MS, leftMs), { clock, signal });
    signal?.throwIfAborted();
    if (member.phase !== "running") throw member.context.stopError();
  }
  return true;
}
