/**
 * Encodes and copies the values that handlers store, return and emit.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBorrowed } from "../../../codec/cbor.ts";
import { NotPlainError, type ValueRules } from "../../../codec/cbor_writer.ts";
import {
  MAX_VALUES,
  SizeMeter,
  TooLargeError,
} from "../../../codec/value_size.ts";
import { isInstance, prototypeOf } from "../../../util/realm.ts";
import { builtinModule } from "../../../util/runtime.ts";

/** The depth is below the encoder's own, because effects and entries wrap values. */
export const RULES: ValueRules = { maxDepth: 200, findFault: findLoss };

/** What `Object.prototype.toString` returns for plain data, by prototype. */
const BRANDS = new Map<unknown, string>([
  [null, "[object Object]"],
  [Object.prototype, "[object Object]"],
  [Array.prototype, "[object Array]"],
  [Date.prototype, "[object Date]"],
  [Map.prototype, "[object Map]"],
  [Set.prototype, "[object Set]"],
  [Uint8Array.prototype, "[object Uint8Array]"],
]);

/** Listing the properties of more bytes than this is slower than `node:util`. */
const MAX_LISTED_BYTES = 64;

type IsEqual = (a: unknown, b: unknown) => boolean;
let isEqual: IsEqual | undefined;

/**
 * Describes an object that the encoder accepts, but whose copy would differ
 * under `deepStrictEqual`. Does not look at the objects inside it.
 */
function findLoss(value: object): string | undefined {
  const prototype: unknown = prototypeOf(value);
  const brand = BRANDS.get(prototype);
  if (brand === undefined) {
    return isInstance(value, Uint8Array)
      ? `an instance of ${value.constructor.name} (copy it with new Uint8Array(bytes))`
      : undefined;
  }
  const found = Object.prototype.toString.call(value);
  if (found !== brand) return `${found} with the prototype of ${brand}`;
  if (prototype === Object.prototype || prototype === null) return undefined;
  return hasExtraProperties(value)
    ? `an instance of ${brand.slice(8, -1)} with extra properties`
    : undefined;
}

/** Ignores the items of an array. */
function hasExtraProperties(value: object): boolean {
  if (Object.getOwnPropertySymbols(value).length > 0) return true;
  const isBytes = isInstance(value, Uint8Array);
  if (isBytes && value.length > MAX_LISTED_BYTES) {
    isEqual ??= builtinModule<{ isDeepStrictEqual?: IsEqual }>("node:util")
      ?.isDeepStrictEqual;
    if (isEqual !== undefined) return !isEqual(value, value.subarray());
  }
  const itemCount = isBytes || Array.isArray(value) ? value.length : 0;
  // Listing keys is faster, unless it makes a string for the index of each item.
  const list = itemCount === 0 ? Object.keys(value) : Object.values(value);
  return list.length > itemCount;
}

/** A meter, or a byte limit that applies together with `MAX_VALUES`. */
type SizeLimit = SizeMeter | number;

function toMeter(limit: SizeLimit): SizeMeter {
  return typeof limit === "number" ? new SizeMeter(limit, MAX_VALUES) : limit;
}

/**
 * Encodes plain data, which decodes to a strictly equal value. The result is valid
 * only until the next encoding.
 *
 * @param describe Names the value for an error, such as "the result".
 * @throws {TooLargeError} If the value exceeds a limit.
 * @throws {TypeError} If the value is not plain data.
 */
export function encodeBorrowed(
  value: unknown,
  describe: () => string,
  limit: SizeLimit,
): Uint8Array {
  try {
    toMeter(limit).add(value);
    return encodeCborBorrowed(value, Infinity, RULES);
  } catch (cause) {
    if (cause instanceof TooLargeError) {
      cause.subject = describe();
      cause.message = `${cause.subject} has ${cause.excess}`;
    }
    if (!(cause instanceof NotPlainError)) throw cause;
    const { path, what } = cause;
    const place = path.length === 0 ? "it" : path.join(".");
    throw new TypeError(
      `Cannot encode ${describe()}: ${place} is ${what}, expected plain data`,
      { cause },
    );
  }
}

/**
 * Returns a deep copy of plain data.
 *
 * @throws {TooLargeError} If the value exceeds a limit.
 * @throws {TypeError} If the value is not plain data.
 */
export function copyValue(
  value: unknown,
  name: string,
  limit: SizeLimit,
): unknown {
  const type = typeof value;
  if (type !== "object" && type !== "function" && type !== "symbol") {
    if (type === "string" || type === "bigint") toMeter(limit).add(value);
    return value;
  }
  return decodeOwnCbor(encodeBorrowed(value, () => name, limit));
}

/** Like {@linkcode copyValue}, but leaves the decoding to the receiver. */
export function copyAsCbor(
  value: unknown,
  name: string,
  limit: SizeLimit,
): Uint8Array {
  return encodeBorrowed(value, () => name, limit).slice();
}

/** Returns true if decoded data has byte fields, which may be views of its source. */
export function containsBytes(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  if (ArrayBuffer.isView(value)) return true;
  const items = Symbol.iterator in value
    ? [...value as Iterable<unknown>]
    : Object.values(value);
  return items.some(containsBytes);
}

export function isPlainArray(value: readonly unknown[]): boolean {
  return prototypeOf(value) === Array.prototype &&
    !hasExtraProperties(value);
}
