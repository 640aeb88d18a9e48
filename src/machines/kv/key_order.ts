/**
 * Orders keys by their UTF-8 bytes, which is the order of their code points.
 * This order is the same on every runtime and in every locale (H127).
 *
 * JavaScript compares strings by UTF-16 code units. That order differs for
 * surrogates and U+E000 to U+FFFF. So the map stores *sort keys*, in which
 * these two ranges of code units are swapped. `<` then gives the right order.
 * Nearly all keys contain no such units and are their own sort keys.
 *
 * @module
 */
import { KV_LIMITS } from "./limits.ts";
import { isUtf8Text } from "../../util/utf8_text.ts";

/** Matches the code units that UTF-8 and UTF-16 can order differently. */
const HIGH_UNITS = /[\ud800-\uffff]/;

/**
 * Returns the sort key of a key or prefix. A sort key has as many code units as
 * its key.
 */
export function toSortKey(key: string): string {
  return HIGH_UNITS.test(key) ? mapUnits(key, raiseSurrogate) : key;
}

/** The inverse of {@linkcode toSortKey}. */
export function fromSortKey(sortKey: string): string {
  return HIGH_UNITS.test(sortKey) ? mapUnits(sortKey, lowerSurrogate) : sortKey;
}

/** Moves U+D800–DFFF to F800–FFFF, and U+E000–FFFF down to D800–F7FF. */
function raiseSurrogate(unit: number): number {
  if (unit < 0xd800) {
    return unit;
  }
  return unit < 0xe000 ? unit + 0x2000 : unit - 0x800;
}

function lowerSurrogate(unit: number): number {
  if (unit < 0xd800) {
    return unit;
  }
  return unit < 0xf800 ? unit + 0x800 : unit - 0x2000;
}

function mapUnits(text: string, map: (unit: number) => number): string {
  let mapped = "";
  for (let at = 0; at < text.length; at++) {
    mapped += String.fromCharCode(map(text.charCodeAt(at)));
  }
  return mapped;
}

/** Returns the length of well-formed text in UTF-8 bytes. */
export function utf8Length(text: string): number {
  let bytes = text.length;
  for (let at = 0; at < text.length; at++) {
    const unit = text.charCodeAt(at);
    if (unit >= 0x80) {
      // Two surrogates form a code point of four bytes, so each counts as two
      // bytes.
      bytes += unit < 0x800 || (unit >= 0xd800 && unit < 0xe000) ? 1 : 2;
    }
  }
  return bytes;
}

/**
 * Returns true if `key` is well-formed, has 1 to `KV_LIMITS.maxKeyBytes` bytes
 * and does not begin with a byte order mark.
 */
export function isKvKey(key: string): boolean {
  return key.length > 0 && key.length <= KV_LIMITS.maxKeyBytes &&
    isUtf8Text(key) &&
    (key.length * 3 <= KV_LIMITS.maxKeyBytes ||
      utf8Length(key) <= KV_LIMITS.maxKeyBytes);
}

/**
 * Selects one key, or all keys from `key` on. The order is that of the UTF-8
 * bytes.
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
  /** The first sort key after the range, or `null` if the range has no end. */
  readonly to: string | null;
}

/** Converts a range of keys. */
export function toSortRange({ end, key }: KvRange): SortRange {
  const from = toSortKey(key);
  if (end === undefined) return { from, to: `${from}\0` };
  return { from, to: end === null ? null : toSortKey(end) };
}

/** Returns true if a range contains a sort key. */
export function contains({ from, to }: SortRange, sortKey: string): boolean {
  return sortKey >= from && (to === null || sortKey < to);
}

/**
 * Returns the first sort key after all sort keys with a prefix, or `null` if there
 * is none.
 */
export function afterPrefix(prefix: string): string | null {
  const rest = prefix.replace(/\uffff+$/, "");
  if (rest === "") return null;
  const last = rest.charCodeAt(rest.length - 1);
  return rest.slice(0, -1) + String.fromCharCode(last + 1);
}

/** Returns a function that tells whether a range contains a key. */
export function keyFilter(range: KvRange): (key: string) => boolean {
  const sortRange = toSortRange(range);
  return (key) => contains(sortRange, toSortKey(key));
}
