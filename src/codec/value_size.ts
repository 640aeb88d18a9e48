/**
 * Limits the size of an application's value before anything else walks it.
 * Shared references can make a tiny value enormous: 60 levels of `[x, x]` have
 * 2^60 items for an encoder, a recursive schema or a deep copy.
 *
 * Bytes alone do not bound the cost: a byte of CBOR can be an object, on which
 * the codec and a schema spend microseconds without being interruptible. So the
 * number of *values* is limited too. Each array item, property, and key or value
 * of a collection is one, and a bigint counts once more for every 16 bits.
 *
 * @module
 */
import { messageOf, RaftError } from "../contracts/errors.ts";
import type { NamedCall } from "../contracts/named_calls.ts";
import { brandClass } from "../util/brand.ts";
import { formatExcess } from "../util/format_bytes.ts";
import { MAX_DEPTH, tooDeepError } from "./cbor_writer.ts";
import { isInstance, isPlainObject } from "../util/realm.ts";

/** The limit where `maxEntryBytes` does not apply. */
export const MAX_VALUE_BYTES: number = 64 << 20;
export const MAX_QUERY_BYTES: number = 8 << 20;
/**
 * Maximum number of values in a command, a row, a result or an event. Encoding,
 * decoding and validating them takes about 100 ms.
 */
export const MAX_VALUES = 50_000;
/**
 * Maximum number of values in the input of a named call or in a JSON request.
 * It is lower because rejecting an invalid value costs ten times as much as
 * accepting one.
 */
export const MAX_INPUT_VALUES = 10_000;

/** Smaller parts are cheaper to measure again than to remember. */
const MIN_REMEMBERED_BYTES = 16_384;

/**
 * Names a value, such as `state.jobs[7]`.
 *
 * @param keyText Stands in for the key of a row.
 */
export type DescribeValue = (keyText?: string) => string;

export class TooLargeError extends RangeError {
  static {
    brandClass(this, "TooLargeError");
  }

  override readonly name = "TooLargeError";
  /** The part of the message that follows "has". */
  readonly excess: string;
  /** Like `excess`, where the limit in bytes is that of an entry. */
  readonly entryExcess: string;
  /** Names the value, if it is too large by itself. */
  describe: DescribeValue | undefined;

  constructor(found: number, most: number, unit: "bytes" | "values" = "bytes") {
    const excess = unit === "bytes"
      ? `at least ${formatExcess(found, most)}`
      : `more than ${most} values. Split it, or encode a large document as a string`;
    super(`The value has ${excess}`);
    this.excess = excess;
    this.entryExcess = unit === "bytes" ? `${excess} (maxEntryBytes)` : excess;
  }
}

/** Adds up the sizes of values that share their limits. */
export class SizeMeter {
  /** A lower bound of the encoded size. */
  bytes = 0;
  values = 0;
  readonly #maxBytes: number;
  readonly #maxValues: number;
  #sizes: Map<object, number> | undefined;

  constructor(maxBytes: number, maxValues: number) {
    this.#maxBytes = maxBytes;
    this.#maxValues = maxValues;
  }

  /** @throws See {@linkcode checkSize}. */
  add(value: unknown, depth = 0): void {
    this.count(value);
    if (typeof value !== "object" || value === null) return;
    const known = this.#sizes?.get(value);
    if (known === undefined) this.#addContent(value, depth + 1);
    this.addBytes(known ?? 0);
  }

  /** Adds a value without its content, for a caller that walks it anyway. */
  count(value: unknown): void {
    this.values += 1;
    if (typeof value === "bigint") {
      const bytes = value.toString(16).length >> 1;
      this.values += bytes >> 1;
      this.addBytes(1 + bytes);
    } else this.addBytes(typeof value === "string" ? 1 + value.length : 1);
    if (typeof value === "object") this.checkFit(value);
  }

  /** Refuses a collection whose items cannot fit, before anything lists them. */
  checkFit(value: unknown): void {
    const length = Array.isArray(value)
      ? value.length
      : isInstance(value, Map) || isInstance(value, Set)
      ? value.size
      : 0;
    if (this.values + length > this.#maxValues) this.addValues(length);
  }

  addValues(count: number): void {
    this.values += count;
    this.addBytes(0);
  }

  addBytes(count: number): void {
    this.bytes += count;
    if (this.bytes > this.#maxBytes) {
      throw new TooLargeError(this.bytes, this.#maxBytes);
    }
    if (this.values > this.#maxValues) {
      throw new TooLargeError(this.values, this.#maxValues, "values");
    }
  }

  #addContent(value: object, depth: number): void {
    if (depth > MAX_DEPTH) throw tooDeepError(MAX_DEPTH);
    const start = this.bytes;
    if (ArrayBuffer.isView(value)) {
      this.bytes += value.byteLength;
    } else if (Array.isArray(value)) {
      for (const item of value) this.add(item, depth);
    } else if (isPlainObject(value)) {
      for (const key of Object.keys(value)) {
        this.bytes += key.length;
        this.add(value[key], depth);
      }
    } else if (isInstance(value, Map) || isInstance(value, Set)) {
      for (const [key, item] of value.entries()) {
        if (isInstance(value, Map)) this.add(key, depth);
        this.add(item, depth);
      }
    } else if (isInstance(value, ArrayBuffer)) {
      this.bytes += value.byteLength;
    }
    const bytes = this.bytes - start;
    // Do not cache sizes if the number of values is limited. Every value must
    // then be counted, and the limit already bounds the walk.
    if (bytes >= MIN_REMEMBERED_BYTES && this.#maxValues === Infinity) {
      (this.#sizes ??= new Map()).set(value, bytes);
    }
  }
}

/**
 * Returns a lower bound of the encoded size. Does not look into instances of
 * classes, which a schema may still convert to plain data.
 *
 * @throws {TooLargeError} As soon as a limit is exceeded.
 * @throws {NotPlainError} If the value is nested too deeply or is cyclic.
 */
export function checkSize(
  value: unknown,
  maxBytes: number,
  maxValues = Infinity,
): number {
  const meter = new SizeMeter(maxBytes, maxValues);
  meter.add(value);
  return meter.bytes;
}

/** Returns the code of the `RaftError` for an input that was refused. */
export function classifyRefusal(cause: unknown): "tooLarge" | "invalidCommand" {
  return cause instanceof TooLargeError ? "tooLarge" : "invalidCommand";
}

/**
 * Bounds the cost of an input before anything walks it, and returns its `copy`.
 *
 * @throws {RaftError} `tooLarge`, or `invalidCommand` if it is nested too deeply or
 * cannot be copied.
 */
export function checkInput(
  { input, name }: NamedCall,
  maxBytes: number,
  copy?: (input: unknown) => unknown,
): unknown {
  try {
    checkSize(input, maxBytes, MAX_INPUT_VALUES);
    return copy?.(input);
  } catch (cause) {
    const message = `Cannot call ${name}: ${messageOf(cause)}`;
    throw new RaftError(classifyRefusal(cause), message, { cause });
  }
}
