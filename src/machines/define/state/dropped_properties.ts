/**
 * Refuses an input of which its schema would drop a property.
 *
 * Each property must reach the output. A transform may rename or consume one,
 * though, so for a schema with a transform, it is enough to read it.
 *
 * @module
 */
import { deepCopy } from "../../../codec/deep_copy.ts";
import { describeIssues } from "../../../contracts/state_machine.ts";
import { isObject } from "../../../util/is_object.ts";
import { getOrAdd } from "../../../util/maps.ts";
import { isInstance, isPlainObject } from "../../../util/realm.ts";
import { listParts } from "./fingerprint.ts";

/** The libraries whose schemas show their transforms in their structure. */
const TRANSPARENT: readonly unknown[] = ["arktype", "valibot", "zod"];
/** The parts of their schemas that can replace a value. */
const TRANSFORM = /^(?:catchValue|fallback|morphs|transform|tx)$/;
/** The parts that check the keys of a record or a map. */
const KEY = /^key(?:Type)?$/;
/** A lazy schema can be endless. */
const MAX_PARTS = 50_000;
const REASON =
  "the schema would drop this property. Leave it out, declare it, or keep unknown properties with z.looseObject";

type Parser = (input: unknown) => unknown;
type Path = (string | number)[];

export class DroppedPropertyError extends TypeError {
  readonly issues: readonly [{ message: string; path: Path }];

  constructor(path: Path) {
    super(describeIssues([{ message: REASON, path }]));
    this.issues = [{ message: REASON, path }];
  }
}

/** Returns a parser that also throws {@linkcode DroppedPropertyError}. */
export function refuseDropped(schema: unknown, parse: Parser): Parser {
  let transforms: boolean | undefined;
  return (input) => {
    if (!isObject(input)) return parse(input);
    // Deferred, because a lazy schema may refer to one that is declared later.
    transforms ??= mayTransform(schema);
    // A transform may change its input in place.
    const sent = transforms ? deepCopy(input, (bytes) => bytes) : input;
    const output = parse(input);
    let path = findPath(sent, output, isMissing);
    if (path && transforms) path = findUnread(sent, parse);
    if (path) throw new DroppedPropertyError(path);
    return output;
  };
}

/** Returns false if the schema only validates, adds defaults and drops. */
function mayTransform(schema: unknown): boolean {
  const standard = isObject(schema) && schema["~standard"];
  const isKnown = isObject(standard) && TRANSPARENT.includes(standard.vendor);
  return !isKnown || hasTransform(schema as object, "value");
}

/** A string has no properties to lose, so its transforms count only in a key. */
function hasTransform(schema: object, role: "key" | "value"): boolean {
  const isKey = role === "key";
  const nodes = new Set([schema]);
  for (const node of nodes) {
    for (const [name, part] of listParts(node)) {
      if (TRANSFORM.test(name) || part === "transformation") return true;
      if (!isObject(part)) continue;
      if (!isKey && KEY.test(name) && hasTransform(part, "key")) return true;
      if (isKey || !takesString(part)) nodes.add(part);
    }
    if (nodes.size > MAX_PARTS) return true;
  }
  return false;
}

function takesString(node: object): boolean {
  const { in: first, type } = Reflect.get(node, "_zod")?.def ?? node;
  return type === "pipe" && first ? takesString(first) : type === "string";
}

function isMissing(_: object, name: string | number, output: unknown): boolean {
  return !isObject(output) || !Object.hasOwn(output, name);
}

/** Returns the path of the first property of `input` that `isDropped` accepts. */
function findPath(
  input: unknown,
  output: unknown,
  isDropped: typeof isMissing,
): Path | undefined {
  const items = toItems(input);
  const kept = toItems(output);
  if (!isContainer(items)) return;
  const names = Array.isArray(items) ? items.keys() : Object.keys(items);
  for (const name of names) {
    const value = items[name];
    if (value === undefined) continue;
    // The items of a set or map have no names, and may become equal.
    if (items === input && isDropped(items, name, kept)) return [name];
    if (typeof value !== "object") continue;
    const inner = isObject(kept) && kept[name];
    const path = value !== inner && findPath(value, inner, isDropped);
    if (path) return [name, ...path];
  }
}

function isContainer(value: unknown): value is Record<string, unknown> {
  return Array.isArray(value) || isPlainObject(value);
}

function toItems(value: unknown): unknown {
  if (isContainer(value)) return value;
  return isInstance(value, Map) || isInstance(value, Set) ? [...value] : value;
}

/**
 * Parses a copy of the input that records each access. An object that the schema
 * never looks into counts as one value, as for `z.unknown()`.
 */
function findUnread(input: unknown, parse: Parser): Path | undefined {
  const reads = new Map<unknown, Set<unknown>>();
  const sources = new Map<object, object>();
  const readsOf = (copy: object) =>
    getOrAdd(reads, sources.get(copy), () => new Set());
  const traps: ProxyHandler<Record<PropertyKey, unknown>> = {
    get: (copy, name) => (readsOf(copy).add(name), copy[name]),
    set: (copy, name, value) => Reflect.set(copy, name, value),
    has: (copy, name) => (readsOf(copy), name in copy),
    // Listing the names reads nothing, but a clone of the descriptors may do so.
    getOwnPropertyDescriptor(copy, name) {
      const own = Object.getOwnPropertyDescriptor(copy, name);
      if (!own?.configurable) return own;
      const get = () => (readsOf(copy).add(name), copy[name]);
      const set = (value: unknown) => copy[name] = value;
      return { configurable: true, enumerable: true, get, set };
    },
  };
  const track = (source: unknown): unknown => {
    if (isInstance(source, Map)) return new Map([...source].map(trackItems));
    if (isInstance(source, Set)) return new Set(trackItems([...source]));
    if (!isContainer(source)) return deepCopy(source);
    const copy = Array.isArray(source) ? [] as never : { ...source };
    for (const name of Object.keys(source)) copy[name] = track(source[name]);
    sources.set(copy, source);
    return new Proxy(copy, traps);
  };
  const trackItems = <T extends unknown[]>(items: T) => items.map(track) as T;
  try {
    // Whatever the schema passes on counts as read.
    const passed = new Set([parse(track(input))]);
    for (const value of passed) {
      if (!isObject(value) || ArrayBuffer.isView(value)) continue;
      for (const item of Object.values(toItems(value) as object)) {
        passed.add(item);
      }
    }
  } catch {
    // The schema has accepted the original. `structuredClone` refuses a proxy.
    return undefined;
  }
  const isUnread = (owner: object, name: string | number) =>
    reads.get(owner)?.has(String(name)) === false;
  return findPath(input, undefined, isUnread);
}
