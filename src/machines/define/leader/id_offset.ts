/**
 * `ctx.id` is a call's position in the log plus an offset. Log indexes repeat after
 * a recovery, so each leader of a recovered group raises the offset until its ids
 * begin at the first number of its term, see `recovery_term.ts`. The offset reaches
 * the other members as an ordinary write.
 *
 * @module
 */
import { MAX_BATCH_CALLS } from "../../../codec/batch.ts";
import type { EntryId } from "../../../core/types.ts";
import {
  FIRST_RECOVERY_TERM,
  NUMBERS_PER_TERM,
} from "../../../codec/recovery_term.ts";
import { encodeKey } from "../store/keys.ts";
import { META, readRow, type Tables } from "../store/store.ts";

/** The key in {@linkcode META} of the offset. */
export const ID_OFFSET_KEY: string = encodeKey("idOffset");

/** Returns the offset for a leader whose first effect is `first`. */
export function chooseIdOffset(
  store: Tables,
  first: EntryId,
): { readonly offset: number; readonly isRaised: boolean } {
  const stored = readRow<number>(store, META, ID_OFFSET_KEY) ?? 0;
  const lowest = first.term < FIRST_RECOVERY_TERM
    ? 0
    : first.term * NUMBERS_PER_TERM - first.index * MAX_BATCH_CALLS;
  return { offset: Math.max(stored, lowest), isRaised: lowest > stored };
}
