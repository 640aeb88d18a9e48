/**
 * The time from which a recovery derives its terms, see `recoveryTerm`.
 *
 * @module
 */
import { sleep } from "../../util/timers.ts";

/** Calls `write` with the time of the recovery. The simulator has its own clock. */
export type RecoveryClock = typeof inOwnSecond;

/** Ends only after the second has, so that the next recovery gets a higher term. */
export async function inOwnSecond(
  write: (wallMs: number) => Promise<void>,
): Promise<void> {
  const wallMs = Date.now();
  await write(wallMs);
  const leftMs = 1_000 - wallMs % 1_000 - (Date.now() - wallMs);
  // A timer may fire a millisecond early, and the clock may have been set back.
  if (leftMs > 0) await sleep(Math.min(leftMs, 1_000) + 1);
}
