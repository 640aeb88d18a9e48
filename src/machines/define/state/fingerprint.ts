/**
 * Hashes a definition, to tell whether two releases accept the same stored
 * data.
 *
 * @module
 */
import { HashPair } from "../../../codec/hash.ts";
import { isObject } from "../../../util/is_object.ts";
import { isInstance } from "../../../util/realm.ts";

/**
 * These limits end the traversal of a schema that generates new schemas
 * forever.
 */
const MAX_DEPTH = 100;
const MAX_OBJECTS = 50_000;

/** Parts of a Zod definition that vary without changing what is accepted. */
const IRRELEVANT = /^(?:_.*|defaultValue|error|when)$/;
/**
 * Inherited properties that are hashed too: the `parse` method of a class, and
 * the inner schemas of Zod 3.
 */
const INHERITED = ["parse", "schema", "shape"];
/** A time in ISO format, or in seconds or milliseconds since 1970. */
const TIMESTAMP = /\d{4}-\d\d-\d\dT[\d:.]+Z|\d{10}[\d.]*/g;

/** The form of {@linkcode idOfRelease}. */
export const RELEASE_ID = /^[0-9a-f]{8}$/;

/**
 * Returns the part of a fingerprint by which an operator names a release. It
 * ignores timestamps, because a schema such as `z.date().min(new Date())` differs
 * in every process.
 */
export function idOfRelease(fingerprint: string): string {
  return fingerprint.slice(0, 8);
}

/**
 * Hashes names and schemas by their structure, and functions by their source.
 * JSON Schema would omit refinements, and not every library generates it. A
 * needless difference, such as from another bundler, only causes an extra
 * release check.
 */
export function fingerprint(parts: unknown): string {
  const exact = new HashPair(1, 2);
  const timeless = new HashPair(1, 2);
  const add = (text: string) => {
    exact.text(text);
    timeless.text(text.replace(TIMESTAMP, ""));
  };
  const seen = new Map<unknown, number>();
  const visit = (value: unknown, depth: number): void => {
    if (isInstance(value, Date)) return add(`Date ${value.getTime()}`);
    if (!isObject(value) || isInstance(value, RegExp)) {
      return add(`${typeof value} ${String(value)}`);
    }
    if (seen.has(value)) return add(`seen ${seen.get(value)}`);
    if (depth > MAX_DEPTH || seen.size > MAX_OBJECTS) return;
    seen.set(value, seen.size);
    for (const [name, part] of listParts(value)) {
      add(name);
      visit(part, depth + 1);
    }
    add("end");
  };
  visit(parts, 0);
  return [timeless.low, exact.low, exact.high]
    .map((word) => (word >>> 0).toString(16).padStart(8, "0")).join("");
}

/** Returns the structure of a schema, or the properties of another object. */
export function listParts(value: object): [name: string, part: unknown][] {
  if (isInstance(value, Map) || isInstance(value, Set)) {
    return Object.entries([...value]);
  }
  // Zod documents `_zod.def` as the way for tools to traverse its schemas.
  const definition = Reflect.get(value, "_zod")?.def;
  const node = definition ?? value;
  const names = Object.keys(node).sort()
    .filter((name) => definition === undefined || !IRRELEVANT.test(name));
  const parts = [...names, ...INHERITED.filter((name) => name in node)]
    .map((name): [string, unknown] => [name, node[name]]);
  if (node.type === "lazy") parts.push(["", resolveLazy(node)]);
  // ArkType's schemas are functions that describe themselves.
  if (typeof node.toJSON === "function") return [["", node.toJSON()]];
  if (typeof node === "function") parts.push(["", String(node)]);
  return parts;
}

function resolveLazy(schema: { getter(): unknown }): unknown {
  try {
    return schema.getter();
  } catch {
    // In Valibot, the getter may depend on the input.
    return undefined;
  }
}
