/**
 * Encodes and copies the values that handlers store, return and emit.
 *
 * @module
 */
import { decodeOwnCbor, encodeCborBorrowed } from "../../../codec/cbor.ts";
import {
  isExactTime,
  NotPlainError,
  type ValueRules,
} from "../../../codec/cbor_writer.ts";
import { findLoss, hasExtraProperties } from "../../../codec/value_loss.ts";
import {
  type DescribeValue,
  MAX_VALUES,
  SizeMeter,
  TooLargeError,
} from "../../../codec/value_size.ts";
import { prototypeOf } from "../../../util/realm.ts";
import { withSummary } from "./usage_errors.ts";

/**
 * `maxDepth` is below the encoder's limit, because effects and entries add
 * levels of nesting.
 */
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
  describe: DescribeValue,
  limit: SizeLimit,
): Uint8Array {
  try {
    return encodeCborBorrowed(value, Infinity, RULES, toMeter(limit));
  } catch (cause) {
    throw explain(cause, describe);
  }
}

function explain(cause: unknown, describe: DescribeValue): unknown {
  if (cause instanceof TooLargeError) {
    cause.describe = describe;
    cause.message = `${describe()} has ${cause.excess}`;
  }
  if (!(cause instanceof NotPlainError)) return cause;
  const { path, what } = cause;
  const place = path.length === 0 ? "it" : path.join(".");
  const message =
    `Cannot encode ${describe()}: ${place} is ${what}, expected plain data`;
  return withSummary(
    new TypeError(message, { cause }),
    "Cannot encode a value of the handler: it is not plain data",
  );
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
  if (isPrimitive(value)) {
    const hasSize = typeof value === "string" || typeof value === "bigint";
    if (hasSize) toMeter(limit).count(value);
    return value;
  }
  try {
    return copyPart(value, toMeter(limit), [], 0);
  } catch (cause) {
    throw explain(cause, () => name);
  }
}

/**
 * Checks, measures and copies in one pass. The encoder gets every part that is not
 * obviously plain, so it alone decides what is refused.
 */
function copyPart(
  value: unknown,
  meter: SizeMeter,
  path: (string | number)[],
  depth: number,
): unknown {
  if (typeof value === "object") meter.checkFit(value);
  const kind = classify(value, depth);
  if (kind === undefined) {
    const at = path.slice(0, depth);
    return decodeOwnCbor(encodeCborBorrowed(value, Infinity, RULES, meter, at));
  }
  meter.count(value);
  if (kind === "primitive") return value;
  if (kind === "date") return new Date((value as Date).getTime());
  if (kind === "array") {
    const copy = [];
    for (const item of value as unknown[]) {
      path[depth] = copy.length;
      copy.push(copyPart(item, meter, path, depth + 1));
    }
    return copy;
  }
  const keys = Object.keys(value as object);
  meter.checkFit(keys);
  // Spreading keeps the shape, which is faster than adding each property.
  const copy: Record<string, unknown> = { ...value as object };
  for (const key of keys) {
    path[depth] = key;
    meter.addBytes(key.length);
    const item = copy[key];
    if (isPrimitive(item)) meter.count(item);
    else copy[key] = copyPart(item, meter, path, depth + 1);
  }
  return copy;
}

function classify(value: unknown, depth: number) {
  if (isPrimitive(value)) return "primitive";
  if (depth === RULES.maxDepth || findLoss(value as object)) return undefined;
  switch (Object.getPrototypeOf(value)) {
    case Object.prototype:
      return Object.hasOwn(value as object, "__proto__") ||
          Object.getOwnPropertySymbols(value).length > 0
        ? undefined
        : "object";
    case Array.prototype:
      // `undefined` may be a hole.
      return (value as unknown[]).includes(undefined) ? undefined : "array";
    case Date.prototype:
      return isExactTime((value as Date).getTime()) ? "date" : undefined;
  }
}

function isPrimitive(value: unknown): boolean {
  const type = typeof value;
  return value === null ||
    type !== "object" && type !== "function" && type !== "symbol";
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
