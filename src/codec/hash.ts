/**
 * A fast 32-bit hash (MurmurHash3, x86 32 bit) that gives equal results on
 * every runtime. It compares values, for example to detect diverged replicas.
 * It does not protect against deliberate changes.
 *
 * @module
 */

const C1 = 0xcc9e2d51;
const C2 = 0x1b873593;

/** Scrambles one 32-bit word. */
export function scramble(word: number): number {
  const product = Math.imul(word, C1);
  return Math.imul((product << 15) | (product >>> 17), C2);
}

/** Adds a scrambled word to the hash. */
export function absorb(hash: number, scrambled: number): number {
  const mixed = hash ^ scrambled;
  return (Math.imul((mixed << 13) | (mixed >>> 19), 5) + 0xe6546b64) | 0;
}

/** Mixes all bits of the hash. The result is unsigned. */
export function finish(hash: number, length = 0): number {
  let mixed = hash ^ length;
  mixed = Math.imul(mixed ^ (mixed >>> 16), 0x85ebca6b);
  mixed = Math.imul(mixed ^ (mixed >>> 13), 0xc2b2ae35);
  return (mixed ^ (mixed >>> 16)) >>> 0;
}

/** Returns an unsigned 32-bit hash of bytes. */
export function hashBytes(bytes: Uint8Array, seed = 0): number {
  const { buffer, byteOffset, length } = bytes;
  return hashPart(new DataView(buffer, byteOffset, length), 0, length, seed);
}

/**
 * Like `hashBytes` for a range of `view`. Faster for short data, because it
 * creates no `DataView`.
 */
export function hashPart(
  view: DataView,
  start: number,
  length: number,
  seed: number,
): number {
  const whole = start + (length & ~3);
  let hash = seed | 0;
  for (let at = start; at < whole; at += 4) {
    hash = absorb(hash, scramble(view.getInt32(at, true)));
  }
  const rest = scramble(lastWord(view, whole, start + length));
  return finish(hash ^ rest, length);
}

/** Reads the last zero to three bytes as a little-endian word. */
function lastWord(view: DataView, start: number, end: number): number {
  let word = 0;
  for (let at = end - 1; at >= start; at--) {
    word = (word << 8) | view.getUint8(at);
  }
  return word;
}

/** Returns an unsigned 32-bit hash of a string's UTF-16 code units. */
export function hashText(text: string, seed = 0): number {
  let hash = seed | 0;
  for (let at = 0; at < text.length; at++) {
    hash = absorb(hash, scramble(text.charCodeAt(at)));
  }
  return finish(hash, text.length);
}

/** Returns an unsigned 32-bit hash of a safe integer ≥ 0. */
export function hashInteger(value: number, seed = 0): number {
  const high = Math.floor(value / 0x1_0000_0000);
  return finish(
    absorb(absorb(seed | 0, scramble(value | 0)), scramble(high)),
    8,
  );
}

/** Returns an unsigned 32-bit hash of a safe integer or a bigint, of any sign. */
export function hashInteger64(value: number | bigint, seed = 0): number {
  return typeof value === "number"
    ? hashInteger(value, seed)
    : hashText(`${value}`, seed);
}

/**
 * Computes two differently seeded hashes in one pass, at little more than the
 * cost of one. Each method updates both, as `hashInteger`, `hashText` or
 * `hashBytes` would with the current hash as the seed.
 */
export class HashPair {
  /** The first hash, as a signed 32-bit integer. */
  low: number;
  /** The second hash, as a signed 32-bit integer. */
  high: number;

  /** Starts with two seeds. */
  constructor(low: number, high: number) {
    this.low = low | 0;
    this.high = high | 0;
  }

  /** See {@linkcode hashInteger}. */
  integer(value: number): this {
    this.low = hashInteger(value, this.low) | 0;
    this.high = hashInteger(value, this.high) | 0;
    return this;
  }

  /** See {@linkcode hashText}. */
  text(text: string): this {
    let { high, low } = this;
    for (let at = 0; at < text.length; at++) {
      const scrambled = scramble(text.charCodeAt(at));
      low = absorb(low, scrambled);
      high = absorb(high, scrambled);
    }
    return this.#finish(low, high, text.length);
  }

  /** See {@linkcode hashBytes}. */
  bytes({ buffer, byteOffset, length }: Uint8Array): this {
    const view = new DataView(buffer, byteOffset, length);
    const whole = length & ~3;
    let { high, low } = this;
    for (let at = 0; at < whole; at += 4) {
      const scrambled = scramble(view.getInt32(at, true));
      low = absorb(low, scrambled);
      high = absorb(high, scrambled);
    }
    const rest = scramble(lastWord(view, whole, length));
    return this.#finish(low ^ rest, high ^ rest, length);
  }

  #finish(low: number, high: number, length: number): this {
    this.low = finish(low, length) | 0;
    this.high = finish(high, length) | 0;
    return this;
  }
}

/**
 * Computes the `clusterId` of a group from its bootstrap data. The result is a
 * number from 1 to 2^32 - 1. Equal data gives equal numbers.
 */
export function deriveClusterId(data: unknown): number {
  const text = JSON.stringify(data);
  return hashBytes(new TextEncoder().encode(text)) || 1;
}
