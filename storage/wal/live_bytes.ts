/**
 * Counts the live records of each segment. A record is live while the log of a
 * group still needs one of its entries. The compactor uses the counts to decide
 * which segments to delete and when to move entries.
 *
 * @module
 */
import { addCount } from "../../src/util/maps.ts";

/** Placeholder for the number of a deleted segment. */
export const GONE = 0;

/**
 * Counts records with live entries. A record counts in full even if only some
 * of its entries are live. The `EntryIndex` of each group updates the counts.
 */
export class LiveBytes {
  /** Number of live records, for each segment that has any. */
  readonly #records = new Map<number, number>();
  /** Total of all segments. */
  #bytes = 0;

  /** Size of all live records. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Returns the number of live records in a segment. */
  recordsIn(segment: number): number {
    return this.#records.get(segment) ?? 0;
  }

  add(segment: number, bytes: number): void {
    addCount(this.#records, segment, 1);
    this.#bytes += bytes;
  }

  remove(segment: number, bytes: number): void {
    addCount(this.#records, segment, -1);
    this.#bytes -= bytes;
  }
}
