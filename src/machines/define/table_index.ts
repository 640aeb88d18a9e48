/**
 * A secondary index as a handler sees it.
 *
 * @module
 */
import { checkOptions } from "../../codec/options.ts";
import { HandlerError } from "../../contracts/named_calls.ts";
import { encodeValue, type Index, rowKeyOf } from "./indexes.ts";
import {
  type Bounds,
  decodeKey,
  narrowBounds,
  SCAN_OPTIONS,
  successor,
} from "./keys.ts";
import type { Rows } from "./transaction.ts";

/** @internal */
export type Indexable = string | number | boolean | Date | null | undefined;

/** An entry of the `indexes` of a {@linkcode Table}. */
export interface IndexDefinition<Key, Row> {
  /**
   * What the rows are sorted by: names of properties, and positions in a tuple
   * key, such as `0` for the tenant. Rows with equal values are sorted by key.
   *
   * Booleans and dates sort as numbers. `null` and `undefined` are the same value,
   * which sorts first. A command fails with the `HandlerError` `tooLong` if the
   * values of a row have more than 2,000 characters.
   */
  readonly on: readonly (IndexableProperty<Row> | KeyPosition<Key>)[];
  /**
   * Makes a command fail with the `HandlerError` `duplicate` if it gives two rows
   * the same values. This is checked when the handler returns. A row with `null`
   * or `undefined` among its values has no duplicates.
   *
   * @default {false}
   */
  readonly unique?: boolean | undefined;
}

/** @internal */
export type IndexableProperty<Row> = Row extends object ? {
    [Name in keyof Row]-?: Row[Name] extends Indexable ? Name : never;
  }[keyof Row & string]
  : never;

/** @internal */
export type KeyPosition<Key> = Key extends readonly unknown[] ? {
    [At in keyof Key]: At extends `${infer N extends number}` ? N : number;
  }[number]
  : never;

/** @internal */
export type IndexValues<Key, Row, Index> = Index extends
  { readonly on: infer On extends readonly unknown[] } ? {
    -readonly [At in keyof On]: On[At] extends string ? PropertyOf<Row, On[At]>
      : Key[On[At] & keyof Key];
  }
  : never;

/**
 * A member of a union may lack the property.
 *
 * @internal
 */
export type PropertyOf<Row, Name> = Row extends unknown
  ? Name extends keyof Row ? Row[Name] : undefined
  : never;

/** @internal */
export type FirstValues<Values> = Values extends
  readonly [...infer Start, unknown] ? Readonly<Values> | FirstValues<Start>
  : never;

/**
 * Selects rows of an index by their first values. A row must satisfy all bounds.
 * A lone `from` or `to` stays within all its values but the last, so
 * `{ from: [tenant, date] }` selects no other tenant. A `prefix` overrides that.
 */
export interface IndexScan<Values> {
  /** The first values, which must match exactly. */
  readonly prefix?: FirstValues<Values> | readonly [] | undefined;
  /** The lowest values, inclusive. */
  readonly from?: FirstValues<Values> | undefined;
  /** The highest values, exclusive. */
  readonly to?: FirstValues<Values> | undefined;
  /**
   * Continues after a position from `entries`, in the direction of the scan. Other
   * text fails with the `HandlerError` `invalidPosition`.
   */
  readonly after?: string | undefined;
  /** Starts at the highest values. @default {false} */
  readonly reverse?: boolean | undefined;
  /** Maximum number of rows, 0 or more. @default {all} */
  readonly limit?: number | undefined;
}

/**
 * The rows of a {@linkcode Table} in the order of one of its `indexes`. A lookup
 * takes O(log n), and reflects all changes that the handler has made so far. The
 * rows are the same objects as those of the table.
 */
export class TableIndex<Key, Row, Values extends readonly unknown[]> {
  readonly #rows: () => Rows;
  readonly #index: Index;

  /** @internal */
  constructor(rows: () => unknown, index: unknown) {
    this.#rows = rows as () => Rows;
    this.#index = index as Index;
  }

  /** Returns the first row with these values, or `undefined` if there is none. */
  get(...values: Values): Row | undefined {
    const { id, on } = this.#index;
    if (values.length === on.length) {
      return this.#scan({ prefix: values as never, limit: 1 }).next().value
        ?.[1];
    }
    throw new TypeError(
      `Cannot use the index ${id}: get() has ${values.length} values, expected ${on.length}`,
    );
  }

  /** Returns the first result of {@linkcode TableIndex.entries}. */
  first(
    scan: IndexScan<Values> = {},
  ): [key: Key, row: Row, position: string] | undefined {
    return this.entries({ limit: 1, ...scan }).next().value ?? undefined;
  }

  /** Returns the number of rows in a range, without reading them. */
  count(scan: Omit<IndexScan<Values>, "limit"> = {}): number {
    const [index, rows] = [this.#index, this.#rows()];
    const bounds = toIndexBounds(index, scan);
    return rows.countIn(index.id, rows.lookUp(index, 0), bounds);
  }

  /**
   * Iterates over the keys and rows of a range. The position is URL-safe text:
   * pass that of a page's last row as `after` to get the next page.
   *
   * The order is fixed when the iteration begins, so the loop may change indexed
   * values. Rows that have left the range by their turn are skipped.
   */
  *entries(
    scan: IndexScan<Values> = {},
  ): Generator<[key: Key, row: Row, position: string], void> {
    for (const [key, row, entry] of this.#scan(scan)) {
      yield [decodeKey(key) as Key, row, formatPosition(entry)];
    }
  }

  /** Like {@linkcode TableIndex.entries}, but yields only the rows. */
  *values(scan: IndexScan<Values> = {}): Generator<Row, void> {
    for (const [, row] of this.#scan(scan)) yield row;
  }

  *#scan(
    scan: IndexScan<Values>,
  ): Generator<[sortKey: string, row: Row, entry: string], void> {
    const index = this.#index;
    const range = toIndexBounds(index, scan);
    const { limit = Infinity, reverse = false } = scan;
    const end = reverse ? "last" : "first";
    const entries = this.#rows().lookUp(index, limit);
    let bounds = range;
    for (let count = 0; count < limit;) {
      const rows = this.#rows();
      const entry = rows.seek(index.id, entries, bounds, end);
      if (entry === undefined) return;
      bounds = reverse
        ? { from: bounds.from, to: entry }
        : { from: successor(entry), to: bounds.to };
      const key = rowKeyOf(index, entry);
      if (count > 0 && rows.hasLeft(index, key, range)) continue;
      count++;
      yield [key, rows.get(key) as Row, entry];
    }
  }
}

/** @throws {TypeError | RangeError} If an option is unknown or invalid. */
export function toIndexBounds(
  { id, on }: Pick<Index, "id" | "on">,
  scan: object,
): Bounds {
  const action = `Cannot use the index ${id}`;
  checkOptions(action, scan, SCAN_OPTIONS);
  const { after, from, prefix, reverse, to } = scan as Record<string, unknown>;
  const encode = (values: unknown, end?: number) => {
    if (values === undefined) return undefined;
    if (Array.isArray(values) && values.length <= on.length) {
      const parts = Array.from(values, (it) => encodeValue(id, it));
      return `t${parts.slice(0, end).join("")}`;
    }
    throw new TypeError(
      `${action}: each bound must be an array of at most ${on.length} values`,
    );
  };
  // An open end must not run on into the next tenant.
  const open = from === undefined ? to : to === undefined ? from : undefined;
  return narrowBounds({
    from: encode(from),
    to: encode(to),
    prefix: encode(prefix) ?? encode(open, -1),
    after: after === undefined ? after : parsePosition(action, after),
    reverse: reverse === true,
  });
}

/** Escapes an entry, so that it is safe in a URL or a header. */
function formatPosition(entry: string): string {
  return entry.replace(
    /[^\w.-]/g,
    (it) => `~${it.charCodeAt(0).toString(36)}~`,
  );
}

/** @throws {HandlerError} Not a bug, because a position comes from a caller. */
function parsePosition(action: string, position: unknown): string {
  if (typeof position !== "string" || !/^t[\w.~-]+$/.test(position)) {
    const message = `${action}: after is not a position from entries()`;
    throw new HandlerError("invalidPosition", message);
  }
  const unescape = (_: string, code: string) =>
    String.fromCharCode(Number.parseInt(code, 36));
  return position.replace(/~(\w{1,4})~/g, unescape);
}
