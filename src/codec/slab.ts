/**
 * Buffers that many small byte arrays share.
 *
 * @module
 */
import { copyBytes } from "../util/bytes.ts";

/** Sizes of slabs. */
export interface SlabSizes {
  /** Size of the largest slab in bytes. */
  readonly maxBytes: number;
  /**
   * Length of the longest byte array that is copied into a slab. Longer arrays
   * get their own buffer.
   */
  readonly maxShared: number;
}

/** Size of the first slab in bytes, unless the first array in it is longer. */
const FIRST_BYTES = 128;

/** An empty placeholder until the first allocation, shared to save memory. */
const NO_SLAB = new Uint8Array(0);

/**
 * Packs small byte arrays into shared buffers, because allocating a buffer in
 * V8 costs more than encoding a small command. Views of the encoder's buffer
 * would not work: it can grow to many megabytes, which a single entry would
 * keep alive.
 *
 * One live array retains its whole slab, so large slabs suit only arrays that
 * are dropped in order, such as log entries.
 *
 * The first slab is tiny, because a host may have thousands of groups with only
 * one write each. Each further slab is twice as large, up to `maxBytes`.
 */
export class Slab {
  readonly #sizes: SlabSizes;
  #slab: Uint8Array = NO_SLAB;
  /** Number of bytes of `#slab` in use. These bytes never change again. */
  #used = 0;

  constructor(sizes: SlabSizes) {
    this.#sizes = sizes;
  }

  /** Returns a copy of `bytes`. */
  copy(bytes: Uint8Array): Uint8Array {
    if (bytes.length > this.#sizes.maxShared) return copyBytes(bytes);
    const copy = this.allocate(bytes.length);
    copy.set(bytes);
    return copy;
  }

  /** Returns `length` zeroed bytes. */
  allocate(length: number): Uint8Array {
    if (length > this.#sizes.maxShared) return new Uint8Array(length);
    if (this.#used + length > this.#slab.length) {
      this.#slab = new Uint8Array(this.#nextBytes(length));
      this.#used = 0;
    }
    const from = this.#used;
    this.#used += length;
    return this.#slab.subarray(from, this.#used);
  }

  #nextBytes(wanted: number): number {
    const bytes = Math.max(FIRST_BYTES, 2 * this.#slab.length, wanted);
    return Math.min(bytes, this.#sizes.maxBytes);
  }
}
