/**
 * Encodes and copies the values that handlers store, return and emit.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBriefly } from "../../codec/cbor.ts";
import { NotPlainError } from "../../codec/cbor_writer.ts";
import {
  checkSize,
  MAX_VALUES,
  TooLargeError,
} from "../../codec/value_size.ts";

/** Below the encoder's own limit, because effects and entries wrap the values. */
const MAX_VALUE_DEPTH = 200;

/**
 * Encodes plain data. The result is valid only until the next encoding.
 *
 * @param describe Names the value for an error, such as "the result".
 * @throws {TooLargeError} If the value exceeds a limit.
 * @throws {TypeError} If the value is not plain data.
 */
export function encodeBriefly(
  value: unknown,
  describe: () => string,
  maxBytes: number,
  maxValues: number = MAX_VALUES,
): Uint8Array {
  try {
    checkSize(value, maxBytes, maxValues);
    return encodeCborBriefly(value, Infinity, MAX_VALUE_DEPTH);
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
 * @throws {TooLargeError} If the value exceeds `maxBytes` or `MAX_VALUES`.
 * @throws {TypeError} If the value is not plain data.
 */
export function copyValue(
  value: unknown,
  name: string,
  maxBytes: number,
): unknown {
  const type = typeof value;
  if (type !== "object" && type !== "function" && type !== "symbol") {
    if (type === "string" || type === "bigint") {
      checkSize(value, maxBytes, MAX_VALUES);
    }
    return value;
  }
  return decodeOwnCbor(encodeBriefly(value, () => name, maxBytes));
}

/** Returns true if decoded data has byte fields, which may be views of its source. */
export function containsBytes(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  if (value instanceof Uint8Array) return true;
  const isCollection = value instanceof Map || value instanceof Set;
  return (isCollection ? [...value] : Object.values(value)).some(containsBytes);
}

/** Returns false for arrays, dates, collections and other instances. */
export function isPlainObject(
  value: unknown,
): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null) return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}
