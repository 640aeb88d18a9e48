/**
 * Keys of etcd are bytes, and keys of the store are text. The order is the same,
 * because the store orders keys by their UTF-8 bytes.
 *
 * Bytes that are not UTF-8 cannot be the key of a value. But they can be the
 * bounds of a range. For example, to read all keys with a prefix, clients
 * increment the last byte of the prefix and use the result as the end of the
 * range. The function {@linkcode firstFrom} replaces such a bound by the next
 * possible key. So every range contains exactly the right keys.
 *
 * @module
 */
import { isKvKey, KV_LIMITS, type KvRange } from "@balsa/raft/machines/kv";
import { EtcdError, etcdError } from "./errors.ts";

const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const lenient = new TextDecoder("utf-8", { ignoreBOM: true });

/** Number of code points that text can contain: all except the surrogates. */
const CODE_POINTS = 0x110000 - 0x800;
const LAST_CHARACTER = "\u{10ffff}";

/** Encodes a key. */
export function bytesOf(key: string): Uint8Array {
  return encoder.encode(key);
}

/**
 * Returns a key as text.
 *
 * @throws {EtcdError} Code 3, if the store cannot have this key.
 */
export function textKey(bytes: Uint8Array): string {
  if (bytes.length === 0) throw etcdError("emptyKey");
  const key = textOf(bytes);
  if (key !== null && isKvKey(key)) return key;
  throw new EtcdError(
    3,
    `key is not supported: expected UTF-8 of at most ${KV_LIMITS.maxKeyBytes} bytes`,
  );
}

/**
 * Converts the range of a request.
 *
 * @param end The field `range_end`: no bytes select only `key`, and one zero
 * byte selects all keys from `key` on.
 */
export function rangeOf(key: Uint8Array, end: Uint8Array): KvRange {
  if (key.length === 0) throw etcdError("emptyKey");
  const first = firstFrom(key);
  if (end.length === 0) {
    const text = textOf(key);
    // No value can have such a key, so the range is empty.
    return text === null || !isKvKey(text)
      ? { key: "", end: "" }
      : { key: text };
  }
  if (first === null) return { key: "", end: "" };
  const isOpen = end.length === 1 && end[0] === 0;
  return { key: first, end: isOpen ? null : firstFrom(end) };
}

/**
 * Returns the first text that is not below `bytes`, or `null` if all texts are
 * below `bytes`. The bytes beyond the maximum length of a key do not matter,
 * because no key is that long.
 */
export function firstFrom(bytes: Uint8Array): string | null {
  if (bytes.length > KV_LIMITS.maxKeyBytes) {
    const start = new Uint8Array(KV_LIMITS.maxKeyBytes + 1);
    start.set(bytes.subarray(0, KV_LIMITS.maxKeyBytes));
    return firstFrom(start);
  }
  const start = startOf(bytes);
  const length = encoder.encode(start).length;
  if (length === bytes.length) return start;
  const characters = [...start];
  let next = characterAbove(bytes.subarray(length));
  while (next === null) {
    // Replace the last character of the start by a higher one.
    const last = characters.pop();
    if (last === undefined) return null;
    if (last !== LAST_CHARACTER) {
      next = characterAbove(encoder.encode(`${last}\0`));
    }
  }
  return `${characters.join("")}${next}`;
}

/** Returns the longest text with which the bytes start. */
function startOf(bytes: Uint8Array): string {
  // The decoder replaces invalid bytes. The first difference is at most two
  // bytes after the first invalid byte.
  const replaced = encoder.encode(lenient.decode(bytes));
  const different = bytes.findIndex((byte, at) => byte !== replaced[at]);
  let length = different === -1 ? bytes.length : different;
  for (;; length--) {
    const text = textOf(bytes.subarray(0, length));
    if (text !== null) return text;
  }
}

/** Returns the first character whose bytes are above `rest`, or `null`. */
function characterAbove(rest: Uint8Array): string | null {
  let low = 0;
  let high = CODE_POINTS;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (isBelow(encoder.encode(characterAt(middle)), rest)) low = middle + 1;
    else high = middle;
  }
  return low === CODE_POINTS ? null : characterAt(low);
}

function characterAt(index: number): string {
  return String.fromCodePoint(index < 0xd800 ? index : index + 0x800);
}

function isBelow(left: Uint8Array, right: Uint8Array): boolean {
  const at = right.findIndex((byte, index) => byte !== left[index]);
  return at !== -1 && (left[at] ?? -1) < (right[at] ?? 0);
}

/** Returns the text that has these UTF-8 bytes, or `null`. */
function textOf(bytes: Uint8Array): string | null {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}
