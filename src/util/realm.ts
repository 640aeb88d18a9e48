/**
 * Recognizes the built-in types of any realm. Each `node:vm` context and iframe
 * has its own `Object`, `Map` and so on. Jest runs the library in such a context,
 * where even the results of `structuredClone` and `request.json()` are foreign.
 *
 * @module
 */

interface Type<T> {
  readonly prototype: T;
  [Symbol.hasInstance](value: unknown): boolean;
}

/** The language prescribes this source text, which no user's function can have. */
const BUILT_IN = /^function (\w+)\(\) \{\s*\[native code\]\s*\}$/;

/** Enough for any value within the size limits, which may not be checked yet. */
const MAX_WALKED_ITEMS = 150_000;
const MAX_WALKED_DEPTH = 512;

/** The name of each prototype's built-in class, or "" for any other prototype. */
const names = new WeakMap<object, string>();

/** Like `instanceof` with a built-in class, but for values of any realm. */
export function isInstance<T>(value: unknown, type: Type<T>): value is T {
  return value instanceof type || isForeign(value) && inherits(value, type);
}

/** Like `Object.getPrototypeOf`, but returns this realm's copy of a built-in. */
export function prototypeOf(value: unknown): unknown {
  const prototype = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === Array.prototype ||
      prototype === Uint8Array.prototype || prototype === Date.prototype ||
      prototype === null
    ? prototype
    : toLocalPrototype(prototype);
}

/** Returns false for arrays, dates, collections and other instances. */
export function isPlainObject(
  value: unknown,
): value is Record<string, unknown> {
  if (typeof value !== "object" || value === null) return false;
  const prototype = prototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/**
 * Replaces foreign dates, collections and bytes, for code that uses `instanceof`.
 * Returns `value` itself if it contains none.
 */
export function toLocalRealm(value: unknown): unknown {
  let room = MAX_WALKED_ITEMS;
  const walk = <T>(items: T[], depth: number): T[] => {
    room -= items.length;
    if (room < 0 || depth > MAX_WALKED_DEPTH) return items;
    const local = items.map((item) =>
      room < 0 ? item : localize(item, (inner) => walk(inner, depth + 1)) as T
    );
    return local.every((item, at) => Object.is(item, items[at]))
      ? items
      : local;
  };
  return walk([value], 0)[0];
}

function localize(
  value: unknown,
  toLocalItems: <T>(items: T[]) => T[],
): unknown {
  if (typeof value !== "object" || value === null) return value;
  const prototype = prototypeOf(value);
  const isLocal = prototype === Object.getPrototypeOf(value);
  switch (prototype) {
    case Date.prototype:
      return isLocal ? value : new Date(value as Date);
    case Uint8Array.prototype:
      return isLocal ? value : new Uint8Array(value as Uint8Array);
    case ArrayBuffer.prototype:
      return isLocal
        ? value
        : new Uint8Array(value as ArrayBuffer).slice().buffer;
    case Map.prototype:
    case Set.prototype: {
      if ((value as Set<unknown>).size > MAX_WALKED_ITEMS) return value;
      const items = [...value as Iterable<never>];
      const local = toLocalItems(items);
      if (isLocal && local === items) return value;
      return prototype === Map.prototype ? new Map(local) : new Set(local);
    }
    case Array.prototype:
      return toLocalItems(value as unknown[]);
  }
  if (!isPlainObject(value)) return value;
  const keys = Object.keys(value);
  if (keys.length > MAX_WALKED_ITEMS) return value;
  const entries = keys.map((key) => [key, value[key]]);
  const local = toLocalItems(entries);
  return local === entries
    ? value
    : Object.setPrototypeOf(Object.fromEntries(local), prototype as object);
}

function isForeign(value: unknown): value is object {
  return typeof value === "object" && value !== null &&
    !(value instanceof Object);
}

function inherits(value: object, type: Type<unknown>): boolean {
  const prototype = Object.getPrototypeOf(value);
  return prototype !== null &&
    (toLocalPrototype(prototype) === type.prototype ||
      inherits(prototype, type));
}

function toLocalPrototype(prototype: object): unknown {
  let name = names.get(prototype);
  if (name === undefined) {
    const type = Object.getOwnPropertyDescriptor(prototype, "constructor")
      ?.value;
    const source = typeof type === "function" && type.prototype === prototype
      ? Function.prototype.toString.call(type)
      : "";
    names.set(prototype, name = BUILT_IN.exec(source)?.[1] ?? "");
  }
  return Reflect.get(globalThis, name)?.prototype ?? prototype;
}
