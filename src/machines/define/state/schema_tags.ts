/**
 * Reads from a Zod schema which types a key, a part of it or a property of a row
 * can have. Zod documents `_zod.def` as the way for tools to traverse a schema.
 *
 * @module
 */

/** The type of a value, as the first character of its sort key. */
export type Tag = "n" | "s" | "t";

/** A position in a tuple, the name of a property, or the value itself. */
export type SchemaPlace = number | string | undefined;

interface Definition {
  readonly type?: string;
  readonly options?: readonly unknown[];
  readonly innerType?: unknown;
  readonly out?: unknown;
  readonly items?: readonly unknown[];
  readonly rest?: unknown;
  readonly element?: unknown;
  readonly shape?: Readonly<Record<string, unknown>>;
  readonly catchall?: unknown;
  readonly valueType?: unknown;
  readonly values?: readonly unknown[];
  readonly entries?: object;
}

const UNKNOWN = "?";
const TAGS: Readonly<Record<string, Tag | "">> = {
  number: "n",
  boolean: "n",
  date: "n",
  string: "s",
  ["template_literal"]: "s",
  tuple: "t",
  array: "t",
  null: "",
  undefined: "",
  never: "",
};

/** Booleans and dates sort as numbers. */
export function tagOf(value: unknown): Tag {
  return typeof value === "string" ? "s" : Array.isArray(value) ? "t" : "n";
}

/**
 * Returns the tags that a schema allows at a place, or `undefined` if it does not
 * tell.
 *
 * @param known Values at other places, which may rule out members of a union.
 */
export function findTags(
  schema: unknown,
  place: SchemaPlace,
  known: readonly (readonly [SchemaPlace, unknown])[],
): string | undefined {
  const all = flatten(schema);
  const matching = all.filter((member) =>
    known.every(([place, value]) => mayHave(member, place, value))
  );
  const tags = (matching.length > 0 ? matching : all)
    .flatMap((member) => descend(member, place)).flatMap(listTags);
  const found = [...new Set(tags)].join("");
  return found === "" || found.includes(UNKNOWN) ? undefined : found;
}

/** Returns the members of a union, without wrappers such as `optional`. */
function flatten(schema: unknown): Definition[] {
  const definition = (schema as { _zod?: { def: Definition } })._zod?.def ?? {};
  const inner = definition.innerType ?? definition.out;
  if (inner !== undefined) return flatten(inner);
  return definition.options?.flatMap(flatten) ?? [definition];
}

function descend(parent: Definition, place: SchemaPlace): Definition[] {
  if (place === undefined) return [parent];
  const { catchall, element, items, rest, shape, type = "", valueType } =
    parent;
  const child = typeof place === "string"
    ? shape?.[place] ?? catchall ?? valueType
    : items?.[place] ?? rest ?? element;
  if (child) return flatten(child);
  return shape || type in TAGS || listLiterals(parent) ? [] : [{}];
}

function mayHave(
  parent: Definition,
  place: SchemaPlace,
  value: unknown,
): boolean {
  const children = descend(parent, place);
  return children.length === 0 ||
    children.some((child) => listLiterals(child)?.includes(value) ?? true);
}

function listLiterals({ entries, values }: Definition) {
  return values ?? (entries && Object.values(entries));
}

function listTags(definition: Definition): string[] {
  return listLiterals(definition)
    ?.filter((value) => value !== null && value !== undefined).map(tagOf) ??
    [TAGS[definition.type ?? ""] ?? UNKNOWN];
}
