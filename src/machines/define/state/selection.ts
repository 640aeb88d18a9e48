/**
 * What a `KeyRange` selects. Tables and indexes share this, so that a
 * range means the same in every method of both.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  type CallShape,
  checkOptions,
  numberWhere,
} from "../../../codec/options.ts";
import { type RecordTree, TreeCursor } from "../../tree/record_tree.ts";
import { type Index, isMissing, rowKeyOf } from "../store/indexes.ts";
import {
  type AnyRange,
  type Bounds,
  decodeKey,
  narrowBounds,
  type PageOptions,
} from "../store/keys.ts";
import { usageError, withSummary } from "../store/usage_errors.ts";
import type { BoundTypes, BoundUse, StoredKeys } from "./bound_types.ts";
import { createLazyPage, type Page } from "./page.ts";
import { invalidPosition } from "./position.ts";
import type { Rows } from "./transaction.ts";

const ROW_COUNT = numberWhere(
  (count) => count >= 0 && Math.floor(count) === count,
  "a whole number of at least 0",
);

const OPTIONS: CallShape<AnyRange> = {
  prefix: z.unknown(),
  from: z.unknown(),
  to: z.unknown(),
  after: z.unknown(),
  reverse: z.boolean(),
  offset: ROW_COUNT,
  limit: ROW_COUNT,
};

export const PAGE_OPTIONS: CallShape<AnyRange & PageOptions> = {
  ...OPTIONS,
  allowPartial: z.boolean(),
};

const BOUNDS = ["prefix", "from", "to", "after"] as const;

/** Returns true if a part of a bound is `null` or `undefined`. */
export function hasMissingPart({ from, prefix, to }: AnyRange): boolean {
  // Unlike `some`, `findIndex` visits the holes of an array.
  return [prefix, from, to].some((bound) =>
    Array.isArray(bound) && bound.findIndex(isMissing) >= 0
  );
}

/** @throws {TypeError | RangeError} If an option is unknown or invalid. */
export function readRange<Range extends AnyRange>(
  range: Range,
  index?: Index,
  shape: CallShape<AnyRange> = OPTIONS,
): Range {
  const action = describeAction(index);
  try {
    return checkOptions(action, range, shape);
  } catch (error) {
    throw withSummary(error, `${action}: an option is unknown or invalid`);
  }
}

/** The rows of one range, for one call of a method. */
export class Selection {
  readonly #rows: () => Rows;
  readonly #index: Index | undefined;
  readonly #types: BoundTypes;
  /** The bounds whose types have yet to be checked, which may need the rows. */
  readonly #bounds: AnyRange;
  /** The `after` of a table's page. */
  readonly #cursorKey: unknown;
  /**
   * The selected sort keys, in scan order. There are several intervals only if
   * rows with missing index values are skipped.
   */
  readonly #intervals: readonly Bounds[];
  readonly #reverse: boolean;
  readonly #offset: number;
  readonly #limit: number;

  /**
   * @param range A result of {@linkcode readRange}.
   * @param encode Returns the intervals of sort keys, in ascending order.
   * @param resume Returns the sort key that `after` stands for, if there is
   * one. If `resume` is given, `after` is a cursor. Otherwise, `after` is a
   * bound, which `encode` applies.
   * @throws {TypeError | RangeError} If the range is invalid.
   * @throws {HandlerError} If the cursor is invalid.
   */
  constructor(
    rows: () => Rows,
    range: AnyRange,
    types: BoundTypes,
    encode: () => Bounds[],
    resume?: (after: unknown) => string | undefined,
  ) {
    const { index } = types;
    const action = describeAction(index);
    this.#rows = rows;
    this.#index = index;
    this.#reverse = range.reverse ?? false;
    this.#offset = range.offset ?? 0;
    this.#limit = range.limit ?? Infinity;
    const isVoid = hasMissingPart(range);
    let intervals = isVoid ? [] : encode();
    // A cursor does not count as a bound, so a range that is valid for the
    // first page is valid for later pages too.
    const { from, prefix, to } = range;
    const bounds = resume ? { from, prefix, to } : range;
    this.#types = types;
    this.#bounds = isVoid ? {} : bounds;
    this.#cursorKey = resume && !index ? range.after : undefined;
    if (!index && mixesShapes(bounds)) {
      throw usageError(
        `${action}: the prefix is an array, so each bound must be one too`,
      );
    }
    if (lacksPrefix(bounds, index)) {
      throw usageError(
        `${action}: an open range over keys of several parts needs a prefix. Pass the leading parts that all its keys share, such as prefix: [tenant], or prefix: [] for all rows`,
      );
    }
    if (resume && range.after !== undefined) {
      const after = resume(range.after);
      if (after === undefined || !contains(intervals, after)) {
        throw invalidPosition(action);
      }
      const reverse = this.#reverse;
      intervals = intervals.map(({ from, to }) =>
        narrowBounds({ from, to, after, reverse })
      );
    }
    this.#intervals = this.#reverse ? intervals.reverse() : intervals;
  }

  count(): number {
    const rows = this.#rows();
    const tree = this.#lookUp(rows, 0);
    let count = -this.#offset;
    for (const bounds of this.#intervals) {
      count += rows.count(bounds, this.#index?.id, tree);
    }
    return Math.max(0, Math.min(count, this.#limit));
  }

  /** Returns the number of deleted rows. Only for a table. */
  delete(): number {
    const rows = this.#rows();
    const hasRows = this.#intervals.some((bounds) => rows.first(bounds));
    this.#checkTypes(rows.storedKeys(), hasRows ? "deletion" : "bound");
    return this.#narrow(rows, undefined)
      .reduce((sum, bounds) => sum + rows.deleteRange(bounds), 0);
  }

  first<T>(read: SortKeyReader<T>): T | undefined {
    return this.scan(read, Math.min(1, this.#limit)).next().value ?? undefined;
  }

  last<T>(read: SortKeyReader<T>): T | undefined {
    const rows = this.#rows();
    const tree = this.#lookUp(rows, 1);
    for (const bounds of this.#narrow(rows, tree).toReversed()) {
      const cursor = new TreeCursor(bounds, !this.#reverse);
      const entry = rows.advance(cursor, this.#index?.id, tree);
      if (entry !== undefined) return read(this.#keyOf(entry), rows);
    }
    return undefined;
  }

  /** @param toAfter Turns the last entry of a page into the `after` of the next. */
  page<Key, Row, After>(
    options: PageOptions,
    toAfter: (entry: string) => After,
  ): Page<Key, Row, After> {
    const action = describeAction(this.#index);
    if (this.#limit === 0) {
      const message =
        `${action}: the limit of a page is 0, expected at least 1`;
      throw usageError(message, RangeError);
    }
    if (options.allowPartial && options.offset !== undefined) {
      throw usageError(
        `${action}: \`allowPartial\` excludes \`offset\`, which would skip the rows that a short page leaves out. Pass \`next\` as \`after\` instead`,
      );
    }
    const rows = this.#rows();
    const { add, encoded, entries } = rows.openPage(options);
    const last = this.#fillPage(rows, add);
    const page =
      (encoded.length > 0 ? createLazyPage(encoded) : { entries }) as Page<
        Key,
        Row,
        After
      >;
    if (last !== undefined) page.next = toAfter(last);
    return page;
  }

  /** Adds rows until the page is full. Returns its last entry if more rows follow. */
  #fillPage(rows: Rows, add: (key: string) => boolean): string | undefined {
    // No handler runs during this scan, so the index need not be frozen.
    const tree = this.#lookUp(rows, 1);
    const { rest } = this.#split(rows, tree, this.#intervals, this.#offset);
    let count = 0;
    let last: string | undefined;
    for (const bounds of rest) {
      const cursor = new TreeCursor(bounds, this.#reverse);
      for (let entry; (entry = rows.advance(cursor, this.#index?.id, tree));) {
        if (count++ === this.#limit) return last;
        this.#rows(); // Charges for the row, as in `scan`.
        if (!add(this.#keyOf(entry))) return last;
        last = entry;
      }
    }
    return undefined;
  }

  *scan<T>(
    read: SortKeyReader<T>,
    limit: number = this.#limit,
  ): Generator<T, void> {
    const index = this.#index;
    let rows = this.#rows();
    const tree = this.#lookUp(rows, limit);
    const { rest } = this.#split(rows, tree, this.#intervals, this.#offset);
    let count = 0;
    for (const bounds of rest) {
      const cursor = new TreeCursor(bounds, this.#reverse);
      while (count < limit) {
        // The handler may have returned since the previous row.
        if (count > 0) rows = this.#rows();
        const entry = rows.advance(cursor, index?.id, tree);
        if (entry === undefined) break;
        const key = this.#keyOf(entry);
        if (index && count > 0 && rows.hasLeft(index, key, this.#intervals)) {
          continue;
        }
        count++;
        yield read(key, rows);
      }
    }
  }

  /**
   * Returns the entries of the index, or `undefined` for a table. A table can
   * be scanned directly, because editing a row does not change its position.
   */
  #lookUp(rows: Rows, limit: number): RecordTree | undefined {
    const entries = this.#index && rows.lookUp(this.#index, limit);
    this.#checkTypes(rows.storedKeys(entries), "bound");
    return entries;
  }

  #checkTypes(keys: StoredKeys, use: BoundUse): void {
    for (const name of BOUNDS) {
      const bound = this.#bounds[name];
      if (bound === undefined) continue;
      const mismatch = this.#types.findMismatch(bound, keys, use);
      if (mismatch === undefined) continue;
      throw usageError(
        `${
          describeAction(this.#index)
        }: \`${name}\` has the wrong type: ${mismatch}. Convert it, or allow both types in the table's schema`,
      );
    }
    const cursor = this.#cursorKey;
    if (
      cursor !== undefined && this.#types.findMismatch(cursor, keys, "cursor")
    ) {
      throw invalidPosition(describeAction(this.#index));
    }
  }

  #keyOf(entry: string): string {
    return this.#index ? rowKeyOf(this.#index, entry) : entry;
  }

  /** Applies the offset and the limit. */
  #narrow(rows: Rows, tree: RecordTree | undefined): readonly Bounds[] {
    const { rest } = this.#split(rows, tree, this.#intervals, this.#offset);
    return this.#split(rows, tree, rest, this.#limit).head;
  }

  /** Separates the first `count` rows from the others. */
  #split(
    rows: Rows,
    tree: RecordTree | undefined,
    intervals: readonly Bounds[],
    count: number,
  ): { head: readonly Bounds[]; rest: readonly Bounds[] } {
    if (count === Infinity) return { head: intervals, rest: [] };
    const heads: Bounds[] = [];
    const rests: Bounds[] = [];
    const space = this.#index?.id;
    for (const bounds of intervals) {
      if (count === 0) {
        rests.push(bounds);
        continue;
      }
      const part = rows.split(bounds, count, this.#reverse, space, tree);
      count -= part.count;
      heads.push(part.head);
      if (part.rest) rests.push(part.rest);
    }
    return { head: heads, rest: rests };
  }
}

/** Turns the sort key of a row into a result, such as the row or its key. */
type SortKeyReader<T> = (key: string, rows: Rows) => T;

export function readRow<Row>(key: string, rows: Rows): Row {
  return rows.get(key) as Row;
}

export function readEntry<Key, Row>(key: string, rows: Rows): [Key, Row] {
  return [decodeKey(key) as Key, rows.get(key) as Row];
}

function describeAction(index: Index | undefined): string {
  return index ? `Cannot use the index ${index.id}` : "Cannot select rows";
}

/**
 * A cursor must lie within the range. Otherwise, it would silently return the
 * first page again, or an empty page.
 */
function contains(intervals: readonly Bounds[], sortKey: string): boolean {
  return intervals.some(({ from, to }) => sortKey >= from && sortKey < to);
}

/**
 * Returns true for an open range over keys of several parts that has no prefix.
 * For example, `{ to: [tenant, date] }` would include all earlier tenants.
 * `after` does not close a range, because it may come from a caller.
 */
function lacksPrefix(range: AnyRange, index: Index | undefined): boolean {
  const { after, from, prefix, to } = range;
  if (prefix !== undefined || from !== undefined && to !== undefined) {
    return false;
  }
  return [from, to, after].some((bound) =>
    index ? bound !== undefined && index.on.length > 1 : Array.isArray(bound)
  );
}

/**
 * Returns true if the prefix is a tuple but a bound is not, such as a key that
 * is still JSON text. All tuples sort after such a bound, so it would not work.
 */
function mixesShapes({ after, from, prefix, to }: AnyRange): boolean {
  return Array.isArray(prefix) && prefix.length > 0 &&
    [from, to, after].some((bound) =>
      bound !== undefined && !Array.isArray(bound)
    );
}
