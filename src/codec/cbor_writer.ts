/**
 * Writes CBOR that decodes to exactly the value that was written, for the
 * application's values, stored data and frames. `cbor.ts` reads CBOR.
 *
 * @module
 */
import { isUtf8Text } from "../util/utf8_text.ts";
import { isInstance, prototypeOf } from "../util/realm.ts";

/** Maximum nesting of arrays and objects, including the outermost one. */
export const MAX_DEPTH = 256;

export const UINT = 0x00;
export const NEGATIVE = 0x20;
export const BYTES = 0x40;
export const TEXT = 0x60;
export const ARRAY = 0x80;
export const MAP = 0xa0;
export const TAG = 0xc0;
export const FALSE = 0xf4;
const TRUE = 0xf5;
const NULL = 0xf6;
export const UNDEFINED = 0xf7;
export const FLOAT64 = 0xfb;
const TWO_POW_32 = 0x1_0000_0000;
const MAX_HEAD_BYTES = 9;

/**
 * Registered tags. `map` marks a CBOR map as a `Map`, and `set` marks an array
 * as a `Set`.
 */
export const TAG_OF = {
  date: 1,
  bigint: 2,
  negativeBigint: 3,
  set: 258,
  map: 259,
} as const;

/**
 * Private tag for text that UTF-8 would alter because it has a lone surrogate
 * or a leading byte order mark. It is written as UTF-16 code units.
 */
export const RAW_TEXT_TAG = 0x62_616c;

/**
 * Private tag for a bigint of more than {@linkcode MAX_STANDARD_BIGINT_BYTES}.
 * With the registered tags, cbor-x 1.6.8 copies the whole number for each of its
 * bytes, so a long number would block a member of an earlier release for minutes.
 */
export const LONG_BIGINT_TAG = 0x62_616d;

/** Private tag for an object without a prototype, as from `Object.groupBy`. */
export const NULL_PROTOTYPE_TAG = 0x62_616e;

export const MAX_STANDARD_BIGINT_BYTES = 64;

/** For ASCII text below this length, a loop is faster than `TextEncoder`. */
const SHORT_TEXT = 24;

const utf8 = new TextEncoder();
const float = new DataView(new ArrayBuffer(8));

/** Thrown for a value that would not survive a round trip. */
export class NotPlainError extends TypeError {
  /**
   * Keys and array positions that lead to the value. Empty for the outermost
   * value.
   */
  readonly path: readonly (string | number)[];
  /** Description of the value, such as "an instance of URL" or "a function". */
  readonly what: string;

  constructor(path: readonly (string | number)[], what: string) {
    super(`Cannot write CBOR: ${describePlace(path)} is ${what}`);
    this.name = "NotPlainError";
    this.path = path;
    this.what = what;
  }
}

export function tooDeepError(maxDepth: number): NotPlainError {
  return new NotPlainError(
    [],
    `nested more than ${maxDepth} levels deep, or it contains itself`,
  );
}

/** Formats a path such as `items.3.price`. */
export function describePlace(path: readonly (string | number)[]): string {
  return path.length === 0 ? "the value" : path.join(".");
}

/** Which values a writer refuses, besides those that it cannot write. */
export interface ValueRules {
  /** Maximum nesting depth of a value, see {@linkcode MAX_DEPTH}. */
  readonly maxDepth: number;
  /** Describes an object that is refused, like {@linkcode NotPlainError.what}. */
  readonly findFault?: (value: object) => string | undefined;
}

/** Measures a value while it is written, and throws once it is too large. */
export interface Meter {
  count(value: unknown): void;
  addValues(count: number): void;
  addBytes(count: number): void;
}

/** The hidden property of an object that has a {@linkcode LazyProperty}. */
export const LAZY = Symbol("lazy");

/** A property whose value may still exist as CBOR. */
export interface LazyProperty {
  readonly key: string;
  /** Returns false, and writes nothing, if the property must be read instead. */
  write(owner: object, writer: CborWriter, path: Path): boolean;
}

/** Nothing checks the depth of existing CBOR, so it must begin near the top. */
const MAX_LAZY_DEPTH = 16;

/** The keys that lead from a value to one of its parts. */
export type Path = readonly (string | number)[];

export const DEFAULT_RULES: ValueRules = { maxDepth: MAX_DEPTH };

/** Appends CBOR items to a buffer that grows by doubling. */
export class CborWriter {
  rules: ValueRules = DEFAULT_RULES;
  meter: Meter | undefined;
  /** The bytes in `[0, #length)` are written. */
  #buffer: Uint8Array;
  #length = 0;
  /** Path to the value being written, for error messages. */
  readonly #path: (string | number)[] = [];

  /** Creates a writer with room for `capacity` bytes, at least 16. */
  constructor(capacity?: number) {
    this.#buffer = new Uint8Array(Math.max(16, capacity ?? 256));
  }

  /** Number of bytes written. */
  get length(): number {
    return this.#length;
  }

  /** Size of the buffer in bytes. */
  get capacity(): number {
    return this.#buffer.length;
  }

  /** Writes an integer in `[0, 2^53)`. */
  uint(value: number): void {
    this.#head(UINT, value);
  }

  /** Writes a number as a float of 64 bits. */
  float(value: number): void {
    this.#ensure(MAX_HEAD_BYTES);
    // NaN has many bit patterns, but equal values must give equal bytes.
    float.setFloat64(0, Number.isNaN(value) ? NaN : value);
    this.#buffer[this.#length++] = FLOAT64;
    for (let at = 0; at < 8; at++) {
      this.#buffer[this.#length++] = float.getUint8(at);
    }
  }

  /** Starts an array. The caller must write `count` items next. */
  array(count: number): void {
    this.#head(ARRAY, count);
  }

  /** Writes a byte string. */
  bytes(value: Uint8Array): void {
    this.#head(BYTES, value.length);
    this.encoded(value);
  }

  /** Appends bytes as they are. */
  encoded(value: Uint8Array): void {
    this.#ensure(value.length);
    this.#buffer.set(value, this.#length);
    this.#length += value.length;
  }

  /**
   * Writes plain data: null, undefined, booleans, numbers, bigints, text, dates,
   * byte arrays, and arrays, `Map`s, `Set`s and objects of these. A reader gets
   * back an equal value of the same type, except that a `Buffer` becomes a
   * `Uint8Array`, and only plain objects keep their named properties.
   *
   * @param path Where `value` is, if it is a part of a larger one.
   * @throws {NotPlainError} If `value` is or contains anything else. The bytes
   * written so far stay, and the caller must truncate them.
   */
  value(value: unknown, path?: Path): void {
    path?.forEach((key, depth) => this.#path[depth] = key);
    this.#value(value, path?.length ?? 0);
  }

  /**
   * Returns a view of the bytes from `offset` on. The next write may change it.
   */
  writtenSince(offset: number): Uint8Array {
    return this.#buffer.subarray(offset, this.#length);
  }

  /** Removes everything after the first `length` bytes. */
  truncate(length: number): void {
    this.#length = length;
  }

  #value(value: unknown, depth: number): void {
    this.meter?.count(value);
    switch (typeof value) {
      case "string":
        return this.#text(value);
      case "number":
        return this.#number(value);
      case "boolean":
        return this.#byte(value ? TRUE : FALSE);
      case "undefined":
        return this.#byte(UNDEFINED);
      case "bigint":
        return this.#bigint(value);
      case "object":
        return value === null ? this.#byte(NULL) : this.#object(value, depth);
      default:
        throw this.#notPlain(depth, `a ${typeof value}`);
    }
  }

  #object(value: object, depth: number): void {
    if (depth === this.rules.maxDepth) throw tooDeepError(depth);
    const fault = this.rules.findFault?.(value);
    if (fault !== undefined) throw this.#notPlain(depth, fault);
    const prototype: unknown = prototypeOf(value);
    if (prototype === Object.prototype || prototype === null) {
      if (prototype === null) this.#head(TAG, NULL_PROTOTYPE_TAG);
      this.#record(value as Readonly<Record<string, unknown>>, depth);
    } else if (prototype === Array.prototype && Array.isArray(value)) {
      this.#list(value, depth);
    } else if (isInstance(value, Uint8Array)) {
      this.meter?.addBytes(value.length);
      this.bytes(value);
    } else if (prototype === Date.prototype && isInstance(value, Date)) {
      this.#date(value, depth);
    } else if (prototype === Map.prototype && isInstance(value, Map)) {
      this.#map(value, depth);
    } else if (prototype === Set.prototype && isInstance(value, Set)) {
      this.#head(TAG, TAG_OF.set);
      this.#list([...value], depth);
    } else {
      throw this.#notPlain(depth, describeObject(value));
    }
  }

  #record(value: Readonly<Record<string, unknown>>, depth: number): void {
    let lazy: LazyProperty | undefined;
    for (const symbol of Object.getOwnPropertySymbols(value)) {
      if (symbol === LAZY && depth < MAX_LAZY_DEPTH) {
        lazy = Reflect.get(value, LAZY);
      }
      // Hidden properties are not data, such as the state's hook for `console.log`.
      if (!Object.prototype.propertyIsEnumerable.call(value, symbol)) continue;
      throw this.#notPlain(depth, "an object with symbols as keys");
    }
    const keys = Object.keys(value);
    this.#head(MAP, keys.length);
    for (const key of keys) {
      // The decoder renames this key, because it could replace a prototype
      // (H133).
      if (key === "__proto__") {
        throw this.#notPlain(depth, `an object with the key "__proto__"`);
      }
      this.#path[depth] = key;
      this.meter?.addBytes(key.length);
      this.#text(key);
      if (
        key === lazy?.key && lazy.write(value, this, this.#path.slice(0, depth))
      ) continue;
      this.#value(value[key], depth + 1);
    }
  }

  /** Writes text as UTF-16 code units. */
  #rawText(value: string): void {
    const units = new DataView(new ArrayBuffer(2 * value.length));
    for (let at = 0; at < value.length; at++) {
      units.setUint16(2 * at, value.charCodeAt(at));
    }
    this.#head(TAG, RAW_TEXT_TAG);
    this.bytes(new Uint8Array(units.buffer));
  }

  #map(value: ReadonlyMap<unknown, unknown>, depth: number): void {
    this.#head(TAG, TAG_OF.map);
    this.#head(MAP, value.size);
    for (const [key, item] of value) {
      this.#path[depth] = typeof key === "object" ? "(key)" : String(key);
      this.#value(key, depth + 1);
      this.#value(item, depth + 1);
    }
  }

  #list(value: readonly unknown[], depth: number): void {
    const { length } = value;
    this.#head(ARRAY, length);
    for (let at = 0; at < length; at++) {
      const item = value[at];
      this.#path[depth] = at;
      if (item === undefined && !Object.hasOwn(value, at)) {
        throw this.#notPlain(depth + 1, "missing from its array");
      }
      this.#value(item, depth + 1);
    }
  }

  #number(value: number): void {
    if (value >>> 0 === value && (value !== 0 || 1 / value > 0)) {
      return this.#head(UINT, value);
    }
    if (Number.isSafeInteger(value) && value !== 0) {
      if (value > 0) return this.#head(UINT, value);
      // cbor-x 1.6.8, which earlier releases may have, misreads integers below
      // -2^32, so write these as floats.
      if (value >= -TWO_POW_32) return this.#head(NEGATIVE, -1 - value);
    }
    this.float(value);
  }

  #bigint(value: bigint): void {
    const isNegative = value < 0n;
    const digits = (isNegative ? -1n - value : value).toString(16);
    let padded = digits.length % 2 === 0 ? digits : `0${digits}`;
    if (padded.length / 2 > MAX_STANDARD_BIGINT_BYTES) {
      this.#head(TAG, LONG_BIGINT_TAG);
      padded = (isNegative ? "01" : "00") + padded;
    } else {
      this.#head(TAG, isNegative ? TAG_OF.negativeBigint : TAG_OF.bigint);
    }
    this.bytes(Uint8Array.fromHex(padded));
  }

  #date(value: Date, depth: number): void {
    const milliseconds = value.getTime();
    if (!isExactTime(milliseconds)) {
      throw this.#notPlain(depth, "an invalid date, or too far from 1970");
    }
    this.#head(TAG, TAG_OF.date);
    this.#number(milliseconds / 1000);
  }

  #text(value: string): void {
    const { length } = value;
    this.#ensure(MAX_HEAD_BYTES + 3 * length);
    const buffer = this.#buffer;
    const start = this.#length;
    if (length < SHORT_TEXT) {
      let at = 0;
      while (at < length) {
        const code = value.charCodeAt(at);
        if (code >= 0x80) break;
        buffer[start + ++at] = code;
      }
      if (at === length) {
        buffer[start] = TEXT | length;
        this.#length = start + 1 + length;
        return;
      }
    }
    if (!isUtf8Text(value)) return this.#rawText(value);
    // Guess the length of the head from the number of characters. The guess is
    // correct for ASCII, which most text is.
    const guess = headBytes(length);
    const { written } = utf8.encodeInto(value, buffer.subarray(start + guess));
    const head = headBytes(written);
    if (head !== guess) {
      buffer.copyWithin(start + head, start + guess, start + guess + written);
    }
    this.#head(TEXT, written);
    this.#length += written;
  }

  /** Creates the error for the value at the first `depth` parts of `#path`. */
  #notPlain(depth: number, what: string): NotPlainError {
    return new NotPlainError(this.#path.slice(0, depth), what);
  }

  #byte(value: number): void {
    this.#ensure(1);
    this.#buffer[this.#length++] = value;
  }

  /** Writes an item head in its shortest form. */
  #head(major: number, value: number): void {
    this.#ensure(MAX_HEAD_BYTES);
    const buffer = this.#buffer;
    let at = this.#length;
    if (value < 24) {
      buffer[at++] = major | value;
    } else if (value < 0x100) {
      buffer[at++] = major | 24;
      buffer[at++] = value;
    } else if (value < 0x1_0000) {
      buffer[at++] = major | 25;
      buffer[at++] = value >>> 8;
      buffer[at++] = value & 0xff;
    } else {
      at = writeWideHead(buffer, at, major, value);
    }
    this.#length = at;
  }

  #ensure(count: number): void {
    const wanted = this.#length + count;
    if (wanted <= this.#buffer.length) return;
    const grown = new Uint8Array(Math.max(wanted, 2 * this.#buffer.length));
    grown.set(this.#buffer.subarray(0, this.#length));
    this.#buffer = grown;
  }
}

/** Returns true if a time survives being written in seconds. */
export function isExactTime(milliseconds: number): boolean {
  return Math.round(milliseconds / 1000 * 1000) === milliseconds;
}

/** Returns the length of the shortest head for a text of `bytes` bytes. */
function headBytes(bytes: number): number {
  if (bytes < 24) return 1;
  if (bytes < 0x100) return 2;
  return bytes < 0x1_0000 ? 3 : 5;
}

/** Describes an object that is not plain data, as in "an instance of URL". */
function describeObject(value: object): string {
  if (Symbol.iterator in value && "next" in value) {
    return "an iterator (spread it into an array)";
  }
  const name: unknown = Reflect.get(value, "constructor")?.name;
  return typeof name === "string" && name !== ""
    ? `an instance of ${name}`
    : "not a plain object";
}

/** Writes a head with four or eight value bytes. Returns its end. */
function writeWideHead(
  buffer: Uint8Array,
  at: number,
  major: number,
  value: number,
): number {
  // Divide, because bit operators are limited to 32 bits (H122).
  const high = Math.floor(value / TWO_POW_32);
  buffer[at++] = major | (high === 0 ? 26 : 27);
  if (high > 0) {
    buffer[at++] = high >>> 24;
    buffer[at++] = (high >>> 16) & 0xff;
    buffer[at++] = (high >>> 8) & 0xff;
    buffer[at++] = high & 0xff;
  }
  buffer[at++] = (value >>> 24) & 0xff;
  buffer[at++] = (value >>> 16) & 0xff;
  buffer[at++] = (value >>> 8) & 0xff;
  buffer[at++] = value & 0xff;
  return at;
}
