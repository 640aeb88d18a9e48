/**
 * An ordered map from sort keys to records: a B+ tree whose pages are buffers.
 *
 * Captures and forks cost O(1): each starts a new generation, and nodes of
 * earlier generations are copied on write. A capture is therefore immutable,
 * and a tree and its fork do not see each other's writes.
 *
 * @module
 */
import {
  isLong,
  type KeyData,
  measureAt,
  newLength,
  readHash,
  readKey,
  recordLength,
  searchKey,
  StoredValue,
  writeRecord,
} from "./records.ts";

/**
 * A page with a full buffer splits if its records would exceed this size.
 * Smaller pages use more memory; larger ones copy more bytes on updates.
 */
const MAX_PAGE_BYTES = 8 << 10;
/** Maximum free space in a new buffer. */
const MAX_FREE_BYTES = 3 << 10;
const MIN_BUFFER_BYTES = 128;
/**
 * Minimum buffer size for a page whose values are overwritten. Otherwise, a
 * single counter would force a reallocation every few writes.
 */
const MIN_REWRITTEN_BYTES = 512;
/** Initial buffer size of a page that is being filled with ascending keys. */
const SHORT_BUFFER_BYTES = 2 << 10;
/**
 * Full buffer size for a page of ascending keys. Once one page reaches it, the
 * next starts at this size, so most records are never copied.
 */
const LONG_BUFFER_BYTES = MAX_PAGE_BYTES + MAX_FREE_BYTES;
const MAX_CHILDREN = 256;

const NO_BYTES = new Uint8Array(0);
const NO_RECORDS = new DataView(NO_BYTES.buffer);

/** A key and its data. */
export type KeyEntry = [sortKey: string, stored: StoredValue];

/** Returns the new data of a key. `before` is its current data, if it exists. */
export type NextData = (before: StoredValue | undefined) => KeyData;

export interface Written {
  readonly before: StoredValue | undefined;
  readonly after: StoredValue;
}

/** A point-in-time view of a tree; see {@linkcode RecordTree.capture}. */
export interface TreeCapture {
  readonly size: number;
  /** The entries from a key on, ascending. Default: all. */
  entries(from?: string): Iterable<KeyEntry>;
}

/** The state of a scan; see {@linkcode RecordTree.advance}. */
export class TreeCursor {
  /** The range `[from, to)` is still to be visited. */
  from: string;
  to: string;
  readonly reverse: boolean;
  /** Where the last step has ended. It is valid in a tree with the same token. */
  place: PagePlace | undefined;
  changeToken: object | undefined;

  constructor({ from, to }: Pick<TreeCursor, "from" | "to">, reverse = false) {
    this.from = from;
    this.to = to;
    this.reverse = reverse;
  }
}

interface PagePlace {
  readonly page: LeafPage;
  rank: number;
}

/** The time between two captures or forks of a tree. */
interface Generation {
  /** Identifies the tree. A fork gets a new symbol. */
  readonly tree: symbol;
  /** Increases monotonically, even across forks. */
  readonly number: number;
}

/** A leaf of the tree: the records of neighbouring keys in one buffer. */
class LeafPage {
  readonly generation: Generation;
  /** Append-only, because captures and the history still read old records. */
  #view = NO_RECORDS;
  /** The buffer of `#view` as bytes, which is faster for copying. */
  #bytes = NO_BYTES;
  /** Number of written bytes. */
  #length = 0;
  /** End of the space that this page may write to. */
  #end = 0;
  /** Offsets of the live records, in key order. */
  #positions: number[] = [];
  /** Total size of the live records. */
  #usedBytes = 0;
  /** The long values, by the positions of their records. Most pages have none. */
  #longValues: Map<number, Uint8Array<ArrayBuffer>> | undefined;

  constructor(generation: Generation) {
    this.generation = generation;
  }

  /** Number of keys. */
  get size(): number {
    return this.#positions.length;
  }

  /** Copy-on-write: returns a copy unless the page belongs to `generation`. */
  own(generation: Generation): LeafPage {
    if (this.generation === generation) return this;
    const copy = new LeafPage(generation);
    // Only the original tree inherits the buffer's free space. If a fork took
    // it, the original would have to reallocate on its next write.
    const isSameTree = generation.tree === this.generation.tree;
    copy.#end = isSameTree ? this.#end : this.#length;
    copy.#view = this.#view;
    copy.#bytes = this.#bytes;
    copy.#length = this.#length;
    copy.#positions = this.#positions.slice();
    copy.#usedBytes = this.#usedBytes;
    copy.#longValues = this.#longValues && new Map(this.#longValues);
    return copy;
  }

  get(sortKey: string): StoredValue | undefined {
    return this.#find(this.#search(sortKey));
  }

  /** Returns the entry at index `rank` in the order of the keys. */
  entry(rank: number): KeyEntry {
    const at = this.#positions[rank] ?? 0;
    return [readKey(this.#view, at), this.#read(at)];
  }

  keyAt(rank: number): string | undefined {
    if (rank < 0 || rank >= this.size) return undefined;
    return readKey(this.#view, this.#positions[rank] ?? 0);
  }

  locate(bound: string, reverse: boolean): PagePlace | undefined {
    const rank = this.rank(bound) - (reverse ? 1 : 0);
    return rank >= 0 && rank < this.size ? { page: this, rank } : undefined;
  }

  hashRange(from: string, to: string): number {
    const end = this.rank(to);
    let sum = 0;
    for (let rank = this.rank(from); rank < end; rank++) {
      sum = (sum + readHash(this.#view, this.#positions[rank] ?? 0)) | 0;
    }
    return sum;
  }

  measureRange(from: string, to: string): number {
    return this.#positions.slice(this.rank(from), this.rank(to))
      .reduce((sum, at) => sum + measureAt(this.#view, at), 0);
  }

  /** Number of keys below `sortKey`. */
  rank(sortKey: string): number {
    const found = this.#search(sortKey);
    return found < 0 ? ~found : found;
  }

  /**
   * Writes a key. Returns `undefined` if the page has no room for it. Call
   * `split` then, and write the key to one of the two pages.
   */
  put(
    sortKey: string,
    value: Uint8Array,
    next: NextData,
  ): Written | undefined {
    const found = this.#search(sortKey);
    const index = found < 0 ? ~found : found;
    const before = this.#find(found);
    const data = next(before);
    const length = newLength(sortKey, value, data);
    const hasRoom = this.#length + length <= this.#end;
    const isFull = !hasRoom && this.size > 1 &&
      this.#usedBytes + length > MAX_PAGE_BYTES;
    if (isFull) return undefined;
    const isAscending = index === this.size &&
      this.#bytes.length >= SHORT_BUFFER_BYTES;
    if (before !== undefined) this.#remove(index);
    this.#usedBytes += length;
    if (!hasRoom && isAscending) this.#reallocate(LONG_BUFFER_BYTES);
    else if (before !== undefined && (!hasRoom || this.#isWasteful)) {
      this.#reallocate(Math.max(MIN_REWRITTEN_BYTES, this.#defaultCapacity));
    } else if (!hasRoom) this.#reallocate();
    const at = this.#length;
    writeRecord(this.#view, this.#bytes, at, sortKey, value, data);
    if (isLong(value)) {
      (this.#longValues ??= new Map()).set(at, new Uint8Array(value));
    }
    if (index === this.size) this.#positions.push(at);
    else this.#positions.splice(index, 0, at);
    this.#length += length;
    return { before, after: this.#read(at) };
  }

  delete(sortKey: string): StoredValue | undefined {
    const found = this.#search(sortKey);
    const before = this.#find(found);
    if (before === undefined) return undefined;
    this.#remove(found);
    if (this.#isWasteful) this.#reallocate();
    return before;
  }

  deleteRange(from: string, to: string): void {
    const start = this.rank(from);
    this.#remove(start, this.rank(to) - start);
    if (this.#isWasteful) this.#reallocate();
  }

  /**
   * Makes room for `sortKey`: moves the upper half of the keys to a new page.
   * Returns the new page with its lower bound.
   *
   * If `sortKey` comes right after the key that was written last, the client
   * probably writes its keys in ascending order. In that case, only the keys
   * above `sortKey` move, so that the pages become full.
   */
  split(sortKey: string): [low: string, page: LeafPage] {
    const index = this.rank(sortKey);
    const previous = this.#positions[index - 1];
    const followsLatest = previous !== undefined &&
      previous + recordLength(this.#view, previous) === this.#length;
    const page = new LeafPage(this.generation);
    if (followsLatest && index === this.size) {
      const isLong = this.#bytes.length >= LONG_BUFFER_BYTES;
      page.#reallocate(isLong ? LONG_BUFFER_BYTES : SHORT_BUFFER_BYTES);
      // This page will probably get no more keys. Free its replaced records.
      if (this.#length > this.#usedBytes) this.#reallocate(this.#usedBytes);
      return [sortKey, page];
    }
    page.#view = this.#view;
    page.#bytes = this.#bytes;
    page.#longValues = this.#longValues;
    page.#positions = this.#positions.splice(
      followsLatest ? index : this.size >>> 1,
    );
    for (const at of page.#positions) {
      page.#usedBytes += recordLength(this.#view, at);
    }
    this.#usedBytes -= page.#usedBytes;
    page.#reallocate();
    this.#reallocate();
    return [readKey(page.#view, 0), page];
  }

  /** Releases the free space, if there is enough to justify the copy. */
  shrink(): void {
    const freeBytes = this.#bytes.length - this.#usedBytes;
    if (freeBytes > this.#usedBytes / 16) this.#reallocate(this.#usedBytes);
  }

  #read(at: number): StoredValue {
    return new StoredValue(this.#view, at, this.#longValues?.get(at));
  }

  #search(sortKey: string): number {
    return searchKey(this.#view, this.#positions, sortKey);
  }

  /** @param found The result of `#search`. */
  #find(found: number): StoredValue | undefined {
    return found < 0 ? undefined : this.#read(this.#positions[found] ?? 0);
  }

  #remove(index: number, count = 1): void {
    for (const at of this.#positions.splice(index, count)) {
      this.#usedBytes -= recordLength(this.#view, at);
      this.#longValues?.delete(at);
    }
  }

  /** True if most of the buffer is garbage. */
  get #isWasteful(): boolean {
    const bytes = 2 * this.#usedBytes;
    return this.#length >
      Math.max(MIN_REWRITTEN_BYTES, bytes + Math.min(bytes, MAX_FREE_BYTES));
  }

  /** Buffer size for the live records plus headroom. */
  get #defaultCapacity(): number {
    return this.#usedBytes + Math.min(this.#usedBytes, MAX_FREE_BYTES);
  }

  /** Compacts the live records into a new buffer of `capacity` bytes. */
  #reallocate(capacity = this.#defaultCapacity): void {
    const source = this.#bytes;
    // A record with a long key can be larger than a whole page.
    const target = new Uint8Array(
      Math.max(MIN_BUFFER_BYTES, capacity, this.#usedBytes),
    );
    const oldValues = this.#longValues;
    this.#longValues = undefined;
    let length = 0;
    // Copy each run of adjacent records at once.
    let start = 0;
    let end = 0;
    const copy = () => {
      target.set(source.subarray(start, end), length);
      length += end - start;
    };
    this.#positions = this.#positions.map((at) => {
      if (at !== end) {
        copy();
        start = at;
        end = at;
      }
      end += recordLength(this.#view, at);
      const moved = length + at - start;
      const longValue = oldValues?.get(at);
      if (longValue !== undefined) {
        (this.#longValues ??= new Map()).set(moved, longValue);
      }
      return moved;
    });
    copy();
    this.#view = new DataView(target.buffer);
    this.#bytes = target;
    this.#length = length;
    this.#end = target.length;
  }
}

/** An inner node of the tree. */
class Branch {
  readonly generation: Generation;
  /**
   * The lower bound of each child. The first one has no effect, because the
   * first child also accepts all lower keys.
   */
  #lows: string[];
  #children: (LeafPage | Branch)[];
  #size: number;

  constructor(
    generation: Generation,
    lows: string[],
    children: (LeafPage | Branch)[],
  ) {
    this.generation = generation;
    this.#lows = lows;
    this.#children = children;
    this.#size = children.reduce((sum, { size }) => sum + size, 0);
  }

  /** Number of keys. */
  get size(): number {
    return this.#size;
  }

  /** True if the branch has too many children and must be split. */
  get isLong(): boolean {
    return this.#children.length > MAX_CHILDREN;
  }

  /**
   * Copy-on-write: returns a copy unless the branch belongs to `generation`.
   */
  own(generation: Generation): Branch {
    return this.generation === generation
      ? this
      : new Branch(generation, this.#lows.slice(), this.#children.slice());
  }

  get(sortKey: string): StoredValue | undefined {
    return this.#children[this.#indexOf(sortKey)]?.get(sortKey);
  }

  entry(rank: number): KeyEntry | undefined {
    for (const child of this.#children) {
      if (rank < child.size) return child.entry(rank);
      rank -= child.size;
    }
    return undefined;
  }

  *entries(from: string): Generator<KeyEntry, void> {
    for (const page of this.#pages(from)) {
      for (let rank = page.rank(from); rank < page.size; rank++) {
        yield page.entry(rank);
      }
    }
  }

  /** Finds the lowest key from `bound` on, or in reverse, the highest below it. */
  locate(bound: string, reverse: boolean): PagePlace | undefined {
    const { length } = this.#children;
    const step = reverse ? -1 : 1;
    for (let at = this.#indexOf(bound); at >= 0 && at < length; at += step) {
      const place = this.#children[at]?.locate(bound, reverse);
      if (place !== undefined) return place;
    }
    return undefined;
  }

  hashRange(from: string, to: string): number {
    const last = this.#indexOf(to);
    let sum = 0;
    for (let at = this.#indexOf(from); at <= last; at++) {
      sum = (sum + (this.#children[at]?.hashRange(from, to) ?? 0)) | 0;
    }
    return sum;
  }

  measureRange(from: string, to: string): number {
    return this.#children.slice(this.#indexOf(from), this.#indexOf(to) + 1)
      .reduce((sum, child) => sum + child.measureRange(from, to), 0);
  }

  /** Yields the page that would contain the key `from`, and all later pages. */
  *#pages(from: string): Generator<LeafPage, void> {
    for (let at = this.#indexOf(from); at < this.#children.length; at++) {
      const child = this.#children[at];
      if (child instanceof Branch) yield* child.#pages(from);
      else if (child !== undefined) yield child;
    }
  }

  /** Number of keys below `sortKey`. */
  rank(sortKey: string): number {
    const index = this.#indexOf(sortKey);
    let rank = this.#children[index]?.rank(sortKey) ?? 0;
    for (let at = 0; at < index; at++) rank += this.#children[at]?.size ?? 0;
    return rank;
  }

  put(sortKey: string, value: Uint8Array, next: NextData): Written {
    for (;;) {
      const index = this.#indexOf(sortKey);
      const child = this.#own(index);
      const written = child.put(sortKey, value, next);
      if (written !== undefined && written.before === undefined) {
        this.#size += 1;
      }
      if (written === undefined || child instanceof Branch && child.isLong) {
        const [low, added] = child.split(sortKey);
        this.#lows.splice(index + 1, 0, low);
        this.#children.splice(index + 1, 0, added);
      }
      if (written !== undefined) return written;
    }
  }

  delete(sortKey: string): StoredValue | undefined {
    const index = this.#indexOf(sortKey);
    const child = this.#own(index);
    const before = child.delete(sortKey);
    if (before !== undefined) this.#size -= 1;
    if (child.size > 0 || index === 0) return before;
    this.#lows.splice(index, 1);
    this.#children.splice(index, 1);
    return before;
  }

  /** Drops the children inside the range, and trims the two at its ends. */
  deleteRange(from: string, to: string): void {
    const first = this.#indexOf(from);
    const last = this.#indexOf(to);
    for (let at = last; at >= first; at--) {
      this.#size -= this.#children[at]?.size ?? 0;
      if (at === first || at === last) {
        const child = this.#own(at);
        child.deleteRange(from, to);
        this.#size += child.size;
        if (child.size > 0 || at === 0) continue;
      }
      this.#lows.splice(at, 1);
      this.#children.splice(at, 1);
    }
  }

  /**
   * Moves the upper half of the children to a new branch.
   *
   * Concurrent clients write ascending keys slightly out of order, which leaves
   * a trail of pages with free space that no key will use. The lower half's
   * pages are therefore shrunk if the latest key, `sortKey`, is far above them.
   */
  split(sortKey: string): [low: string, branch: Branch] {
    const from = this.#children.length >>> 1;
    const isAscending = this.#indexOf(sortKey) > from * 1.5;
    const lows = this.#lows.splice(from);
    const children = this.#children.splice(from);
    const branch = new Branch(this.generation, lows, children);
    this.#size -= branch.size;
    for (const child of isAscending ? this.#children : []) {
      // A capture or a fork may use the pages of earlier generations.
      const isOwn = child.generation === this.generation;
      if (isOwn && child instanceof LeafPage) child.shrink();
    }
    return [lows[0] ?? "", branch];
  }

  /** Returns the index of the child for a key. */
  #indexOf(sortKey: string): number {
    let low = 1;
    let high = this.#lows.length;
    while (low < high) {
      const middle = (low + high) >>> 1;
      if ((this.#lows[middle] ?? "") <= sortKey) low = middle + 1;
      else high = middle;
    }
    return low - 1;
  }

  /** Returns a writable child, copying it first if it may be shared. */
  #own(index: number): LeafPage | Branch {
    const child = this.#children[index] ?? new LeafPage(this.generation);
    return this.#children[index] = child.own(this.generation);
  }
}

/** An ordered map from sort keys to stored values. */
export class RecordTree {
  /** Nodes of this generation are not shared with any fork or capture. */
  #generation: Generation = { tree: Symbol(), number: 0 };
  #root = new Branch(this.#generation, [""], [new LeafPage(this.#generation)]);
  /** Identifies this tree to cursors until its next write. */
  #changeToken: object | undefined;

  /** Number of keys. */
  get size(): number {
    return this.#root.size;
  }

  /** Returns the data of a key. O(log n). */
  get(sortKey: string): StoredValue | undefined {
    return this.#root.get(sortKey);
  }

  /**
   * Writes a key with a copy of its value, and with the data that `next`
   * returns. `next` must not use the tree. It may be called several times.
   * O(log n).
   */
  put(sortKey: string, value: Uint8Array, next: NextData): Written {
    this.#beginWrite();
    const written = this.#root.put(sortKey, value, next);
    if (this.#root.isLong) {
      const [low, upper] = this.#root.split(sortKey);
      this.#root = new Branch(this.#generation, ["", low], [this.#root, upper]);
    }
    return written;
  }

  /** Removes a key and returns its data. O(log n). */
  delete(sortKey: string): StoredValue | undefined {
    this.#beginWrite();
    return this.#root.delete(sortKey);
  }

  /** Removes the keys from `from` up to, but not including, `to`. */
  deleteRange(from: string, to: string): void {
    if (from >= to) return;
    this.#beginWrite();
    this.#root.deleteRange(from, to);
  }

  /** Sums the record hashes in `[from, to)`, modulo 2^32. O(range). */
  hashRange(from: string, to: string): number {
    return this.#root.hashRange(from, to);
  }

  /** Sums `measureRecord` over `[from, to)`. O(range). */
  measureRange(from: string, to: string): number {
    return this.#root.measureRange(from, to);
  }

  /** Returns the entry with the lowest key that is at least `from`. O(log n). */
  first(from: string): KeyEntry | undefined {
    const place = this.#root.locate(from, false);
    return place?.page.entry(place.rank);
  }

  /**
   * Takes the next key out of a cursor's range. Between two steps, the tree may
   * change, and the cursor may move to another tree. Either costs a search, as does
   * the end of a page. Any other step is O(1).
   */
  advance(cursor: TreeCursor): string | undefined {
    const { from, reverse, to } = cursor;
    const changeToken = this.#changeToken ??= {};
    let place = cursor.changeToken === changeToken ? cursor.place : undefined;
    let key = place?.page.keyAt(place.rank += reverse ? -1 : 1);
    if (key === undefined) {
      place = cursor.place = this.#root.locate(reverse ? to : from, reverse);
      cursor.changeToken = changeToken;
      key = place?.page.keyAt(place.rank);
    }
    if (key === undefined || (reverse ? key < from : key >= to)) {
      return undefined;
    }
    if (reverse) cursor.to = key;
    else cursor.from = `${key}\0`;
    return key;
  }

  /**
   * Returns the entries from a key on, ascending. The tree must not change
   * during the iteration.
   */
  from(sortKey: string): Iterable<KeyEntry> {
    return this.#root.entries(sortKey);
  }

  /** Returns the number of keys below `sortKey`. O(log n). */
  rank(sortKey: string): number {
    return this.#root.rank(sortKey);
  }

  /** Returns the key that has `rank` keys below it. O(log n). */
  keyAt(rank: number): string | undefined {
    return this.#root.entry(rank)?.[0];
  }

  /** Captures the current content. O(1). */
  capture(): TreeCapture {
    this.#generation = after(this.#generation);
    const root = this.#root;
    return { size: root.size, entries: (from = "") => root.entries(from) };
  }

  /** Returns an independent tree with the same content. O(1). */
  fork(): RecordTree {
    const fork = new RecordTree();
    this.#generation = after(this.#generation);
    fork.#generation = { ...fork.#generation, number: this.#generation.number };
    fork.#root = this.#root;
    return fork;
  }

  #beginWrite(): void {
    this.#changeToken = undefined;
    this.#root = this.#root.own(this.#generation);
  }
}

function after({ number, tree }: Generation): Generation {
  return { tree, number: number + 1 };
}
