/**
 * Lists and sets of rows of numbers. They are stored in flat arrays, because
 * there are millions of rows.
 *
 * @module
 */

/** Rows per array. The lists grow by whole arrays. */
const CHUNK_ROWS = 1 << 14;
/** The table grows when more than this share of its slots is in use. */
const MAX_LOAD = 0.6;

/** A list of rows of unsigned numbers. All rows have the same width. */
export class RowList {
  readonly width: number;
  readonly #chunks: Uint32Array[] = [];
  #size = 0;

  constructor(width: number) {
    this.width = width;
  }

  /** Number of rows. */
  get size(): number {
    return this.#size;
  }

  /** Appends a row. Its index is the previous `size`. */
  push(row: Uint32Array): void {
    const at = this.#size % CHUNK_ROWS;
    if (at === 0) {
      this.#chunks.push(new Uint32Array(CHUNK_ROWS * this.width));
    }
    this.#chunks.at(-1)?.set(row.subarray(0, this.width), at * this.width);
    this.#size++;
  }

  /** Returns the value in a column of an existing row. */
  get(index: number, column: number): number {
    const chunk = this.#chunks[Math.floor(index / CHUNK_ROWS)];
    return chunk?.[(index % CHUNK_ROWS) * this.width + column] ?? 0;
  }

  /** Changes the value in a column of an existing row. */
  set(index: number, column: number, value: number): void {
    const chunk = this.#chunks[Math.floor(index / CHUNK_ROWS)];
    if (chunk === undefined) throw new RangeError(`Cannot find row ${index}`);
    chunk[(index % CHUNK_ROWS) * this.width + column] = value;
  }

  /** Copies an existing row to `row`. */
  read(index: number, row: Uint32Array): void {
    const chunk = this.#chunks[Math.floor(index / CHUNK_ROWS)];
    const from = (index % CHUNK_ROWS) * this.width;
    for (let i = 0; i < this.width; i++) row[i] = chunk?.[from + i] ?? 0;
  }

  /** Returns true if an existing row equals the start of `row`. */
  equals(index: number, row: Uint32Array): boolean {
    const chunk = this.#chunks[Math.floor(index / CHUNK_ROWS)];
    const from = (index % CHUNK_ROWS) * this.width;
    for (let i = 0; i < this.width; i++) {
      if (chunk?.[from + i] !== row[i]) return false;
    }
    return true;
  }
}

/**
 * A set of rows, each of which has a number. The rows themselves are compared,
 * not only their hashes, so different rows are never confused.
 */
export class RowSet {
  readonly #rows: RowList;
  /** For each slot, the number of its row plus 1; 0 if the slot is free. */
  #slots: Uint32Array = new Uint32Array(1 << 12);

  constructor(width: number) {
    this.#rows = new RowList(width);
  }

  /** Number of rows. */
  get size(): number {
    return this.#rows.size;
  }

  /**
   * Returns the number of a row, and adds the row if it is new. Rows are
   * numbered from 0, so a new row gets the previous `size` as its number. If
   * `row` is longer than the width of the set, the rest of `row` is ignored.
   */
  numberOf(row: Uint32Array): number {
    const mask = this.#slots.length - 1;
    let slot = hash(row, this.#rows.width) & mask;
    for (;;) {
      const used = this.#slots[slot] ?? 0;
      if (used === 0) break;
      if (this.#rows.equals(used - 1, row)) return used - 1;
      slot = (slot + 1) & mask;
    }
    this.#rows.push(row);
    this.#slots[slot] = this.#rows.size;
    if (this.#rows.size > this.#slots.length * MAX_LOAD) this.#grow();
    return this.#rows.size - 1;
  }

  #grow(): void {
    const slots = new Uint32Array(this.#slots.length * 2);
    const mask = slots.length - 1;
    const row = new Uint32Array(this.#rows.width);
    for (let number = 0; number < this.#rows.size; number++) {
      this.#rows.read(number, row);
      let slot = hash(row, row.length) & mask;
      while (slots[slot] !== 0) slot = (slot + 1) & mask;
      slots[slot] = number + 1;
    }
    this.#slots = slots;
  }
}

/** Computes a hash of the first `width` numbers. */
function hash(row: Uint32Array, width: number): number {
  let h = 0x9e3779b9;
  for (let i = 0; i < width; i++) {
    h = Math.imul(h ^ (row[i] ?? 0), 0x85ebca6b);
    h ^= h >>> 15;
    h = Math.imul(h, 0xc2b2ae35);
    h ^= h >>> 13;
  }
  return h >>> 0;
}
