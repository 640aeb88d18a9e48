/**
 * Caches the results of session commands to answer retries. The session table
 * never depends on this cache: a retry whose result is missing fails with
 * `sessionExpired` and is not reapplied. This matters for a machine with its
 * own disk, which loses results on restart because replay does not recompute
 * them.
 *
 * @module
 */
import { Slab, type SlabSizes } from "../codec/slab.ts";
import type { LogIndex } from "../core/types.ts";
import { FifoMap } from "./fifo_map.ts";

/**
 * A map iterator can keep deleted entries alive, so results are boxed and the
 * box is emptied on removal.
 */
interface Box {
  bytes: Uint8Array;
}

const EMPTY = new Uint8Array(0);

/** Slabs are tiny, because one long-lived result keeps its whole slab alive. */
const RESULT_SLABS: SlabSizes = { maxBytes: 512, maxShared: 128 };

/** Encoded results by the index of their command, with a limited total size. */
export class StoredResults {
  /** Oldest first. */
  readonly #results = new FifoMap<LogIndex, Box>();
  readonly #slab = new Slab(RESULT_SLABS);
  #bytes = 0;
  #maxBytes: number;

  /** Starts empty, or with the results of a snapshot. */
  constructor(
    maxBytes: number,
    results: Iterable<readonly [LogIndex, Uint8Array]> = [],
  ) {
    this.#maxBytes = maxBytes;
    for (const [index, result] of results) this.add(index, result);
  }

  get bytes(): number {
    return this.#bytes;
  }

  /** Returns the result of the command at `index`. Do not change the bytes. */
  get(index: LogIndex): Uint8Array | undefined {
    return this.#results.get(index)?.bytes;
  }

  /** Returns all results, oldest first. Later changes do not affect the list. */
  capture(): [index: LogIndex, result: Uint8Array][] {
    return Array.from(this.#results, ([index, { bytes }]) => [index, bytes]);
  }

  /**
   * Stores a copy of a result, and removes the oldest ones to make room. Ignores
   * a result that is already stored, or that is larger than the limit.
   */
  add(index: LogIndex, result: Uint8Array): void {
    if (result.length > this.#maxBytes || this.#results.has(index)) return;
    this.#results.push(index, { bytes: this.#slab.copy(result) });
    this.#bytes += result.length;
    this.#enforceLimit();
  }

  /** Removes the results of commands that the session table has dropped. */
  drop(indexes: readonly LogIndex[]): void {
    for (const index of indexes) {
      const box = this.#results.get(index);
      if (box === undefined) continue;
      this.#results.delete(index);
      this.#empty(box);
    }
  }

  clear(): void {
    this.drop([...this.#results.keys()]);
  }

  setLimit(maxBytes: number): void {
    this.#maxBytes = maxBytes;
    this.#enforceLimit();
  }

  /** Removes the oldest results, up to index `through`, until `maxBytes` remain. */
  shrink(maxBytes: number, through: LogIndex): void {
    for (const index of this.#results.keys()) {
      if (this.#bytes <= maxBytes || index > through) return;
      this.drop([index]);
    }
  }

  #enforceLimit(): void {
    while (this.#bytes > this.#maxBytes) {
      const [, oldest] = this.#results.shift();
      this.#empty(oldest);
    }
  }

  #empty(box: Box): void {
    this.#bytes -= box.bytes.length;
    box.bytes = EMPTY;
  }
}
