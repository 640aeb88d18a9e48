/**
 * Converts the keys of a table to *sort keys*: strings that `<` orders like the
 * keys. Sort keys are part of effects and snapshots, so their form must never
 * change.
 *
 * ```text
 * number  "n", then its 64 bits as ten ASCII digits of 7 bits
 * string  "s", then the text with \0 and \1 escaped, then \0
 * tuple   "t", then its parts
 * ```
 *
 * @module
 */
import { describeType } from "../../../util/describe_value.ts";
import { isPlainArray } from "./values.ts";
import { usageError } from "./usage_errors.ts";

/**
 * The key of a row: a number, a string, or a tuple of these, such as
 * `[priority, id]`. Numbers are ordered by value, strings as by `<`, and tuples
 * part by part. A key has at most 2,000 characters; a number counts as 11.
 */
export type TableKey = number | string | readonly (number | string)[];

/**
 * A key, or the first parts of a tuple.
 *
 * @internal
 */
export type KeyStart<Key> = Key extends readonly [...infer Start, unknown]
  ? Readonly<Key> | KeyStart<Start>
  : Key extends string ? string
  : Readonly<Key>;

/**
 * Selects rows of a table by their keys, or of an index by their values. A row
 * must satisfy all bounds. Every method selects the same rows for the same range.
 *
 * Over tuple keys, and over an index of several values, a range with a bound needs
 * either a `prefix` or both `from` and `to`, so that it cannot run on into another
 * tenant. On an index, and in `page`, `after` does not count as a bound.
 *
 * As in SQL, `null` and `undefined` are neither equal to, below nor above any
 * value. A `prefix`, `from` or `to` that contains one selects nothing.
 *
 * @typeParam Key The key of a table, or the values of an index as a tuple.
 * @typeParam After For an index, `string`.
 */
export type KeyRange<Key = TableKey, After = KeyStart<Key>> = {
  /** The start of a string key, or the first parts of a tuple. `[]` matches all tuples. */
  readonly prefix?: Exclude<KeyStart<Key>, number> | undefined;
  /** The lowest key, inclusive. */
  readonly from?: KeyStart<Key> | undefined;
  /** The highest key, exclusive. */
  readonly to?: KeyStart<Key> | undefined;
  /**
   * Continues after the last row of a page, in the direction of the scan. Pass the
   * page's `next`. On an index, anything else fails with the `HandlerError`
   * `invalidPosition`. A table accepts any key, but `page` needs one in the range.
   */
  readonly after?: After | undefined;
  /** Starts at the highest key. @default {false} */
  readonly reverse?: boolean | undefined;
  /** Skips this many rows without reading them, in O(log n). @default {0} */
  readonly offset?: number | undefined;
  /** Maximum number of rows, 0 or more. @default {all} */
  readonly limit?: number | undefined;
} & PrefixIfOpen<Key>;

/**
 * The range of a page or of an index: a {@linkcode KeyRange} whose `after` is a
 * cursor, and so needs no prefix.
 *
 * @typeParam Key The key of a table, or the values of an index as a tuple.
 * @typeParam After For an index, `string`.
 */
export type CursorRange<Key, After = KeyStart<Key>> =
  | KeyRange<Key, After>
  | (Omit<KeyRange<Key, After>, "from" | "to"> & {
    readonly from?: undefined;
    readonly to?: undefined;
  });

/** What `page` accepts in addition to a range. */
export type PageOptions =
  | {
    readonly allowPartial?: false | undefined;
    readonly offset?: number | undefined;
  }
  | {
    /**
     * Ends the page early, with `next`, if more rows would bring the call near its
     * limit of size or work. The page still has the first row. Excludes `offset`.
     *
     * The page takes less than half of the work, bytes and values that the call
     * has left. Each row counts as returned, and in a command also as
     * rewritten. That leaves room to map the rows, and to read a few more
     * pages.
     *
     * @default {false}
     */
    readonly allowPartial: boolean | undefined;
    /** A later offset would skip the rows that a short page leaves out. */
    readonly offset?: undefined;
  };

/**
 * Makes a missing prefix a type error, even if the bound is often `undefined`.
 *
 * @internal
 */
export type PrefixIfOpen<Key> =
  | Readonly<Record<"from" | "to", NonNullable<unknown>>>
  | { readonly prefix: NonNullable<unknown> }
  | {
    readonly [Bound in "from" | "to" | "after"]?: Key extends
      readonly [unknown, unknown, ...unknown[]] ? undefined : unknown;
  };

/** A {@linkcode KeyRange} with any bounds. */
export type AnyRange<Bound = unknown> =
  & Pick<KeyRange, "reverse" | "offset" | "limit">
  & {
    readonly [Name in "prefix" | "from" | "to" | "after"]?: Bound | undefined;
  };

/** The half-open range of sort keys `[from, to)`. */
export interface Bounds {
  readonly from: string;
  readonly to: string;
  /** True if the range holds only `from`. Comparing with `to` would be slower. */
  readonly isSingle?: true;
}

/** Contains every sort key, because "u" follows all tags. */
export const ALL: Bounds = { from: "", to: "u" };

export const MAX_KEY_LENGTH = 2_000;
const NUMBER_LENGTH = 11;
const SIGN = 0x8000_0000;

const float = new DataView(new ArrayBuffer(8));

/** @throws {TypeError | RangeError} If `key` is not a {@linkcode TableKey}. */
export function encodeKey(key: unknown): string {
  checkLength(key);
  const sortKey = Array.isArray(key)
    ? `t${[...key].map(encodePart).join("")}`
    : encodePart(key);
  // The tag and the terminator of a string do not count.
  const length = sortKey.length - 2;
  if (length <= MAX_KEY_LENGTH) return sortKey;
  throw tooLongError(`${length} characters`);
}

/** Like {@linkcode encodeKey}, but refuses a key that would not decode to itself. */
export function encodeStoredKey(key: unknown): string {
  checkLength(key);
  const isTuple = Array.isArray(key);
  const isNegativeZero = (part: unknown) => Object.is(part, -0);
  if (isTuple ? key.some(isNegativeZero) : isNegativeZero(key)) {
    throw usageError(
      "Cannot store the key: it is or contains -0, which would become 0. To negate a number, write 0 - n",
    );
  }
  if (!isTuple || isPlainArray(key)) return encodeKey(key);
  throw usageError(
    "Cannot store the key: a tuple key must be a plain array, without a subclass or extra properties",
  );
}

/** Refuses a key that cannot fit, before anything reads its content. */
function checkLength(key: unknown): void {
  if (typeof key === "string" && key.length > MAX_KEY_LENGTH) {
    throw tooLongError(`${key.length} characters`);
  }
  if (!Array.isArray(key)) return;
  if (key.length > MAX_KEY_LENGTH) throw tooLongError(`${key.length} parts`);
  for (const part of key) if (typeof part === "string") checkLength(part);
}

function tooLongError(size: string): Error {
  return usageError(
    `Cannot use the key: it has ${size}, expected at most ${MAX_KEY_LENGTH}`,
    RangeError,
  );
}

/** The inverse of {@linkcode encodeKey}. */
export function decodeKey(sortKey: string): TableKey {
  if (sortKey[0] === "n") return decodeNumber(sortKey, 0);
  const isTuple = sortKey.startsWith("t");
  const parts: (number | string)[] = [];
  for (let at = isTuple ? 1 : 0; at < sortKey.length;) {
    if (sortKey[at] === "n") {
      parts.push(decodeNumber(sortKey, at));
      at += NUMBER_LENGTH;
    } else {
      // The bound of a prefix has no terminator.
      const found = sortKey.indexOf("\0", at);
      const end = found < 0 ? sortKey.length : found;
      const text = sortKey.slice(at + 1, end);
      parts.push(text.replaceAll("\x01a", "\0").replaceAll("\x01b", "\x01"));
      at = end + 1;
    }
  }
  return isTuple ? parts : parts[0] ?? "";
}

/** Returns a sort key up to the end of its first part, or `""` if it has none. */
export function firstPart(sortKey: string): string {
  return sortKey.slice(0, endOfPart(sortKey, sortKey.startsWith("t") ? 1 : 0));
}

/** Returns the encoded parts of a tuple. Other keys have none. */
export function splitKey(sortKey: string): string[] {
  const parts: string[] = [];
  if (!sortKey.startsWith("t")) return parts;
  for (let at = 1;;) {
    const end = endOfPart(sortKey, at);
    if (end === 0) return parts;
    parts.push(sortKey.slice(at, end));
    at = end;
  }
}

/** Returns where the part that begins at `at` ends, or 0 if it is incomplete. */
export function endOfPart(sortKey: string, at: number): number {
  if (sortKey[at] !== "n") return sortKey.indexOf("\0", at) + 1;
  return at + NUMBER_LENGTH <= sortKey.length ? at + NUMBER_LENGTH : 0;
}

/** Returns the bounds that contain only this sort key. */
export function only(sortKey: string): Bounds {
  return { from: sortKey, to: successor(sortKey), isSingle: true };
}

/** Returns the lowest sort key above `sortKey`. */
export function successor(sortKey: string): string {
  return `${sortKey}\0`;
}

/** @throws {TypeError | RangeError} If a bound is not a key. */
export function toBounds(range: AnyRange): Bounds {
  const encode = (key: unknown) => key === undefined ? key : encodeKey(key);
  const from = encode(range.from);
  const after = encode(range.after);
  const to = encode(range.to);
  let prefix = encode(range.prefix);
  // Without its terminator, a string also matches longer ones.
  if (typeof range.prefix === "string") prefix = prefix?.slice(0, -1);
  return narrowBounds({ from, after, to, prefix, reverse: range.reverse });
}

/** Intersects the bounds of a range that is given as sort keys. */
export function narrowBounds(range: AnyRange<string>): Bounds {
  let { from, to } = ALL;
  const narrow = (low = from, high = to) => {
    if (low > from) from = low;
    if (high < to) to = high;
  };
  const { after, prefix } = range;
  narrow(range.from, range.to);
  if (range.reverse === true) narrow(from, after);
  else if (after !== undefined) narrow(successor(after), to);
  if (prefix !== undefined) narrow(prefix, afterPrefix(prefix) ?? to);
  return { from, to: to > from ? to : from };
}

/**
 * Returns true if each bound is what a missing or empty input turns into, such
 * as `""`, `[]`, or the `Infinity` of `Math.min()`.
 */
export function isUnbounded(range: AnyRange): boolean {
  const { after, from, prefix, to } = range;
  const hasOnly = (parts: unknown[], ...ends: unknown[]) =>
    parts.flat().every((part) => part === undefined || ends.includes(part));
  // The prefix `[""]` is a bound: it selects one value of the first part.
  return hasOnly([from, after], "", -Infinity) && hasOnly([to], "", Infinity) &&
    (prefix === "" || hasOnly([prefix]));
}

export function encodePart(part: unknown): string {
  if (typeof part === "string") {
    if (!part.includes("\0") && !part.includes("\x01")) return `s${part}\0`;
    return `s${part.replaceAll("\x01", "\x01b").replaceAll("\0", "\x01a")}\0`;
  }
  if (typeof part === "number" && !Number.isNaN(part)) {
    return encodeNumber(part);
  }
  throw usageError(
    `Cannot use the key: it is or contains ${
      describeType(part)
    }, expected a string, a number or an array of these`,
  );
}

/**
 * Floats sort by their bits once the sign bit is flipped for positive numbers,
 * and all bits for negative ones.
 */
function encodeNumber(value: number): string {
  float.setFloat64(0, value + 0); // Turns -0 into 0.
  const flip = value < 0 ? -1 : 0;
  const high = float.getInt32(0) ^ (flip | SIGN);
  const low = float.getInt32(4) ^ flip;
  // deno-fmt-ignore
  return String.fromCharCode(
    0x6e, // "n"
    high >>> 28, high >>> 21 & 127, high >>> 14 & 127, high >>> 7 & 127, high & 127,
    low >>> 28, low >>> 21 & 127, low >>> 14 & 127, low >>> 7 & 127, low & 127,
  );
}

function decodeNumber(sortKey: string, at: number): number {
  const high = decodeWord(sortKey, at + 1);
  const flip = high < 0 ? 0 : -1;
  float.setInt32(0, high ^ (flip | SIGN));
  float.setInt32(4, decodeWord(sortKey, at + 6) ^ flip);
  return float.getFloat64(0);
}

function decodeWord(sortKey: string, start: number): number {
  let word = 0;
  for (let at = start; at < start + 5; at++) {
    word = (word << 7) | sortKey.charCodeAt(at);
  }
  return word;
}

/** Returns the first sort key after all those with a prefix, if there is one. */
export function afterPrefix(prefix: string): string | null {
  let at = prefix.length - 1;
  while (prefix[at] === "\uffff") at--;
  if (at < 0) return null;
  return prefix.slice(0, at) + String.fromCharCode(prefix.charCodeAt(at) + 1);
}
