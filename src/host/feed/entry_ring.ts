/**
 * A queue of log entries in one buffer.
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";
import { bisect } from "../../util/search.ts";

/** All empty rings share this buffer, because a host may have thousands. */
const NO_BYTES = new Uint8Array(0);

interface RingEntry {
  readonly index: LogIndex;
  /** In bytes. */
  readonly size: number;
  /** Returns a copy of the data. Valid until the ring changes. */
  copy(): Uint8Array;
}

/**
 * Keeps copies of entries in a circular buffer, because the data of an entry can
 * be a small view that keeps a whole frame in memory. It creates no object per
 * entry, so the garbage collector has nothing to trace.
 */
export class EntryRing {
  readonly #usualBytes: number;
  #buffer: Uint8Array = NO_BYTES;
  /** Ascending. The items before `#head` belong to removed entries. */
  readonly #indexes: LogIndex[] = [];
  /** Where each entry ends in the stream of all bytes that were ever added. */
  readonly #ends: number[] = [];
  readonly #eventCounts: number[] = [];
  #eventCount = 0;
  #head = 0;
  /** Offset of the oldest entry, on the same scale as `#ends`. */
  #start = 0;
  #end = 0;

  /**
   * @param usualBytes The capacity, exceeded only while the entries require it.
   */
  constructor(usualBytes: number) {
    this.#usualBytes = usualBytes;
  }

  /** Total number of events in the entries. */
  get eventCount(): number {
    return this.#eventCount;
  }

  /** Total size of the entries. */
  get bytes(): number {
    return this.#end - this.#start;
  }

  /** Size of the buffer in bytes. */
  get capacity(): number {
    return this.#buffer.length;
  }

  /** Index of the oldest entry, or `undefined` if there is none. */
  get oldest(): LogIndex | undefined {
    return this.#indexes[this.#head];
  }

  /** Adds a copy of an entry. Its index must be the highest so far. */
  push(index: LogIndex, data: Uint8Array, eventCount: number): void {
    const needed = this.bytes + data.length;
    if (needed > this.capacity) {
      const limit = needed > this.#usualBytes ? Infinity : this.#usualBytes;
      this.#resize(Math.min(limit, Math.max(needed, 2 * this.capacity)));
    }
    this.#write(this.#end, data);
    this.#end += data.length;
    this.#indexes.push(index);
    this.#ends.push(this.#end);
    this.#eventCounts.push(eventCount);
    this.#eventCount += eventCount;
  }

  /** Removes the oldest entry. */
  shift(): void {
    this.#eventCount -= this.#eventCounts[this.#head] ?? 0;
    this.#start = this.#ends[this.#head++] ?? this.#end;
    if (this.#head < this.#indexes.length / 2) return;
    this.#indexes.splice(0, this.#head);
    this.#ends.splice(0, this.#head);
    this.#eventCounts.splice(0, this.#head);
    this.#head = 0;
  }

  /** Returns the buffer to its usual size if the entries fit. */
  shrink(): void {
    const usual = this.#usualBytes;
    if (this.capacity > usual && this.bytes <= usual) this.#resize(usual);
  }

  /** Frees the unused part of the buffer. */
  shrinkToFit(): void {
    if (this.capacity > this.bytes) this.#resize(this.bytes);
  }

  /** Returns the first entry after `index`, if there is one. */
  after(index: LogIndex): RingEntry | undefined {
    const low = bisect(this.#indexes, (stored) => stored <= index, this.#head);
    const found = this.#indexes[low];
    const end = this.#ends[low];
    if (found === undefined || end === undefined) return undefined;
    const start = this.#ends[low - 1] ?? this.#start;
    const size = end - start;
    return { index: found, size, copy: () => this.#read(start, size) };
  }

  #resize(capacity: number): void {
    const content = this.#read(this.#start, this.bytes);
    this.#buffer = new Uint8Array(capacity);
    this.#write(this.#start, content);
  }

  #write(position: number, data: Uint8Array): void {
    if (data.length === 0) return;
    const offset = position % this.capacity;
    const room = this.capacity - offset;
    if (data.length <= room) return this.#buffer.set(data, offset);
    this.#buffer.set(data.subarray(0, room), offset);
    this.#buffer.set(data.subarray(room));
  }

  #read(position: number, length: number): Uint8Array {
    if (length === 0) return NO_BYTES;
    const offset = position % this.capacity;
    const first = this.#buffer.subarray(offset, offset + length);
    const data = new Uint8Array(length);
    data.set(first);
    data.set(this.#buffer.subarray(0, length - first.length), first.length);
    return data;
  }
}
