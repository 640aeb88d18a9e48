/**
 * Keys, their order and their ranges.
 *
 * A key is a sequence of bytes, written as a string: valid UTF-8 is text, and
 * any other byte is the lone surrogate U+DC00 + byte, as in Python's
 * `surrogateescape`. Keys are ordered by their bytes, which is the same on
 * every runtime and in every locale (H127).
 *
 * JavaScript compares strings by UTF-16 code units, so the store uses *sort
 * keys*, which have one code unit for each byte. ASCII keys are their own sort
 * keys.
 *
 * *Reserved keys* hold locks and the catalog of groups. They begin with a mark
 * that stands for no byte and sorts after all bytes, so no range, prefix or
 * watch of ordinary keys reaches them.
 *
 * @module
 */
import { fromCodeUnits } from "../../util/utf8_text.ts";
import { KV_LIMITS } from "./limits.ts";

const ESCAPE = 0xdc00;
/**
 * Prefix of reserved keys. It would escape byte 0, which is valid UTF-8, so it
 * never occurs in ordinary keys.
 */
const RESERVED = "\udc00";
export const RESERVED_SORT_KEY = "\u0100";
const AFTER_RESERVED = "\u0101";

/** Not a key itself. Waiting for it means waiting for any reserved key. */
export const ANY_RESERVED_KEY = RESERVED;

const NOT_ASCII = /[\x80-\uffff]/;
/** The lowest code point for each UTF-8 sequence length. */
const LOWEST = [0, 0, 0x80, 0x800, 0x1_0000] as const;

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { ignoreBOM: true });

/**
 * Returns the key that stands for these bytes. Valid UTF-8 becomes text, and
 * any other byte becomes the lone surrogate U+DC00 + byte.
 *
 * @example
 * ```ts
 * import { keyFromBytes, keyToBytes } from "@balsa/raft/machines/kv";
 * import assert from "node:assert/strict";
 *
 * const bytes = Uint8Array.of(0x65, 0xff);
 * assert.equal(keyFromBytes(bytes), "e\udcff");
 * assert.deepEqual(keyToBytes("e\udcff"), bytes);
 * ```
 */
export function keyFromBytes(bytes: Uint8Array): string {
  const text = decoder.decode(bytes);
  return text.includes("\ufffd") ? decodeEscaped(fromCodeUnits(bytes)) : text;
}

/** Returns the bytes of a key. The inverse of {@linkcode keyFromBytes}. */
export function keyToBytes(key: string): Uint8Array<ArrayBuffer> {
  return key.isWellFormed() ? encoder.encode(key) : encodeEscaped(key);
}

/** Returns the sort key of a key, a prefix or the bound of a range. */
export function toSortKey(key: string): string {
  if (!NOT_ASCII.test(key)) return key;
  return isReserved(key)
    ? RESERVED_SORT_KEY + toSortKey(key.slice(1))
    : fromCodeUnits(encodeEscaped(key));
}

/** The inverse of {@linkcode toSortKey}. */
export function fromSortKey(sortKey: string): string {
  if (!NOT_ASCII.test(sortKey)) return sortKey;
  return sortKey >= RESERVED_SORT_KEY
    ? RESERVED + fromSortKey(sortKey.slice(1))
    : decodeEscaped(sortKey);
}

/** Returns true for the sort key of an ordinary or a reserved key. */
export function isSortKey(text: string): boolean {
  const bytes = text.startsWith(RESERVED_SORT_KEY) ? text.slice(1) : text;
  return bytes !== "" && bytes.length <= KV_LIMITS.maxKeyBytes &&
    !/[\u0100-\uffff]/.test(bytes);
}

// Key conversion blocks `apply`, so the next two functions use loops: `replace`
// with a callback takes milliseconds on a long key.

function encodeEscaped(key: string): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(3 * key.length);
  let end = 0;
  for (let at = 0; at < key.length; at++) {
    const code = key.codePointAt(at) ?? 0;
    if (code < 0x80 || isSurrogate(code)) {
      bytes[end++] = code;
      continue;
    }
    const length = code < 0x800 ? 2 : code < 0x1_0000 ? 3 : 4;
    if (length === 4) at++;
    let shift = 6 * (length - 1);
    // The first byte begins with as many ones as the sequence has bytes.
    bytes[end++] = 0xf00 >> length | code >> shift;
    while ((shift -= 6) >= 0) bytes[end++] = 0x80 | code >> shift & 0x3f;
  }
  return bytes.slice(0, end);
}

/** Decodes the well-formed sequences of RFC 3629, and escapes all other bytes. */
function decodeEscaped(bytes: string): string {
  const units = new Uint16Array(bytes.length);
  let end = 0;
  for (let at = 0; at < bytes.length; at++) {
    const first = bytes.charCodeAt(at);
    const length = Math.clz32(~first << 24);
    let code = first & 0x7f >> length;
    let count = 1;
    while (count < length && bytes.charCodeAt(at + count) >> 6 === 2) {
      code = code << 6 | bytes.charCodeAt(at + count++) & 0x3f;
    }
    const isValid = count === length && length >= 2 && length <= 4 &&
      code >= (LOWEST[length] ?? 0) && code <= 0x10_ffff && !isSurrogate(code);
    if (isValid) at += length - 1;
    if (!isValid) units[end++] = length === 0 ? first : ESCAPE + first;
    else if (length < 4) units[end++] = code;
    else {
      units[end++] = 0xd7c0 + (code >> 10);
      units[end++] = 0xdc00 | code & 0x3ff;
    }
  }
  return fromCodeUnits(units.subarray(0, end));
}

function isSurrogate(code: number): boolean {
  return code >= 0xd800 && code < 0xe000;
}

/** Returns the length of well-formed text in UTF-8 bytes. */
export function utf8Length(text: string): number {
  let bytes = text.length;
  for (let at = 0; at < text.length; at++) {
    const unit = text.charCodeAt(at);
    if (unit >= 0x80) {
      // A surrogate pair takes four bytes, so each half counts as two.
      bytes += unit < 0x800 || isSurrogate(unit) ? 1 : 2;
    }
  }
  return bytes;
}

/**
 * Returns true if `key` is well-formed text or a result of
 * {@linkcode keyFromBytes}, and has 1 to `KV_LIMITS.maxKeyBytes` bytes. Returns
 * false for reserved keys, so check the keys of untrusted clients with it.
 *
 * Keys that begin with `"\udc00app/"` are reserved for your program. Lists and
 * watches of ordinary keys omit them.
 */
export function isKvKey(key: string): boolean {
  return key !== "" && isCanonical(key, KV_LIMITS.maxKeyBytes);
}

/** Returns true if `text` is the canonical form of at most `most` bytes. */
export function isCanonical(text: string, most: number): boolean {
  if (text.length > most) return false;
  if (text.isWellFormed()) {
    return text.length * 3 <= most || utf8Length(text) <= most;
  }
  const bytes = encodeEscaped(text);
  return bytes.length <= most && decodeEscaped(fromCodeUnits(bytes)) === text;
}

/** Returns the reserved key or prefix with this name. */
export function reservedKey(name: string): string {
  return RESERVED + name;
}

/** Returns true for a result of {@linkcode reservedKey}. */
export function isReserved(key: string): boolean {
  return key.startsWith(RESERVED);
}

/** Strips the reserved-key prefix, if present. */
export function withoutMark(key: string): string {
  return isReserved(key) ? key.slice(1) : key;
}

/**
 * Returns the reserved key that shows who holds a lock. It exists while the
 * lock is held: its value is the owner, its revision the token, and its lease
 * that of the holder. You can read and watch it, but the machine refuses to
 * write it.
 *
 * @example
 * ```ts
 * import { KvMachine, lockKey } from "@balsa/raft/machines/kv";
 * import assert from "node:assert/strict";
 *
 * const machine = new KvMachine();
 * const holders = machine.watch({ key: lockKey("job") });
 * const command = { type: "lock", name: "job", owner: "a", ttlMs: 5_000 } as const;
 * machine.apply([{ index: 1, term: 1, command }]);
 * const { value: event } = await holders.next();
 * assert.equal(event && "revision" in event && event.revision, 1);
 * await holders.return();
 * ```
 */
export function lockKey(name: string): string {
  return reservedKey(`locks/${name}`);
}

/**
 * Selects one key, or all keys from `key` on, in the order of their bytes. A
 * range that begins at an ordinary key contains no reserved keys.
 */
export interface KvRange {
  /** The first key. It does not have to exist. */
  readonly key: string;
  /**
   * The first key after the range. `null` selects all keys from `key` on.
   * Default: the range contains only `key`.
   */
  readonly end?: string | null | undefined;
}

/** A range of sort keys. */
export interface SortRange {
  readonly from: string;
  /** The first sort key after the range. */
  readonly to: string;
}

export function toSortRange({ end, key }: KvRange): SortRange {
  const from = toSortKey(key);
  if (end === undefined) return { from, to: `${from}\0` };
  const last = isReserved(key) ? AFTER_RESERVED : RESERVED_SORT_KEY;
  const to = end === null ? last : toSortKey(end);
  return { from, to: to < last ? to : last };
}

/** Returns the range of the keys with a prefix. */
export function prefixRange(prefix: string): SortRange {
  const from = toSortKey(prefix);
  // `RESERVED` sorts after every byte that can follow the prefix.
  return { from, to: from + RESERVED_SORT_KEY };
}

export function contains({ from, to }: SortRange, sortKey: string): boolean {
  return sortKey >= from && sortKey < to;
}
