/**
 * Flow control. Limits the appends to one member: how many are in flight, how
 * large they are, and when the leader may send the same entries again.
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
 * The appends that were sent and not yet acknowledged, as a first-in first-out
 * ring. It is limited in count and in bytes, but accepts any append while it is
 * empty.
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

/**
 * Limits of the estimated speed of a connection, in bytes per tick. With ticks
 * of 50 ms, they are 40 Mbit/s and 2.5 Mbit/s.
 */
const MAX_BYTES_PER_TICK = 256 << 10;
const MIN_BYTES_PER_TICK = 16 << 10;

/**
 * Estimates whether large appends are still in transit to a follower. Small
 * messages can overtake them, so the response to a later message does not prove
 * that they are lost, and retransmitting too early could saturate the
 * connection. Has no effect if `adaptiveFlow` is off.
 *
 * The estimated bandwidth halves with each retransmission, and grows by a
 * quarter when entries arrive earlier than expected.
 */
export class Delivery {
  /** Bytes of entries that may still be in transit. */
  bytes = 0;
  /**
   * Whether the follower has rejected an append because it lacks earlier
   * entries. Later entries cannot fill the gap, so they do not add to `bytes`.
   */
  hasGap = false;
  /** Index of the last entry that was sent. */
  #lastIndex = 0;
  #bytesPerTick: number;
  readonly #maxBytesPerTick: number;

  constructor(config: CoreConfig) {
    const { adaptiveFlow } = resolveProfile(config);
    this.#maxBytesPerTick = adaptiveFlow ? MAX_BYTES_PER_TICK : Infinity;
    this.#bytesPerTick = this.#maxBytesPerTick;
  }

  /** Called when `count` entries from `first` on are sent. */
  sent(first: LogIndex, count: number, bytes: number): void {
    if (count === 0) return;
    if (!this.hasGap) this.bytes += bytes;
    if (first <= this.#lastIndex) {
      this.#bytesPerTick = Math.max(this.#bytesPerTick / 2, MIN_BYTES_PER_TICK);
    }
    this.#lastIndex = first + count - 1;
  }

  /**
   * Called when the transport has refused the entries after `index`. `bytes` is
   * the size of the earlier entries that may still be in transit.
   */
  unsent(index: LogIndex, bytes: number): void {
    this.bytes = Math.min(this.bytes, bytes);
    this.#lastIndex = Math.min(this.#lastIndex, index);
  }

  /** Records an acknowledgement, after which `bytes` may remain in transit. */
  arrived(bytes: number): void {
    if (this.isPending) {
      const faster = 1.25 * this.#bytesPerTick;
      this.#bytesPerTick = Math.min(faster, this.#maxBytesPerTick);
    }
    this.restart(bytes);
  }

  /** Resets the estimate to `bytes` in transit. */
  restart(bytes: number): void {
    this.bytes = bytes;
    this.hasGap = false;
  }

  /**
   * Records that nothing is in transit, so that the next retransmission is not
   * blamed on a slow connection.
   */
  forget(): void {
    this.restart(0);
    this.#lastIndex = 0;
  }

  /** Whether it is too early to retransmit. */
  get isPending(): boolean {
    return this.bytes >= this.#bytesPerTick;
  }

  tick(): void {
    this.bytes = Math.max(0, this.bytes - this.#bytesPerTick);
  }
}
