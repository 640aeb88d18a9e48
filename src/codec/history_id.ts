/**
 * A group's *history* begins at its bootstrap, and again at each restore, forced
 * recovery or repair, after which log indexes refer to different entries.
 *
 * Every leader offers an id in the first entry of its term, and the first offer
 * that a history commits wins. Members therefore agree on it even if each was
 * restored separately, and no command precedes it.
 *
 * @module
 */
import { sha256 } from "./checksum.ts";

export const HISTORY_ID = /^[\da-f]{16}$/;

/**
 * Returns the id that a member offers.
 *
 * @param storageId Supplies the randomness. Every recovery draws a new one.
 * @param salt Distinguishes the members that share a storage, and copies of
 * that storage.
 */
export function deriveHistoryId(
  storageId: string | null,
  salt: readonly number[],
): string {
  const digest = sha256(new TextEncoder().encode(`${storageId},${salt}`));
  return digest.subarray(0, 8).toHex();
}
