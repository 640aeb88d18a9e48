/**
 * A secondary index as a handler sees it.
 *
 * @module
 */
import {
  checkLength,
  encodeValue,
  type Index,
  MISSING,
} from "../store/indexes.ts";
import {
  afterPrefix,
  type AnyRange,
  type Bounds,
  type CursorRange,
  decodeKey,
  narrowBounds,
  type PageOptions,
} from "../store/keys.ts";
import { usageError } from "../store/usage_errors.ts";
import type { BoundTypes } from "./bound_types.ts";
import type { CursorKey } from "./cursor_key.ts";
import type { Page } from "./page.ts";
import {
  decryptPosition,
  encryptPosition,
  parsePlainPosition,
  type PositionScope,
} from "./position.ts";
import {
  PAGE_OPTIONS,
  readEntry,
  readRange,
  readRow,
  Selection,
} from "./selection.ts";
import type { Rows } from "./transaction.ts";

/** @internal */
export type Indexable = string | number | boolean | Date | null | undefined;

/** An entry of the `indexes` of a {@linkcode Table}. */
export interface IndexDefinition<Key, Row> {
  /**
   * What the rows are sorted by: names of properties, and positions in a tuple
   * key, such as `0` for the tenant. Rows with equal values are sorted by key.
   *
   * Booleans and dates sort as numbers. `null` and `undefined` sort first, but
   * match no lookup or bound. A call fails with the `HandlerError` `tooLong` if
   * the values of a row, a lookup or a bound have more than 2,000 characters.
   */
  readonly on: readonly (IndexableProperty<Row> | KeyPosition<Key>)[];
  /**
   * Makes a command fail with the `HandlerError` `duplicate` if it gives two rows
   * the same values. This is checked when the handler returns. A row with `null`
   * or `undefined` among its values is exempt.
   *
   * @default {false}
   */
  readonly unique?: boolean | undefined;
}

/**
 * Filters with `as`, because `keyof Row` is just `string` if the row has an index
 * signature.
 *
 * @internal
 */
export type IndexableProperty<Row> = Row extends object ?
    & string
    & keyof {
      [Name in keyof Row as Row[Name] extends Indexable ? Name : never]:
        unknown;
    }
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
 * Some members of a union may not have the property.
 *
 * @internal
 */
export type PropertyOf<Row, Name> = Row extends unknown
  ? Name extends keyof Row ? Row[Name] : undefined
  : never;

/** @internal */
export type Present<Values> = { [At in keyof Values]: NonNullable<Values[At]> };

/**
 * The rows of a {@linkcode Table} in the order of one of its `indexes`. A lookup
 * takes O(log n), and reflects all changes that the handler has made so far. The
 * rows are the same objects as those of the table.
 */
export class TableIndex<Key, Row, Values extends readonly unknown[]> {
  readonly #rows: () => Rows;
  readonly #index: Index;
  readonly #types: BoundTypes;
  readonly #readCursorKey: (rows: Rows) => CursorKey;

  /** @internal */
  constructor(rows: () => unknown, types: unknown, readCursorKey: unknown) {
    this.#rows = rows as () => Rows;
    this.#types = types as BoundTypes;
    this.#index = this.#types.index as Index;
    this.#readCursorKey = readCursorKey as (rows: Rows) => CursorKey;
  }

  /**
   * Returns the first row with these values, or `undefined` if there is none. As in
   * SQL, `null` and `undefined` equal nothing.
   */
  get(...values: Values): Row | undefined {
    const { id, on } = this.#index;
    if (values.length === on.length) {
      const [row] = this.#select({ prefix: values }).scan(readRow<Row>, 1);
      return row;
    }
    throw usageError(
      `Cannot use the index ${id}: get() received ${values.length} values, expected ${on.length}`,
    );
  }

  /** Returns the first result of {@linkcode TableIndex.entries}. */
  first(
    range: CursorRange<Present<Values>, string> = {},
  ): [key: Key, row: Row] | undefined {
    return this.#select(range).first(readEntry<Key, Row>);
  }

  /** Returns the last result of {@linkcode TableIndex.entries}, without scanning. */
  last(
    range: CursorRange<Present<Values>, string> = {},
  ): [key: Key, row: Row] | undefined {
    return this.#select(range).last(readEntry<Key, Row>);
  }

  /** Returns the number of rows in a range, without reading them. */
  count(range: CursorRange<Present<Values>, string> = {}): number {
    return this.#select(range).count();
  }

  /**
   * Iterates over the keys and rows of a range.
   *
   * The order is fixed when the iteration begins, so the loop may change
   * indexed values. A row that has left the range before the loop reaches it is
   * skipped.
   */
  entries(
    range: CursorRange<Present<Values>, string> = {},
  ): Generator<[key: Key, row: Row], void> {
    return this.#select(range).scan(readEntry<Key, Row>);
  }

  /**
   * Like {@linkcode Table.page}, but `next` is URL-safe text: pass it as `after`,
   * with the same range and no `offset`, to continue.
   *
   * `next` is encrypted, so it discloses neither the indexed values nor the key.
   *
   * A cursor is valid on every member, even after its row changes or is deleted.
   * It survives any release that keeps the table name, the index name and `on`.
   *
   * @throws {HandlerError} `invalidPosition` if `after` is not a `next` of this
   * group, index, `prefix` and direction, or lies outside `from` and `to`.
   * @throws {RangeError} If `limit` is 0.
   */
  page(
    range: CursorRange<Present<Values>, string> & PageOptions = {},
  ): Page<Key, Row, string> {
    range = readRange(range, this.#index, PAGE_OPTIONS);
    return this.#selectChecked(range).page(range, (entry) => {
      const { prefix, scope, key: [secret] } = this.#prepareCursor(range);
      return encryptPosition(secret, scope, entry.slice(prefix.length));
    });
  }

  /** Like {@linkcode TableIndex.entries}, but yields only the keys, and reads no rows. */
  keys(range: CursorRange<Present<Values>, string> = {}): Generator<Key, void> {
    return this.#select(range).scan((key) => decodeKey(key) as Key);
  }

  /** Like {@linkcode TableIndex.entries}, but yields only the rows. */
  values(
    range: CursorRange<Present<Values>, string> = {},
  ): Generator<Row, void> {
    return this.#select(range).scan(readRow<Row>);
  }

  #select(range: AnyRange): Selection {
    return this.#selectChecked(readRange(range, this.#index));
  }

  #selectChecked(range: AnyRange): Selection {
    const index = this.#index;
    const encode = () => toIntervals(index, range);
    const resume = (after: unknown) => {
      const { prefix, scope, key: [secret, plain] } = this.#prepareCursor(
        range,
      );
      const rest = decryptPosition(secret, scope, after);
      if (rest !== undefined) return prefix + rest;
      if (plain.includes(index.id)) return parsePlainPosition(scope, after);
    };
    return new Selection(this.#rows, range, this.#types, encode, resume);
  }

  /**
   * The scope omits `from` and `to`, because bounds that depend on the current
   * time change from page to page.
   */
  #prepareCursor(
    { prefix: values = [], reverse = false }: AnyRange,
  ): { prefix: string; scope: PositionScope; key: CursorKey } {
    const { id, on } = this.#index;
    const rows = this.#rows();
    const prefix = encodeBound(this.#index, values) as string;
    const scope = [rows.origin, id, on, reverse, prefix];
    return { prefix, scope, key: this.#readCursorKey(rows) };
  }
}

/**
 * Returns the intervals of a range, without the rows that would match only by
 * comparing a missing value with a bound. Missing values sort first, so `from`
 * already excludes them, but each value of `to` needs a gap for them.
 */
function toIntervals(index: Index, range: AnyRange): Bounds[] {
  let { from, to } = toIndexBounds(index, range);
  const intervals: Bounds[] = [];
  let start = "t";
  for (const value of range.to as unknown[] | undefined ?? []) {
    const gap = start + MISSING;
    intervals.push({ from, to: gap < to ? gap : to });
    const end = afterPrefix(gap) as string;
    if (end > from) from = end;
    start += encodeValue(index.id, value);
  }
  return [...intervals, { from, to }].filter(({ from, to }) => from < to);
}

/**
 * Returns the bounds of a range. Unlike `toIntervals`, it includes rows with
 * missing values, so that an operator can browse them.
 *
 * @throws {TypeError} If a bound is invalid.
 * @throws {HandlerError} If it is too long.
 */
export function toIndexBounds(
  index: Index,
  { from, prefix, to }: AnyRange,
): Bounds {
  return narrowBounds({
    from: encodeBound(index, from),
    to: encodeBound(index, to),
    prefix: encodeBound(index, prefix),
  });
}

function encodeBound(index: Index, values: unknown): string | undefined {
  if (values === undefined) return undefined;
  const { id, on } = index;
  if (Array.isArray(values) && values.length <= on.length) {
    let bound = "t";
    for (const value of values) bound += encodeValue(id, value);
    return checkLength(index, bound);
  }
  throw usageError(
    `Cannot use the index ${id}: each bound must be an array of at most ${on.length} values`,
  );
}
