/**
 * Counts the live records of each segment. A record is live while the log of a
 * group still needs one of its entries. The compactor uses the counts to decide
 * which segments to delete and when to move entries.
 *
 * @module
 */

/** Placeholder for the number of a deleted segment. */
export const GONE = 0;

/** The live records of one segment. */
interface Usage {
  /** Number of live records with entries. */
  records: number;
  /** Size of these records. */
  bytes: number;
}

/**
 * Counts records with live entries. A record counts in full even if only some
 * of its entries are live. The `EntryIndex` of each group updates the counts.
 */
export class LiveBytes {
  readonly #segments = new Map<number, Usage>();
  /** Total of all segments. */
  #bytes = 0;
  /**
   * The segment of the last call, cached because the next call nearly always
   * uses the same one.
   */
  #last = GONE;
  #lastUsage: Usage = { records: 0, bytes: 0 };

  constructor() {
    this.#segments.set(GONE, this.#lastUsage);
  }

  /** Size of all live records. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Number of known segments, including `GONE`. */
  get segments(): number {
    return this.#segments.size;
  }

  /** Returns the number of live records in a segment. */
  recordsIn(segment: number): number {
    return this.#segments.get(segment)?.records ?? 0;
  }

  add(segment: number, bytes: number): void {
    const usage = this.#usage(segment);
    usage.records++;
    usage.bytes += bytes;
    this.#bytes += bytes;
  }

  remove(segment: number, bytes: number): void {
    const usage = this.#usage(segment);
    usage.records--;
    usage.bytes -= bytes;
    this.#bytes -= bytes;
  }

  /** Removes a segment without live records. */
  forget(segment: number): void {
    if (segment === this.#last) this.#usage(GONE);
    this.#segments.delete(segment);
  }

  #usage(segment: number): Usage {
    if (segment === this.#last) return this.#lastUsage;
    let usage = this.#segments.get(segment);
    if (usage === undefined) {
      usage = { records: 0, bytes: 0 };
      this.#segments.set(segment, usage);
    }
    this.#last = segment;
    this.#lastUsage = usage;
    return usage;
  }
}
