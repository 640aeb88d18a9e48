/**
 * Encodes and copies the values that handlers store, return and emit.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBorrowed } from "../../../codec/cbor.ts";
import { NotPlainError, type ValueRules } from "../../../codec/cbor_writer.ts";
import { findLoss, hasExtraProperties } from "../../../codec/value_loss.ts";
import {
  MAX_VALUES,
  SizeMeter,
  TooLargeError,
} from "../../../codec/value_size.ts";
import { prototypeOf } from "../../../util/realm.ts";

/** The depth is below the encoder's own, because effects and entries wrap values. */
export const RULES: ValueRules = { maxDepth: 200, findFault: findLoss };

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
