/**
 * The newest entries of a log, which a member keeps in memory.
 *
 * @module
 */
import { InvariantError } from "./invariant.ts";
import { type Entry, entryBytes, type LogIndex } from "./types.ts";

/** Maximum number of unused slots at the front of the array in `Tail`. */
const MAX_DEAD_SLOTS = 1_024;

/** Contiguous entries and their total size. */
export interface Slice {
  readonly entries: readonly Entry[];
  /** Sum of `entryBytes` of all `entries`. */
  readonly bytes: number;
}

const EMPTY_SLICE: Slice = { entries: [], bytes: 0 };

/**
 * The newest entries of the log, up to its last index. New entries are appended
 * at the end, conflicting entries are removed from the end, and old entries are
 * removed from the front.
 */
export class Tail {
  /** Index of the oldest entry in memory; `lastIndex + 1` if there is none. */
  firstIndex: LogIndex;
  /** Slot i holds the entry `firstIndex + i - #head`. */
  #slots: (Entry | undefined)[];
  /** Number of unused slots at the front. */
  #head = 0;
  /** Sum of `entryBytes` of all entries in memory. */
  #bytes = 0;
  /**
   * The last result of `slice`. Followers that need the same entries get the
   * same array, so that it is copied and encoded only once. Reset when
   * one of its entries is removed.
   */
  #lastSlice: Slice = EMPTY_SLICE;

  constructor(firstIndex: LogIndex, entries: readonly Entry[]) {
    this.firstIndex = firstIndex;
    this.#slots = [];
    for (const entry of entries) this.push(entry);
  }

  /** Total size of the entries in memory. */
  get bytes(): number {
    return this.#bytes;
  }

  /** Index of the newest entry; `firstIndex - 1` if there is none. */
  get lastIndex(): LogIndex {
    return this.firstIndex + this.#slots.length - this.#head - 1;
  }

  push(entry: Entry): void {
    if (entry.index !== this.lastIndex + 1) {
      throw new InvariantError(
        `entry ${entry.index} appended after entry ${this.lastIndex}`,
      );
    }
    this.#slots.push(entry);
    this.#bytes += entryBytes(entry);
  }

  /** Returns the entry at `index`, or `undefined` if it is not in memory. */
  at(index: LogIndex): Entry | undefined {
    if (index < this.firstIndex) return undefined;
    return this.#slots[index - this.firstIndex + this.#head];
  }

  /**
   * Returns the entries from `from` through `through`, up to `maxBytes` in
   * total but at least one. The returned array never changes.
   */
  slice(from: LogIndex, through: LogIndex, maxBytes: number): Slice {
    if (through < from) return EMPTY_SLICE;
    const last = this.#lastSlice;
    if (
      last.entries[0]?.index === from &&
      last.entries.at(-1)?.index === through &&
      last.bytes <= maxBytes
    ) return last;
    const start = from - this.firstIndex + this.#head;
    let end = start;
    let bytes = 0;
    const stop = through - this.firstIndex + this.#head + 1;
    for (; end < stop; end++) {
      const entry = this.#slots[end];
      if (entry === undefined) {
        throw new InvariantError(`entry ${from} is not in the tail`);
      }
      const size = entryBytes(entry);
      if (end > start && bytes + size > maxBytes) break;
      bytes += size;
    }
    const entries = this.#slots.slice(start, end) as Entry[];
    return this.#lastSlice = { entries, bytes };
  }

  /** Removes all entries from index `from` on. */
  truncate(from: LogIndex): void {
    this.#lastSlice = EMPTY_SLICE;
    while (this.#slots.length > this.#head && this.lastIndex >= from) {
      const entry = this.#slots.pop();
      if (entry !== undefined) this.#bytes -= entryBytes(entry);
    }
    if (this.#slots.length === this.#head) this.reset(from);
  }

  /**
   * Removes old entries, up to index `through`, until at most `maxBytes`
   * remain.
   */
  evict(through: LogIndex, maxBytes: number): void {
    while (this.#bytes > maxBytes && this.firstIndex <= through) {
      const entry = this.#slots[this.#head];
      if (entry === undefined) break;
      this.#bytes -= entryBytes(entry);
      this.#slots[this.#head] = undefined;
      this.#head++;
      this.firstIndex++;
    }
    if ((this.#lastSlice.entries[0]?.index ?? Infinity) < this.firstIndex) {
      this.#lastSlice = EMPTY_SLICE;
    }
    if (this.#head > MAX_DEAD_SLOTS && this.#head * 2 > this.#slots.length) {
      this.#slots = this.#slots.slice(this.#head);
      this.#head = 0;
    }
  }

  /** Removes all entries. The next entry will have index `firstIndex`. */
  reset(firstIndex: LogIndex): void {
    this.#slots = [];
    this.#head = 0;
    this.#bytes = 0;
    this.#lastSlice = EMPTY_SLICE;
    this.firstIndex = firstIndex;
  }
}
