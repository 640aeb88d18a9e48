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
/** The transformations of Valibot that only change the static type. */
const TYPE_ONLY: readonly unknown[] = ["brand", "flavor", "guard", "readonly"];
/** The checks of Zod that rewrite a string without a function to show for it. */
const REWRITE = new Set<unknown>(["toLowerCase", "toUpperCase", "trim", "url"]);
/** A lazy schema can be endless. */
const MAX_PARTS = 50_000;
const REASON =
  "the schema would drop this property. Leave it out, declare it, or keep unknown properties with z.looseObject";

type Parser = (input: unknown) => unknown;
type Path = (string | number)[];
type Rule = (
  isKept: boolean,
  owner: object,
  name: string,
  output: unknown,
) => boolean;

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
    if (path && transforms) path = findUnread(sent, output, parse);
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
    const parts = Object.fromEntries(listParts(node));
    if (isTransform(parts)) return true;
    if (isKey && REWRITE.has(parts.format ?? parts.kind)) return true;
    // The `type` of a shape is a user's schema, and so is its `key`.
    const isNode = typeof (parts.typeName ?? parts.type) === "string";
    const key = isNode && !isKey && (parts.keyType ?? parts.key);
    if (isObject(key) && hasTransform(key, "key")) return true;
    for (const part of Object.values(parts)) {
      if (isObject(part) && (isKey || !takesString(part))) nodes.add(part);
    }
    if (nodes.size > MAX_PARTS) return true;
  }
  return false;
}

/** A name alone proves nothing, because shapes and defaults have the user's. */
function isTransform(parts: Record<string, unknown>): boolean {
  const { kind, type, transform, tx, catchValue, morphs } = parts;
  if ("~run" in parts) {
    return "fallback" in parts ||
      kind === "transformation" && !TYPE_ONLY.includes(type);
  }
  // Beside `_def`, `transform` is a method that every schema of Zod 3 has.
  return Array.isArray(morphs) ||
    typeof (transform ?? tx ?? catchValue) === "function" && !("_def" in parts);
}

function takesString(node: object): boolean {
  const { in: first, type } = Reflect.get(node, "_zod")?.def ?? node;
  return type === "pipe" && first ? takesString(first) : type === "string";
}

const isMissing: Rule = (isKept) => !isKept;

/** Returns the path of the first property of `input` that the rule drops. */
function findPath(
  input: unknown,
  output: unknown,
  drops: Rule,
): Path | undefined {
  const items = toItems(input);
  if (!isContainer(items)) return;
  const kept = isObject(output) ? toItems(output) as typeof items : {};
  const names = Array.isArray(items) ? items.keys() : Object.keys(items);
  const taken = new Set<string | number>();
  for (const name of names) {
    const value = items[name];
    if (value === undefined) continue;
    // A record with numeric keys keeps "02" as "2", unless another key took that.
    let key = Object.hasOwn(kept, name) ? name : String(Number(name));
    if (Object.hasOwn(items, key) || taken.has(key)) key = name;
    else taken.add(key);
    const isKept = Object.hasOwn(kept, key);
    // The items of a set or map have no names, and may become equal.
    if (items === input && drops(isKept, items, `${name}`, output)) {
      return [name];
    }
    if (typeof value !== "object") continue;
    const path = value !== kept[key] && findPath(value, kept[key], drops);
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
 * never looks into counts as one value, as for `z.unknown()`, unless it became
 * empty: `z.object({})` does not look either.
 */
function findUnread(
  input: unknown,
  output: unknown,
  parse: Parser,
): Path | undefined {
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
    // `structuredClone` refuses a proxy. Without the reads, only the output counts.
    return findPath(input, output, isMissing);
  }
  const isUnread: Rule = (_, owner, name, kept) =>
    reads.has(owner)
      ? !reads.get(owner)?.has(name)
      : isPlainObject(kept) && Object.keys(kept).length === 0;
  return findPath(input, output, isUnread);
}
