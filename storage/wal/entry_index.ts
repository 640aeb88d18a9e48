/**
 * Maps the entries of a group to their positions in the segments. There is one
 * row per record. The rows are kept in one typed array, so that a million
 * entries take a few megabytes and create no garbage, and an idle group takes
 * little memory.
 *
 * @module
 */
import type { LogIndex } from "../../src/core/types.ts";
import { LiveBytes } from "./live_bytes.ts";

const INITIAL_ROWS = 4;

/** Number of 32-bit words per row. */
const ROW_WORDS = 6;
// The position of each value in its row. The first index takes two words.
const FIRST_LOW = 0;
const FIRST_HIGH = 1;
const SEGMENT = 2;
const OFFSET = 3;
const BYTES = 4;
const CHECKSUM = 5;

/** The position of a record. */
export interface RecordPlace {
  /** Number of the segment, or `GONE` if the segment was deleted. */
  readonly segment: number;
  /** Offset in the segment file. */
  readonly offset: number;
  readonly bytes: number;
  /**
   * The record's checksum. Lets a read detect that another valid record has
   * taken its place.
   */
  readonly checksum: number;
}

/** A range of entries, both ends included. */
export interface EntryRange {
  readonly from: LogIndex;
  readonly through: LogIndex;
}

/**
 * Maps log indexes to records. Rows are sorted by first index, and each ends
 * where the next begins. A row counts as one live record, even if that record
 * also contains entries that were replaced, dropped or moved.
 */
export class EntryIndex {
  readonly #live: LiveBytes;
  #count = 0;
  #words = new Uint32Array(INITIAL_ROWS * ROW_WORDS);

  /** Creates an empty index, which counts its live records in `live`. */
  constructor(live: LiveBytes = new LiveBytes()) {
    this.#live = live;
  }

  get rows(): number {
    return this.#count;
  }

  /** Number of allocated rows. At most four times `rows`, but at least 4. */
  get capacity(): number {
    return this.#words.length / ROW_WORDS;
  }

  /**
   * Adds the record with the entries from `first` on. Drops all rows from
   * `first` on, because the new record replaces them.
   */
  push(first: LogIndex, place: RecordPlace): void {
    let row = this.#count;
    while (row > 0 && this.firstOf(row - 1) >= first) row--;
    if (row < this.#count) this.#discount(row, this.#count);
    if (row === this.capacity) this.#grow();
    const isCut = row < this.#count;
    this.#count = row + 1;
    this.#set(row, first, place);
    if (isCut) this.#shrink();
  }

  /** Drops the entries up to `index`, which must not be the last entry. */
  dropThrough(index: LogIndex): void {
    const row = this.rowOf(index + 1);
    if (row < 0) return;
    this.#discount(0, row);
    this.#splice(0, row, 0);
    this.#setFirst(0, index + 1);
  }

  clear(): void {
    this.#discount(0, this.#count);
    this.#count = 0;
    this.#shrink();
  }

  /**
   * Changes the position of existing entries to `place`. `last` is the last
   * index of the group's log.
   */
  move(range: EntryRange, last: LogIndex, place: RecordPlace): void {
    const { from, through } = range;
    const firstRow = this.rowOf(from);
    const lastRow = this.rowOf(through);
    const isHeadKept = this.firstOf(firstRow) < from;
    const rest = this.placeOf(lastRow);
    const end = Math.min(last + 1, this.firstOf(lastRow + 1));
    const isRestKept = through + 1 < end;
    const at = isHeadKept ? firstRow + 1 : firstRow;
    this.#discount(at, lastRow + 1);
    this.#splice(at, lastRow + 1 - at, isRestKept ? 2 : 1);
    this.#set(at, from, place);
    if (isRestKept) this.#set(at + 1, through + 1, rest);
  }

  /** Returns the first index of a row, or `Infinity` beyond the last row. */
  firstOf(row: number): LogIndex {
    if (row >= this.#count) return Infinity;
    return this.#word(row, FIRST_HIGH) * 2 ** 32 + this.#word(row, FIRST_LOW);
  }

  /** Returns the position of a row's record. */
  placeOf(row: number): RecordPlace {
    return {
      segment: this.#word(row, SEGMENT),
      offset: this.#word(row, OFFSET),
      bytes: this.#word(row, BYTES),
      checksum: this.#word(row, CHECKSUM),
    };
  }

  /**
   * Returns the row that holds `index`, or -1 if `index` lies before all rows.
   */
  rowOf(index: LogIndex): number {
    let low = 0;
    let high = this.#count;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.firstOf(middle) <= index) low = middle + 1;
      else high = middle;
    }
    return low - 1;
  }

  /** Returns the first index of each row whose record lies in `segment`. */
  firstsIn(segment: number): LogIndex[] {
    const firsts: LogIndex[] = [];
    for (let row = 0; row < this.#count; row++) {
      if (this.#word(row, SEGMENT) === segment) firsts.push(this.firstOf(row));
    }
    return firsts;
  }

  #word(row: number, position: number): number {
    return this.#words[row * ROW_WORDS + position] ?? 0;
  }

  #setFirst(row: number, first: LogIndex): void {
    const start = row * ROW_WORDS;
    this.#words[start + FIRST_LOW] = first;
    this.#words[start + FIRST_HIGH] = first / 2 ** 32;
  }

  #set(row: number, first: LogIndex, place: RecordPlace): void {
    const start = row * ROW_WORDS;
    this.#setFirst(row, first);
    this.#words[start + SEGMENT] = place.segment;
    this.#words[start + OFFSET] = place.offset;
    this.#words[start + BYTES] = place.bytes;
    this.#words[start + CHECKSUM] = place.checksum;
    this.#live.add(place.segment, place.bytes);
  }

  #discount(from: number, to: number): void {
    for (let row = from; row < to; row++) {
      this.#live.remove(this.#word(row, SEGMENT), this.#word(row, BYTES));
    }
  }

  /** Replaces `removed` rows at `at` with room for `added` rows. */
  #splice(at: number, removed: number, added: number): void {
    if (removed === added) return;
    const count = this.#count + added - removed;
    while (count > this.capacity) this.#grow();
    this.#words.copyWithin(
      (at + added) * ROW_WORDS,
      (at + removed) * ROW_WORDS,
      this.#count * ROW_WORDS,
    );
    this.#count = count;
    this.#shrink();
  }

  #grow(): void {
    this.#resize(2 * this.capacity);
  }

  /** Frees memory if less than a quarter of the rows are in use. */
  #shrink(): void {
    if (this.#count >= this.capacity / 4) return;
    this.#resize(Math.max(INITIAL_ROWS, 2 * this.#count));
  }

  #resize(rows: number): void {
    if (rows === this.capacity) return;
    const words = new Uint32Array(rows * ROW_WORDS);
    words.set(this.#words.subarray(0, words.length));
    this.#words = words;
  }
}
