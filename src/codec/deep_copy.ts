/**
 * Deep copies of an application's values, so that its code can change one without
 * affecting the other.
 *
 * @module
 */
import { isInstance, prototypeOf } from "../util/realm.ts";

/** How {@linkcode deepCopy} treats the parts that are not plain data. */
export interface CopyOptions {
  /** Replaces each `Uint8Array`. By default, a `Buffer` stays a `Buffer`. */
  readonly copyBytes?: (bytes: Uint8Array) => Uint8Array;
  /**
   * Replaces each instance of another class. By default it is shared, because a
   * copy would lack its private state.
   */
  readonly copyInstance?: (instance: object) => object;
  /**
   * Keeps accessors, hidden and read-only properties, and frozen objects as they
   * are. By default, the copy has the current values, and is writable.
   */
  readonly keepDescriptors?: boolean;
}

type CopyOf = (item: unknown) => unknown;

const TYPED_ARRAY = Object.getPrototypeOf(Uint8Array.prototype);

/**
 * Copies plain objects, arrays, collections, dates and binary data of any depth.
 * As with `structuredClone`, cycles and repeated references are preserved.
 */
export function deepCopy<T>(value: T, options: CopyOptions = {}): T {
  if (typeof value !== "object" || value === null) return value;
  const copies = new Map<object, object>();
  const containers: { source: object; copy: object }[] = [];
  const copyOf: CopyOf = (item) => {
    if (typeof item !== "object" || item === null) return item;
    const known = copies.get(item);
    if (known !== undefined) return known;
    const container = createContainer(item, options);
    const copy = container ?? copyLeaf(item, options);
    if (container !== undefined) containers.push({ source: item, copy });
    copies.set(item, copy);
    return copy;
  };
  const root = copyOf(value);
  // The loop also visits the containers that `fill` discovers.
  for (const { copy, source } of containers) {
    fill(copy, source, copyOf, options);
  }
  return root as T;
}

/** Leaves the items to `fill`. Returns `undefined` if `value` has no items. */
function createContainer(
  value: object,
  { keepDescriptors }: CopyOptions,
): object | undefined {
  switch (prototypeOf(value)) {
    case Object.prototype:
      return keepDescriptors ? {} : { ...value };
    case null:
      return Object.assign(Object.create(null), keepDescriptors ? {} : value);
    case Array.prototype:
      return (value as unknown[]).slice();
    case Map.prototype:
      return new Map();
    case Set.prototype:
      return new Set();
  }
}

function copyLeaf(
  value: object,
  { copyBytes, copyInstance }: CopyOptions,
): object {
  if (copyBytes && isInstance(value, Uint8Array)) return copyBytes(value);
  const prototype = prototypeOf(value);
  if (prototype === Date.prototype) return new Date(value as Date);
  if (prototype === ArrayBuffer.prototype) {
    return (value as ArrayBuffer).slice(0);
  }
  const isBinary = ArrayBuffer.isView(value) &&
    (Object.getPrototypeOf(prototype) === TYPED_ARRAY ||
      value.constructor.name === "Buffer");
  // The `slice` of a `Buffer` does not copy.
  if (isBinary) return TYPED_ARRAY.slice.call(value);
  return copyInstance?.(value) ?? value;
}

function fill(
  copy: object,
  source: object,
  copyOf: CopyOf,
  { keepDescriptors }: CopyOptions,
): void {
  if (Array.isArray(copy)) {
    copy.forEach((item, at) => copy[at] = copyOf(item));
    // An array can have named properties, such as the `groups` of a match.
    const keys = keepDescriptors ? Object.keys(source) : [];
    if (keys.at(-1) !== `${copy.length - 1}`) {
      for (const key of keys) copyProperty(copy, source, key, copyOf);
    }
  } else if (isInstance(copy, Map)) {
    for (const [key, item] of source as typeof copy) {
      copy.set(copyOf(key), copyOf(item));
    }
  } else if (isInstance(copy, Set)) {
    for (const item of source as typeof copy) copy.add(copyOf(item));
  } else if (keepDescriptors) {
    for (const key of Reflect.ownKeys(source)) {
      copyProperty(copy, source, key, copyOf);
    }
  } else {
    const record = copy as Record<string, unknown>;
    for (const key of Object.keys(record)) record[key] = copyOf(record[key]);
  }
  if (keepDescriptors && Object.isFrozen(source)) Object.freeze(copy);
}

function copyProperty(
  copy: object,
  source: object,
  key: PropertyKey,
  copyOf: CopyOf,
): void {
  const property = Object.getOwnPropertyDescriptor(source, key) ?? {};
  if ("value" in property) property.value = copyOf(property.value);
  // Assignment is faster, but would run the setter of `__proto__`.
  if (property.writable && property.enumerable && key !== "__proto__") {
    (copy as Record<PropertyKey, unknown>)[key] = property.value;
  } else Object.defineProperty(copy, key, property);
}

/**
 * Gives a call its own copy of what a schema returns. A default, a fallback or a
 * transform can return the same object each time, which one call could then
 * change for the next. Zod copies only the top level of a default.
 */
export function copySchemaOutput(output: unknown): unknown {
  return deepCopy(output, { keepDescriptors: true });
}

/** The spare arrays take at most 0.5 MiB together. */
const MAX_SPARE_BYTES = 1_024;

/**
 * A pool with at most one array per length. Allocating a buffer costs more than
 * decoding a small command, and views into a shared buffer would mislead code
 * that reads `.buffer`.
 */
const spares = new Array<Uint8Array | undefined>(MAX_SPARE_BYTES + 1);

/** Calls `use` with a deep copy, whose byte arrays are recycled afterwards. */
export function withBorrowedCopy(
  value: unknown,
  use: (copy: unknown) => void,
): void {
  const borrowed: Uint8Array[] = [];
  use(deepCopy(value, { copyBytes: (bytes) => borrowBytes(bytes, borrowed) }));
  for (const bytes of borrowed) spares[bytes.length] = bytes;
}

function borrowBytes(bytes: Uint8Array, borrowed: Uint8Array[]): Uint8Array {
  const { length } = bytes;
  if (length === 0 || length > MAX_SPARE_BYTES) return new Uint8Array(bytes);
  const copy = spares[length] ?? new Uint8Array(length);
  spares[length] = undefined;
  copy.set(bytes);
  borrowed.push(copy);
  return copy;
}
