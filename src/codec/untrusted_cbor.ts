/**
 * Decodes an application's value from an untrusted sender. cbor-x accepts far more
 * than `CborWriter` writes, such as regular expressions, shared references and
 * definitions of records, so it sees the bytes only after they are checked (H134).
 *
 * @module
 */
import { decodeCbor, decodeOwnCbor } from "./cbor.ts";
import { argument, fail, headBytes } from "./cbor_scan.ts";
import {
  ARRAY,
  BYTES,
  FALSE,
  FLOAT64,
  LONG_BIGINT_TAG,
  MAP,
  MAX_DEPTH,
  MAX_STANDARD_BIGINT_BYTES,
  NEGATIVE,
  NULL_PROTOTYPE_TAG,
  RAW_TEXT_TAG,
  TAG,
  TAG_OF,
  TEXT,
  tooDeepError,
  UINT,
  UNDEFINED,
} from "./cbor_writer.ts";
import { KeyBudget } from "./key_budget.ts";
import { MAX_INPUT_VALUES, SizeMeter } from "./value_size.ts";

/** The bits of a head that hold the type of its item. */
const TYPE = 0xe0;
/** V8 hashes only the length of a longer text, so such keys can all collide. */
export const LONG_KEY_BYTES = 16_383;
/** Comparing this many long keys with each other takes about 10 ms. */
export const MAX_LONG_KEYS = 64;

/**
 * Returns a value that shares no memory with `bytes`.
 *
 * @param maxKeys See {@linkcode KeyBudget}.
 * @throws {Error} If `CborWriter` would not write such bytes, or if they have
 * more values or levels than an input may have.
 */
export function decodeUntrusted(bytes: Uint8Array, maxKeys: number): unknown {
  new ValueScanner(bytes, maxKeys).scan();
  return decodeOwnCbor(bytes);
}

/** Like {@linkcode decodeUntrusted}, but byte fields are views of `bytes`. */
export function viewUntrusted(bytes: Uint8Array, maxKeys: number): unknown {
  new ValueScanner(bytes, maxKeys).scan();
  return decodeCbor(bytes);
}

/** Its cost depends on the number of values, not on the length of strings. */
class ValueScanner {
  readonly #bytes: Uint8Array;
  readonly #keys: KeyBudget;
  readonly #meter = new SizeMeter(Infinity, MAX_INPUT_VALUES);
  #at = 0;
  #longKeyCount = 0;

  constructor(bytes: Uint8Array, maxKeys: number) {
    this.#bytes = bytes;
    this.#keys = new KeyBudget(maxKeys);
  }

  scan(): void {
    this.#value(0);
    if (this.#at < this.#bytes.length) fail("bytes follow the item", this.#at);
  }

  #value(depth: number): void {
    this.#meter.addValues(1);
    const head = this.#peek();
    if (head >= FALSE && head <= UNDEFINED) return this.#skip(1);
    switch (head & TYPE) {
      case BYTES:
      case TEXT:
        return this.#skip(this.#head(head & TYPE));
      case ARRAY:
        return this.#array(this.#head(ARRAY), depth);
      case MAP:
        return this.#record(depth);
      case TAG:
        return this.#tagged(depth);
      default:
        return this.#number();
    }
  }

  #array(count: number, depth: number): void {
    if (depth === MAX_DEPTH) throw tooDeepError(depth);
    for (; count > 0; count--) this.#value(depth + 1);
  }

  #collection(type: "Set" | "Map", depth: number): void {
    if (depth === MAX_DEPTH) throw tooDeepError(depth);
    let count = this.#head(type === "Set" ? ARRAY : MAP);
    for (this.#keys.spend(type, count); count > 0; count--) {
      const start = this.#at;
      // Text with a lone surrogate has a tag.
      const mayBeText = [TEXT, TAG].includes(this.#peek() & TYPE);
      this.#value(depth + 1);
      if (mayBeText) this.#countKeySince(start);
      if (type === "Map") this.#value(depth + 1);
    }
  }

  #countKeySince(start: number): void {
    if (this.#at - start <= LONG_KEY_BYTES) return;
    if (++this.#longKeyCount <= MAX_LONG_KEYS) return;
    throw new RangeError(
      `Found more than ${MAX_LONG_KEYS} keys of over ${LONG_KEY_BYTES} bytes. Send an array instead`,
    );
  }

  #record(depth: number): void {
    if (depth === MAX_DEPTH) throw tooDeepError(depth);
    const keys = new Set<unknown>();
    for (let count = this.#head(MAP); count > 0; count--) {
      const start = this.#at;
      const isRaw = (this.#peek() & TYPE) === TAG;
      if (isRaw && this.#head(TAG) !== RAW_TEXT_TAG) {
        fail("a key is not text", start);
      }
      this.#skip(this.#head(isRaw ? BYTES : TEXT));
      this.#countKeySince(start);
      const key = this.#decodeSince(start);
      if (key === "__proto__") fail(`the key "__proto__"`, start);
      if (keys.has(key)) fail("a duplicate key", start);
      keys.add(key);
      this.#value(depth + 1);
    }
  }

  #tagged(depth: number): void {
    const start = this.#at;
    const tag = this.#head(TAG);
    switch (tag) {
      case NULL_PROTOTYPE_TAG:
        return this.#record(depth);
      case RAW_TEXT_TAG:
        return this.#skip(this.#head(BYTES));
      case TAG_OF.set:
        return this.#collection("Set", depth);
      case TAG_OF.map:
        return this.#collection("Map", depth);
      case TAG_OF.date:
        this.#number();
        if (!isNaN(Number(this.#decodeSince(start)))) return;
        return fail("an invalid date", start);
      case TAG_OF.bigint:
      case TAG_OF.negativeBigint:
      case LONG_BIGINT_TAG: {
        const length = this.#head(BYTES);
        const isLong = tag === LONG_BIGINT_TAG;
        if (isLong !== length > MAX_STANDARD_BIGINT_BYTES) {
          fail("a bigint has the wrong tag for its length", start);
        }
        // `SizeMeter` counts neither the sign nor half a byte.
        this.#meter.addValues(Math.max(0, length - 2) >> 1);
        return this.#skip(length);
      }
      default:
        fail(`the unsupported tag ${tag}`, start);
    }
  }

  #number(): void {
    const start = this.#at;
    const head = this.#peek();
    if (head === FLOAT64) return this.#skip(9);
    const isNegative = (head & TYPE) === NEGATIVE;
    const value = this.#head(isNegative ? NEGATIVE : UINT);
    if (value > (isNegative ? 2 ** 32 - 1 : Number.MAX_SAFE_INTEGER)) {
      fail("an integer is out of range", start);
    }
  }

  /** Reads the head of an item, and returns its value or length. */
  #head(major: number): number {
    const start = this.#at;
    const head = this.#peek();
    const width = headBytes(head);
    if ((head & TYPE) !== major || width === 0) {
      fail("an unsupported item", start);
    }
    this.#skip(width);
    return width === 1 ? head & 31 : argument(this.#bytes, start, width);
  }

  #peek(): number {
    return this.#bytes[this.#at] ??
      fail("the input ends inside an item", this.#at);
  }

  #skip(length: number): void {
    if (length > this.#bytes.length - this.#at) {
      fail("a length exceeds the input", this.#at);
    }
    this.#at += length;
  }

  #decodeSince(start: number): unknown {
    return decodeOwnCbor(this.#bytes.subarray(start, this.#at));
  }
}
