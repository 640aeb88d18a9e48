/**
 * Self-checking values: whoever reads one can tell if it was truncated, extended
 * or corrupted, without knowing what was written.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { viewOf } from "../../src/util/bytes.ts";
import type { Random } from "./random.ts";

/** The largest value that the key-value servers accept. */
export const MAX_VALUE_BYTES = 1 << 20;

/** A shorter value has no room for an ID. Each of its bytes is its size. */
export const MIN_BYTES_WITH_ID = 12;

/**
 * Sizes at which some layer starts a new unit: a TCP segment at an MTU of 1,500,
 * a page, the initial congestion window, a TLS record or HTTP/2 frame, and a read
 * buffer or flow-control window.
 */
const BOUNDARIES = [1_448, 2 * 1_448, 4 << 10, 14_480, 16 << 10, 64 << 10];

/** Sizes for a test that tries each of them once. */
export const BOUNDARY_SIZES: readonly number[] = [
  0,
  1,
  ...[1_448, 16 << 10, 64 << 10].flatMap((it) => [it - 1, it, it + 1]),
  MAX_VALUE_BYTES,
];

/** Returns `size` bytes that depend only on `size` and on a 32-bit `id`. */
export function checkedValue(size: number, id = 0): Uint8Array<ArrayBuffer> {
  if (size < MIN_BYTES_WITH_ID) return new Uint8Array(size).fill(size);
  const words = new Uint32Array(Math.ceil(size / 4));
  // The filler does not repeat, so swapped or duplicated chunks are noticed.
  let word = id ^ size;
  for (let at = 2; at < words.length; at++) {
    word = (Math.imul(word, 1_664_525) + 1_013_904_223) | 0;
    words[at] = word ^ (word >>> 15);
  }
  const value = new Uint8Array(words.buffer.slice(0, size));
  // Inverted, so that no prefix of this value looks like a short value.
  viewOf(value).setUint32(0, ~size);
  viewOf(value).setUint32(4, id);
  return value;
}

/**
 * Returns the ID of an intact value, or `undefined` if it is too short for one.
 * The empty value is intact, so the caller must know whether to expect it.
 *
 * @throws {Error} If the bytes are not a result of {@linkcode checkedValue}.
 */
export function verifyValue(value: Uint8Array): number | undefined {
  const hasId = value.length >= MIN_BYTES_WITH_ID;
  const size = hasId ? ~viewOf(value).getUint32(0) : value.length;
  if (size !== value.length) {
    throw new Error(
      `Damaged value: it has ${value.length} bytes, expected ${size}`,
    );
  }
  const id = hasId ? viewOf(value).getUint32(4) : undefined;
  assertValue(value, size, id);
  return id;
}

/** Asserts that `value` is `checkedValue(size, id)`, without a huge diff. */
export function assertValue(value: Uint8Array, size: number, id = 0): void {
  if (value.length !== size) {
    throw new Error(
      `Damaged value: it has ${value.length} bytes, expected ${size}`,
    );
  }
  const expected = checkedValue(size, id);
  if (Buffer.compare(value, expected) === 0) return;
  const at = expected.findIndex((byte, at) => byte !== value[at]);
  throw new Error(
    `Damaged value: byte ${at} of ${size} is ${value[at]}, expected ${
      expected[at]
    }`,
  );
}

/**
 * Returns a size from 0 to `max`. Half of the sizes are at or near a boundary,
 * and in the other half each order of magnitude is equally likely.
 */
export function drawSize(random: Random, max = MAX_VALUE_BYTES): number {
  if (random.chance(0.5)) return Math.floor((max + 2) ** random.next()) - 1;
  if (random.chance(0.05)) return random.chance(0.5) ? 0 : max;
  const boundary = BOUNDARIES[random.below(BOUNDARIES.length)] ?? 0;
  // With its headers, a message reaches the boundary earlier than its value.
  const offset = random.chance(0.5) ? random.below(3) - 1 : -random.below(300);
  return Math.min(max, boundary + offset);
}

/**
 * Returns a text that has `size` bytes in UTF-8 and never repeats. Most of its
 * characters have several bytes, so a random cut probably falls within one.
 */
export function multibyteText(size: number): string {
  const words = Array.from(
    { length: Math.floor(size / 32) },
    (_, at) => `${at.toString(36).padStart(5)}${"é€😀".repeat(3)}`,
  );
  return words.join("") + ".".repeat(size % 32);
}
