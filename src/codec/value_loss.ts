/**
 * Finds the values that the encoder would change instead of refusing them.
 *
 * @module
 */
import { isInstance, prototypeOf } from "../util/realm.ts";
import { builtinModule } from "../util/runtime.ts";
import { MAX_DEPTH, type ValueRules } from "./cbor_writer.ts";

/** For commands, which must arrive as they were sent. */
export const LOSSLESS: ValueRules = {
  maxDepth: MAX_DEPTH,
  findFault: findLoss,
};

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
 * under `deepStrictEqual`. Does not look at the objects inside it. A `Buffer`
 * counts as the `Uint8Array` that it becomes.
 */
export function findLoss(value: object): string | undefined {
  const prototype = isBuffer(value) ? Uint8Array.prototype : prototypeOf(value);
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

/** Recognizes a `Buffer` of any realm or polyfill, but not of a subclass. */
export function isBuffer(value: object): boolean {
  return ArrayBuffer.isView(value) && value.constructor?.name === "Buffer";
}

/** The value must have been encoded, which bounds it and rules out cycles. */
export function containsBuffer(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return false;
  if (ArrayBuffer.isView(value)) return isBuffer(value);
  if (Array.isArray(value)) return value.some(containsBuffer);
  const isCollection = isInstance(value, Map) || isInstance(value, Set);
  return containsBuffer(isCollection ? [...value] : Object.values(value));
}

/** Ignores the items of an array. */
export function hasExtraProperties(value: object): boolean {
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
