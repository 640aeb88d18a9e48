/**
 * Finds the part of a bound that has the wrong type, such as `"4"` for `4`. Keys
 * sort by type first, so such a bound would select all rows or none.
 *
 * Only the type counts: a bound need not be a valid key. Standard Schema does not
 * expose types, so they are read from the definition of a Zod schema, and are
 * otherwise inferred from the keys that share the bound's earlier parts.
 *
 * @module
 */
import { type RecordTree, TreeCursor } from "../../tree/record_tree.ts";
import { encodeValue, type Index, rowKeyOf } from "../store/indexes.ts";
import { decodeKey, narrowBounds } from "../store/keys.ts";
import { accepts, type TableSchemas } from "./row_schema.ts";
import { findTags, type SchemaPlace, type Tag, tagOf } from "./schema_tags.ts";

const NAMES = { n: "a number", s: "a string", t: "an array" } as const;
/** Text that a URL or JSON has made of a number, a date or a tuple. */
const CONVERTED =
  /^(?:-?(?:(?:\d+(?:\.\d+)?|\.\d+)(?:e[+-]?\d+)?|Infinity)$|\d{4}-\d\d-\d\d|\[.*\]$)/;

/**
 * Without a schema, a table may mix types, and may have lost all keys of one. So a
 * `bound` is wrong only if the string on either side looks converted, and a `cursor`
 * also if only one side is a tuple. A `deletion` of rows gets no such benefit.
 */
export type BoundUse = "bound" | "cursor" | "deletion";

/** The keys of a table or the entries of an index, as a call sees them. */
export interface StoredKeys {
  tree(): RecordTree;
  /** Returns a row, without counting as a read. */
  peek(key: string): unknown;
}

/** The types in the bounds of one table or index. */
export class BoundTypes {
  readonly index: Index | undefined;
  readonly #schemas: TableSchemas | undefined;
  /** The tags that the schemas allow at each place, whatever precedes it. */
  readonly #declared: string[] = [];

  constructor(schemas?: TableSchemas, index?: Index) {
    this.#schemas = schemas;
    this.index = index;
  }

  /** Describes the first part of a well-formed bound that has the wrong type. */
  findMismatch(
    bound: unknown,
    keys: StoredKeys,
    use: BoundUse,
  ): string | undefined {
    const parts: unknown[] = Array.isArray(bound) ? bound : [];
    const schemas = this.#schemas;
    // -1 stands for the whole key.
    for (let at = this.index ? 0 : -1; at < parts.length; at++) {
      const value = at < 0 ? bound : parts[at];
      const tag = tagOf(value);
      if (schemas && this.#findOnlyTag(schemas, at) === tag) continue;
      const declared = schemas && this.#findTags(schemas, at, parts);
      if (declared?.includes(tag)) continue;
      const start = at < 0 ? "" : parts.slice(0, at)
        .reduce<string>((start, part) => start + encodeValue("", part), "t");
      const find = (tag: string) =>
        keys.tree().advance(
          new TreeCursor(narrowBounds({ prefix: start + tag })),
        );
      // Even a schema does not rule out rows from an earlier release.
      if (find(tag) !== undefined) continue;
      let expected = declared?.[0];
      if (expected === undefined) {
        const entry = find("n") ?? find("s") ?? find("t");
        if (entry === undefined) break;
        const rest = entry.slice(start.length);
        const allows = (value: unknown) =>
          schemas === undefined ||
          this.#allows(schemas, keys, entry, at, value);
        // A schema that allows an object does not check this part.
        const isWrong = allows({})
          ? isSuspect(value, rest, use)
          : !allows(value) && !allows({ n: 1, s: "a", t: value }[tag]);
        if (!isWrong) continue;
        expected = rest[0];
      }
      const subject = at < 0 ? "it" : `its part ${at}`;
      return `${subject} is ${NAMES[tag]}, expected ${NAMES[expected as Tag]}`;
    }
    return undefined;
  }

  #findOnlyTag(schemas: TableSchemas, at: number): string {
    return this.#declared[at + 1] ??= this.#findTags(schemas, at, []) ?? "";
  }

  /** @param parts Those before `at` select among the members of a union. */
  #findTags(
    { key, row }: TableSchemas,
    at: number,
    parts: readonly unknown[],
  ): string | undefined {
    const place = this.#placeOf(at);
    const known = parts.slice(0, Math.max(0, at))
      .map((part, at): [SchemaPlace, unknown] => [this.#placeOf(at), part]);
    return findTags(typeof place === "string" ? row : key, place, known);
  }

  /** Returns true if the row of an entry would be valid with this value. */
  #allows(
    schemas: TableSchemas,
    keys: StoredKeys,
    entry: string,
    at: number,
    value: unknown,
  ): boolean {
    const place = this.#placeOf(at);
    const key = this.index ? rowKeyOf(this.index, entry) : entry;
    if (place === undefined) return accepts(schemas.key, value);
    return typeof place === "string"
      ? accepts(schemas.row, { ...keys.peek(key) as object, [place]: value })
      : accepts(schemas.key, (decodeKey(key) as unknown[]).with(place, value));
  }

  #placeOf(at: number): SchemaPlace {
    return at < 0 ? undefined : this.index?.on[at] ?? at;
  }
}

/** @param stored A sort key, from the part that has another type than `value`. */
function isSuspect(value: unknown, stored: string, use: BoundUse): boolean {
  const sides = [value, decodeKey(stored)];
  return use === "deletion" || use === "cursor" && sides.some(Array.isArray) ||
    sides.some((side) => typeof side === "string" && CONVERTED.test(side));
}
