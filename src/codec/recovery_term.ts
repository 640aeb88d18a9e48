/**
 * Keeps the numbers of a recovered group above those of its lost histories.
 *
 * The recovered data cannot tell what came after it, or whether it has been
 * recovered before. Only the wall clock can, so a recovery continues in the term
 * that equals the Unix time in seconds. Each term stands for a million numbers:
 * the skip entry advances the machine's counters by that many for each term that
 * it skips, and `ctx.id` continues at the term's first number. The term in a backup
 * therefore tells how far its numbers have been advanced, and repeated recoveries
 * do not add up.
 *
 * @module
 */
import { hashInteger } from "./hash.ts";
import type { Term } from "../core/types.ts";

/** Makes numbers follow the Unix time in microseconds, a safe integer until 2255. */
export const NUMBERS_PER_TERM = 1_000_000;
/** A recovery skips at least this many numbers, by which a catalog recognizes it. */
export const MIN_SKIP = 1_000_000_000;
/** Largest value of the option `skipRevisions`. */
export const MAX_SKIP = 10_000_000_000_000;

/** The year 2001. Elections and moves alone never reach this term. */
export const FIRST_RECOVERY_TERM: Term = 1_000_000_000;
/** The year 2096. A new member ignores a leader that is 2^32 terms ahead of it. */
export const LAST_RECOVERY_TERM: Term = 4_000_000_000;

/** About a day. */
const FALLBACK_TERMS = 100_000;

/**
 * Returns the term in which a group continues after it may have lost writes.
 *
 * @param lastTerm The highest term in the recovered data.
 * @param skipRevisions Numbers to skip in addition.
 */
export function recoveryTerm(
  lastTerm: Term,
  wallMs: number,
  skipRevisions = 0,
): Term {
  const now = Math.floor(Math.max(0, wallMs) / 1_000);
  const last = Math.max(lastTerm, FIRST_RECOVERY_TERM);
  const isUsable = now >= last + MIN_SKIP / NUMBERS_PER_TERM &&
    now <= LAST_RECOVERY_TERM;
  // Otherwise a clock is wrong, or the data has just been recovered. The time still
  // separates attempts with the same data, and the hash those with other data.
  const spread = (now + hashInteger(last)) % FALLBACK_TERMS;
  const term = isUsable ? now : last + FALLBACK_TERMS + spread;
  return term + Math.ceil(skipRevisions / NUMBERS_PER_TERM);
}

/** Returns how many numbers a group skips along with its terms. */
export function countSkipped(from: Term, to: Term): number {
  return (to - from) * NUMBERS_PER_TERM;
}
