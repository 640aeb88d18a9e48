/**
 * Flow control. Limits the appends to one member: how many are in flight, and how
 * large they are.
 *
 * @module
 */
import { type CoreConfig, resolveProfile } from "./config.ts";
import { assertInvariant } from "./invariant.ts";
import type { LogIndex } from "./types.ts";

/**
 * Initial number of slots. The ring doubles up to its limit when it is full.
 */
const INITIAL_SLOTS = 8;

/**
 * A ring buffer of the appends that were sent but not yet acknowledged. It is
 * bounded by count and by bytes, but accepts any append while it is empty.
 */
export class Inflights {
  /** Maximum number of appends in flight. */
  readonly #maxCount: number;
  /** The window is full once this many bytes are in flight. */
  readonly #maxBytes: number;
  /**
   * For each slot, the last index of its append. Newer appends have higher
   * indexes.
   */
  #indexes: LogIndex[] = [];
  /** For each slot, the total size of the entries in its append. */
  #sizes: number[] = [];
  /** Slot of the oldest append. */
  #start = 0;
  /** Number of appends in flight; at most `#maxCount`. */
  #count = 0;
  /** Bytes of entries in flight. */
  #bytes = 0;

  constructor(maxCount: number, maxBytes: number) {
    this.#maxCount = maxCount;
    this.#maxBytes = maxBytes;
  }

  /** Number of appends in flight. */
  get count(): number {
    return this.#count;
  }

  /** Bytes of entries in flight. */
  get bytes(): number {
    return this.#bytes;
  }

  /** True if no more appends may be sent. */
  get full(): boolean {
    return this.#count === this.#maxCount || this.#bytes >= this.#maxBytes;
  }

  /** Adds an append that ends at `lastIndex`. */
  add(lastIndex: LogIndex, bytes: number): void {
    assertInvariant(
      !this.full,
      "an append was sent although the in-flight window is full",
    );
    if (this.#count === this.#indexes.length) this.#grow();
    const slot = (this.#start + this.#count) % this.#indexes.length;
    this.#indexes[slot] = lastIndex;
    this.#sizes[slot] = bytes;
    this.#count++;
    this.#bytes += bytes;
  }

  /** Removes every append that ends at or before `index`. */
  freeThrough(index: LogIndex): void {
    while (this.#count > 0) {
      const last = this.#indexes[this.#start];
      if (last === undefined || last > index) return;
      this.#bytes -= this.#sizes[this.#start] ?? 0;
      this.#count--;
      this.#start = (this.#start + 1) % this.#indexes.length;
    }
  }

  /** Removes every append that ends after `index`. */
  freeAfter(index: LogIndex): void {
    while (this.#count > 0) {
      const slot = (this.#start + this.#count - 1) % this.#indexes.length;
      if ((this.#indexes[slot] ?? 0) <= index) return;
      this.#bytes -= this.#sizes[slot] ?? 0;
      this.#count--;
    }
  }

  reset(): void {
    this.#start = 0;
    this.#count = 0;
    this.#bytes = 0;
  }

  #grow(): void {
    const old = this.#indexes.length;
    const slots = Math.min(Math.max(old * 2, INITIAL_SLOTS), this.#maxCount);
    const indexes: LogIndex[] = new Array(slots).fill(0);
    const sizes: number[] = new Array(slots).fill(0);
    for (let i = 0; i < this.#count; i++) {
      const slot = (this.#start + i) % old;
      indexes[i] = this.#indexes[slot] ?? 0;
      sizes[i] = this.#sizes[slot] ?? 0;
    }
    this.#indexes = indexes;
    this.#sizes = sizes;
    this.#start = 0;
  }
}

/** Maximum bytes of entries in the first appends to a follower. */
const INITIAL_BYTES = 64 << 10;
/**
 * Lower bound for the size limit of appends. Smaller appends would have a high
 * overhead.
 */
const MIN_BYTES = 4 << 10;

/**
 * The maximum bytes of entries in one append to a follower. The limit doubles
 * once per round trip while appends reach it, and halves after a failure. It is
 * constant if `adaptiveFlow` is off.
 */
export class BatchSize {
  /** Current maximum size of an append. A single entry may be larger. */
  bytes: number;
  readonly #minBytes: number;
  readonly #maxBytes: number;
  /**
   * Last index of an append that hit the limit; 0 for none. The limit doubles
   * when the follower acknowledges this index.
   */
  #cutAt: LogIndex = 0;

  constructor(config: CoreConfig) {
    const { adaptiveFlow } = resolveProfile(config);
    this.#maxBytes = config.maxAppendBytes;
    this.#minBytes = adaptiveFlow
      ? Math.min(MIN_BYTES, this.#maxBytes)
      : this.#maxBytes;
    this.bytes = adaptiveFlow
      ? Math.min(INITIAL_BYTES, this.#maxBytes)
      : this.#maxBytes;
  }

  /** Records that the append ending at `lastIndex` hit the size limit. */
  cut(lastIndex: LogIndex): void {
    if (this.#cutAt === 0) this.#cutAt = lastIndex;
  }

  /** Called when the follower has acknowledged everything up to `index`. */
  acknowledged(index: LogIndex): void {
    if (this.#cutAt === 0 || index < this.#cutAt) return;
    this.#cutAt = 0;
    this.bytes = Math.min(2 * this.bytes, this.#maxBytes);
  }

  /** Called when an append has failed or the follower does not respond. */
  shrink(): void {
    this.#cutAt = 0;
    this.bytes = Math.max(Math.floor(this.bytes / 2), this.#minBytes);
  }

  /** Called when appends in flight will not be acknowledged. */
  forget(): void {
    this.#cutAt = 0;
  }
}
