/**
 * Gives a call its own copy of what a schema returns. A default, a fallback or a
 * transform can return the same object each time, which one call could then
 * change for the next. Zod copies only the top level of a default.
 *
 * @module
 */
import { isInstance, prototypeOf } from "../util/realm.ts";
import { isBuffer } from "./value_loss.ts";

const TYPED_ARRAY = Object.getPrototypeOf(Uint8Array.prototype);

/**
 * Copies plain objects, arrays, collections, dates and binary data. A handler must
 * get what its schema built, so unlike the faster `deepCopy`, this keeps cycles,
 * repeated references and accessors. Other instances stay as they are, including
 * those of subclasses, because a copy would not have their private state.
 */
export function unshare(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  const copies = new Map<object, object>();
  const copyOf = (item: unknown): unknown => {
    if (typeof item !== "object" || item === null) return item;
    const copy = copies.get(item) ?? createCopy(item);
    if (copy !== item) copies.set(item, copy);
    return copy;
  };
  const root = copyOf(value);
  // This also visits the entries that it adds.
  copies.forEach((copy, source) => fill(copy, source, copyOf));
  return root;
}

/** Leaves the items to `fill`. Returns `value` itself if it cannot be copied. */
function createCopy(value: object): object {
  const prototype = prototypeOf(value);
  switch (prototype) {
    case Object.prototype:
      return {};
    case null:
      return Object.create(null);
    case Array.prototype:
      return (value as unknown[]).slice();
    case Map.prototype:
      return new Map();
    case Set.prototype:
      return new Set();
    case Date.prototype:
      return new Date(value as Date);
    case ArrayBuffer.prototype:
      return (value as ArrayBuffer).slice(0);
  }
  const isBinary = isBuffer(value) ||
    ArrayBuffer.isView(value) &&
      Object.getPrototypeOf(prototype) === TYPED_ARRAY;
  // The `slice` of a `Buffer` does not copy.
  return isBinary ? TYPED_ARRAY.slice.call(value) : value;
}

function fill(
  copy: object,
  source: object,
  copyOf: (item: unknown) => unknown,
): void {
  const prototype = Object.getPrototypeOf(copy);
  if (Array.isArray(copy)) {
    copy.forEach((item, at) => copy[at] = copyOf(item));
    // Such as the `groups` of a match.
    const keys = Object.keys(source);
    if (keys.at(-1) !== `${copy.length - 1}`) {
      for (const key of keys) copyProperty(copy, source, key, copyOf);
    }
  } else if (prototype === Object.prototype || prototype === null) {
    for (const key of Reflect.ownKeys(source)) {
      copyProperty(copy, source, key, copyOf);
    }
  } else if (isInstance(copy, Map)) {
    for (const [key, item] of source as typeof copy) {
      copy.set(copyOf(key), copyOf(item));
    }
  } else if (isInstance(copy, Set)) {
    for (const item of source as typeof copy) copy.add(copyOf(item));
  } else return;
  if (Object.isFrozen(source)) Object.freeze(copy);
}

function copyProperty(
  copy: object,
  source: object,
  key: PropertyKey,
  copyOf: (item: unknown) => unknown,
): void {
  const property = Object.getOwnPropertyDescriptor(source, key) ?? {};
  if ("value" in property) property.value = copyOf(property.value);
  // Assignment is faster, but would run the setter of `__proto__`.
  if (property.writable && property.enumerable && key !== "__proto__") {
    (copy as Record<PropertyKey, unknown>)[key] = property.value;
  } else Object.defineProperty(copy, key, property);
}
