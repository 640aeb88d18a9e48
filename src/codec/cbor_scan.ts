/**
 * Checks untrusted CBOR before it is decoded. Limits the depth and the number
 * of items, and accepts only forms that Balsa itself writes (H134).
 *
 * @module
 */
import { viewOf } from "../util/bytes.ts";
import {
  FLOAT64,
  LONG_BIGINT_TAG,
  RAW_TEXT_TAG,
  TAG_OF,
} from "./cbor_writer.ts";
import { MAX_VALUES } from "./value_size.ts";

/** Limits for an untrusted CBOR item. */
export interface CborLimits {
  /** Maximum nesting of arrays. 1 for a flat array. */
  readonly maxDepth: number;
  /** Maximum number of items, including arrays. */
  readonly maxItems: number;
}

/**
 * Checks that `bytes` is exactly one CBOR item within the limits. Accepts
 * unsigned safe integers (H122), byte strings and text strings of known length,
 * booleans, null, undefined and arrays. Refuses maps (H133), tags, other numbers
 * and indefinite lengths. Allocates only a small stack, does not recurse, and
 * reads each item head once.
 *
 * @throws {Error} If the check fails. The message contains the position.
 */
export function scanCbor(bytes: Uint8Array, limits: CborLimits): void {
  const end = bytes.length;
  // Number of remaining items in each open array. The outermost "array" is the
  // input, which contains exactly one item.
  const open: number[] = [1];
  let remaining = 1;
  let items = 0;
  let at = 0;
  for (;;) {
    while (remaining === 0) {
      open.pop();
      const outer = open.length;
      if (outer === 0) {
        if (at !== end) fail(`${end - at} bytes follow the item`, at);
        return;
      }
      remaining = open[outer - 1] ?? 0;
    }
    remaining--;
    if (at >= end) fail("the input ends inside an item", at);
    if (++items > limits.maxItems) {
      fail(`more than ${limits.maxItems} items`, at);
    }
    const head = bytes[at] ?? 0;
    const major = head >> 5;
    if (head === FLOAT64) {
      if (!isWideInteger(bytes, at + 1)) fail("an unsupported number", at);
      at += 9;
      continue;
    }
    if (major === 7) {
      if (head < 0xf4 || head > 0xf7) fail("an unsupported value", at);
      at++;
      continue;
    }
    if (major === 1 || major > 4) {
      fail(`unexpected item of type ${major}`, at);
    }
    const width = headBytes(head);
    if (width === 0 || at + width > end) fail("an item head is damaged", at);
    const value = width === 1 ? head & 31 : argument(bytes, at, width);
    if (value > Number.MAX_SAFE_INTEGER) fail("an integer above 2^53-1", at);
    at += width;
    if (major === 0) continue;
    // Each item takes at least one byte, so there cannot be more items than
    // remaining bytes.
    if (value > end - at) fail("a length exceeds the input", at);
    if (major < 4) {
      at += value;
      continue;
    }
    if (open.length > limits.maxDepth) fail("arrays are nested too deeply", at);
    open[open.length - 1] = remaining;
    remaining = value;
    open.push(remaining);
  }
}

/**
 * Returns true if CBOR with an application's values would cost more to decode
 * than any command that a member accepts. Does not check that it is well-formed.
 */
export function hasTooManyItems(bytes: Uint8Array): boolean {
  // A value can have a key, and a command has an envelope.
  let left = 2 * MAX_VALUES + 64;
  if (bytes.length <= left) return false;
  let tag = 0;
  for (let at = 0; at < bytes.length && left >= 0;) {
    const head = bytes[at] ?? 0;
    const major = head >> 5;
    const width = headBytes(head) || 1;
    const value = width === 1 ? head & 31 : argument(bytes, at, width);
    at += major === 2 || major === 3 ? width + value : width;
    // Balsa never tags a tag.
    if (major !== 6 || tag !== 0) left--;
    if (tag === LONG_BIGINT_TAG) left -= value / 2;
    tag = major === 6 ? value || 1 : 0;
  }
  return left < 0;
}

/** By major type: unsigned, negative, bytes, text, array, map, tag, simple value. */
const WEIGHTS = [0.25, 0.25, 4, 0.5, 1, 1, 2, 0.25];

/**
 * Measures CBOR that Balsa has written. `values` counts as `SizeMeter` would, and
 * `weight` estimates the work of decoding or encoding, in the steps of a
 * `WorkBudget`.
 */
export function measureCbor(
  bytes: Uint8Array,
): { values: number; weight: number } {
  let values = 0;
  let weight = bytes.length / 128;
  let tag = 0;
  for (let at = 0; at < bytes.length;) {
    const head = bytes[at] ?? 0;
    const major = head >> 5;
    const width = headBytes(head) || 1;
    const value = width === 1 ? head & 31 : argument(bytes, at, width);
    at += major === 2 || major === 3 ? width + value : width;
    weight += WEIGHTS[major] ?? 0;
    if (major !== 6) values++;
    // The names of properties are not values, unlike the keys of a `Map`.
    if (major === 5 && tag !== TAG_OF.map) values -= value;
    // Bigints and malformed text are converted byte by byte.
    if (major === 2 && tag > 0) {
      weight += value / (tag === RAW_TEXT_TAG ? 32 : 2);
      if (tag !== RAW_TEXT_TAG) values += value >> 1;
    }
    tag = major === 6 ? value : 0;
  }
  return { values, weight };
}

/** Returns the `weight` of {@linkcode measureCbor}. */
export function weighCbor(bytes: Uint8Array): number {
  return measureCbor(bytes).weight;
}

/**
 * Copies some properties of a plain object that Balsa has encoded into `target`, as
 * an object of their own. Returns its length, or 0 if `bytes` is another kind of
 * value, or if the properties do not fit.
 *
 * @param keys The encoded names of the properties.
 */
export function pickProperties(
  bytes: Uint8Array,
  keys: readonly Uint8Array[],
  target: Uint8Array,
): number {
  const head = bytes[0] ?? 0;
  // A one-byte head can hold a count of at most 23.
  if (head >> 5 !== 5 || keys.length > 23) return 0;
  let length = 1;
  let count = 0;
  for (let at = headBytes(head); at < bytes.length && count < keys.length;) {
    const end = skipItems(bytes, at, 2);
    if (hasKeyAt(bytes, at, keys)) {
      if (length + end - at > target.length) return 0;
      while (at < end) target[length++] = bytes[at++] ?? 0;
      count++;
    }
    at = end;
  }
  target[0] = 5 << 5 | count;
  return length;
}

function hasKeyAt(
  bytes: Uint8Array,
  at: number,
  keys: readonly Uint8Array[],
): boolean {
  for (const key of keys) {
    let same = 0;
    while (same < key.length && key[same] === bytes[at + same]) same++;
    if (same === key.length) return true;
  }
  return false;
}

/** Returns the end of `count` items that start at `at`. */
function skipItems(bytes: Uint8Array, at: number, count: number): number {
  for (; count > 0 && at < bytes.length; count--) {
    const head = bytes[at] ?? 0;
    const major = head >> 5;
    const width = headBytes(head) || 1;
    const value = width === 1 ? head & 31 : argument(bytes, at, width);
    at += major === 2 || major === 3 ? width + value : width;
    if (major === 4) count += value;
    else if (major === 5) count += 2 * value;
    else if (major === 6) count++;
  }
  return at;
}

/** A frame holds integers of 2^32 and above as floats, without loss. */
function isWideInteger(bytes: Uint8Array, at: number): boolean {
  if (at + 8 > bytes.length) return false;
  const value = viewOf(bytes).getFloat64(at);
  return Number.isSafeInteger(value) && value >= 2 ** 32;
}

/** Returns the length of an item head, or 0 for an unsupported form. */
export function headBytes(head: number): number {
  const low = head & 31;
  if (low < 24) return 1;
  return low > 27 ? 0 : 1 + (1 << (low - 24));
}

export function argument(bytes: Uint8Array, at: number, width: number): number {
  let value = 0;
  for (let i = at + 1; i < at + width; i++) {
    value = value * 256 + (bytes[i] ?? 0);
  }
  return value;
}

export function fail(what: string, at: number): never {
  throw new Error(`Cannot decode CBOR: ${what}, at byte ${at}`);
}
