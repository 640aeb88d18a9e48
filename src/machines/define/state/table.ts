/**
 * The ordered collection in the state of a defined machine.
 *
 * @module
 */
import * as z from "zod/mini";
import { parseOptions, wholeNumber } from "../../../codec/options.ts";
import { SCHEMA } from "../../../codec/user_schema.ts";
import type { Schema } from "../../../contracts/state_machine.ts";
import { bindToCopy } from "../../../util/copies.ts";
import { isObject } from "../../../util/is_object.ts";
import type { WithAnyBytes } from "../../../contracts/byte_types.ts";
import type { Index } from "../store/indexes.ts";
import {
  ALL,
  type AnyRange,
  type CursorRange,
  decodeKey,
  encodeKey,
  encodeStoredKey,
  isUnbounded,
  type KeyRange,
  type PageOptions,
  type TableKey,
  toBounds,
} from "../store/keys.ts";
import { usageError } from "../store/usage_errors.ts";
import { BoundTypes } from "./bound_types.ts";
import type { CursorKey } from "./cursor_key.ts";
import type { Page } from "./page.ts";
import type { TableSchemas } from "./row_schema.ts";
import {
  hasMissingPart,
  PAGE_OPTIONS,
  readEntry,
  readRange,
  readRow,
  Selection,
} from "./selection.ts";
import {
  type IndexDefinition,
  type IndexValues,
  TableIndex,
} from "./table_index.ts";
import type { Rows } from "./transaction.ts";

/** Returns the running handler's rows, or throws if access is not allowed. */
type RowAccess = (access: "read" | "write") => Rows;

/**
 * Tables that are bound to a machine. Any other `Table` is a mere declaration.
 */
const bindings = new WeakMap<
  object,
  {
    access: RowAccess;
    types: BoundTypes;
    indexes: readonly BoundTypes[];
    readCursorKey: (rows: Rows) => CursorKey;
  }
>();

/**
 * The schemas are kept outside the class, so that they are not part of its
 * public type.
 */
const declaredSchemas = new WeakMap<object, TableSchemas>();

const INDEX = z.strictObject({
  on: z.array(z.union([z.string(), wholeNumber(0)])).check(z.minLength(1)),
  unique: z.optional(z.boolean()),
});
const SCHEMAS = z.strictObject({
  key: SCHEMA,
  row: SCHEMA,
  indexes: z.optional(z.record(z.string(), INDEX, { error: "an object" })),
});

/** Returns `undefined` for a table that was declared without schemas. */
export function schemasOf(table: object): TableSchemas | undefined {
  return declaredSchemas.get(table);
}

/** Returns a table whose methods use `access`. */
export function boundTable(
  access: RowAccess,
  indexes: readonly Index[],
  schemas: TableSchemas | undefined,
  readCursorKey: (rows: Rows) => CursorKey,
): Table {
  const table = new Table();
  bindings.set(table, {
    access,
    types: new BoundTypes(schemas),
    indexes: indexes.map((index) => new BoundTypes(schemas, index)),
    readCursorKey,
  });
  return table;
}

/** A {@linkcode Table} as a query sees it. */
export type ReadonlyTable<Key extends TableKey, Row, Indexes = unknown> = Omit<
  Table<Key, Readonly<Row>, Indexes>,
  "clear" | "delete" | "deleteRange" | "set"
>;

/**
 * An ordered map in the state of {@linkcode defineMachine}, for data that
 * grows.
 *
 * Rows are replicated individually, so a command pays only for those that it
 * touches, at O(log n) each. A handler sees its own writes. It can also modify
 * a row in place, and the change is saved when it returns.
 *
 * Access a table through the `state` argument, and only until your function
 * returns. Otherwise its methods throw a `TypeError`, as they do for an invalid
 * key, for a bound of the wrong type and for a write in a query.
 *
 * See `docs/guides/machines.md`.
 *
 * @typeParam Key A number, a string or a tuple of these. Tuples sort element by
 * element.
 * @typeParam Row Plain data: primitives other than symbols, dates,
 * `Uint8Array`s, and arrays, maps, sets or plain objects of these.
 * @typeParam Indexes The secondary indexes by name.
 *
 * @example The newest messages of a room
 * ```ts
 * import { defineMachine, Table } from "@balsa/raft";
 * import * as z from "zod";
 *
 * const newChat = defineMachine({
 *   state: {
 *     messages: new Table({
 *       key: z.tuple([z.string(), z.int()]),
 *       row: z.string(),
 *     }),
 *   },
 *   commands: {
 *     post: {
 *       input: z.object({ room: z.string(), text: z.string() }),
 *       run(state, { room, text }, ctx) {
 *         state.messages.set([room, ctx.id], text);
 *       },
 *     },
 *   },
 *   queries: {
 *     newest: (state, room: string) =>
 *       state.messages.page({ prefix: [room], reverse: true, limit: 20 }),
 *   },
 * });
 * ```
 */
export class Table<
  Key extends TableKey = TableKey,
  Row = unknown,
  const Indexes = unknown,
> {
  static {
    bindToCopy(this);
  }

  /**
   * Declares a table in `state`. It is empty in a new group.
   *
   * `key` and `row` are Standard Schemas, which give the table its types. A
   * command that writes an invalid key or row fails and changes nothing. Rows
   * are stored as written: unknown properties are kept, and a value that a
   * default or transform would change is invalid.
   *
   * `indexes` declares other orders of the rows, for {@linkcode Table.index}.
   * Each member derives them from the rows when it starts, so a release can add,
   * change or remove one without a migration. Indexes count toward the quota.
   *
   * Without schemas, as in `new Table<string, number>()`, nothing is validated.
   */
  constructor(
    schemas?: {
      readonly key: Schema<Key>;
      readonly row: Schema<Row>;
      readonly indexes?:
        & Indexes
        & Readonly<Record<string, NoInfer<IndexDefinition<Key, Row>>>>;
    },
  ) {
    if (schemas === undefined) return;
    const isIterable = isObject(schemas) && Symbol.iterator in schemas;
    if (isIterable || typeof schemas === "string") {
      throw new TypeError(
        "Cannot create a table with rows: add them in a command",
      );
    }
    declaredSchemas.set(
      this,
      parseOptions("Cannot create a table", SCHEMAS, schemas),
    );
  }

  /** Number of rows. */
  get size(): number {
    return this.#rows("read").count(ALL);
  }

  /**
   * Returns the rows in the order of one of the table's `indexes`.
   *
   * @throws {TypeError} If the table has no index with this name.
   *
   * @example An address that is unique within a tenant
   * ```ts
   * import { defineMachine, Table } from "@balsa/raft";
   * import * as z from "zod";
   *
   * const newDirectory = defineMachine({
   *   state: {
   *     users: new Table({
   *       key: z.tuple([z.string(), z.int()]),
   *       row: z.object({ email: z.string() }),
   *       indexes: { byEmail: { on: [0, "email"], unique: true } },
   *     }),
   *   },
   *   commands: {},
   *   queries: {
   *     find: (state, [tenant, email]: [string, string]) =>
   *       state.users.index("byEmail").get(tenant, email),
   *   },
   * });
   * ```
   */
  index<Name extends keyof Indexes>(
    name: Name,
  ): TableIndex<Key, Row, IndexValues<Key, Row, Indexes[Name]>> {
    const rows = () => this.#rows("read");
    rows(); // Throws outside a handler.
    const { indexes, readCursorKey } = bindings.get(this) ?? {};
    const types = indexes?.find(({ index }) => index?.name === name);
    if (types !== undefined) return new TableIndex(rows, types, readCursorKey);
    throw usageError(
      `Cannot use the index ${
        String(name)
      }: the table has no index with this name`,
    );
  }

  /** Returns a row, or `undefined` if there is none. */
  get(key: Readonly<Key>): Row | undefined {
    return this.#rows("read").get(encodeKey(key)) as Row | undefined;
  }

  /** Returns true if there is a row with the key. */
  has(key: Readonly<Key>): boolean {
    return this.#rows("read").has(encodeKey(key));
  }

  /**
   * Adds or replaces a row. Like a `Map`, the table holds the object itself,
   * but only until the handler returns. Then it stores a copy.
   *
   * @throws {TypeError} If the key would not be read back exactly, such as `-0`.
   */
  set(key: Readonly<Key>, row: WithAnyBytes<Row>): void {
    this.#rows("write").set(encodeStoredKey(key), row);
  }

  /** Deletes a row. Returns true if it existed. */
  delete(key: Readonly<Key>): boolean {
    return this.#rows("write").delete(encodeKey(key));
  }

  /**
   * Deletes the rows of a range, and returns their number. This is one small
   * write, however many rows there are.
   *
   * With `indexes`, that holds only for a `prefix` whose parts every index starts
   * with, as in `on: [0, …]`. Otherwise, the rows are deleted one by one, and each
   * counts toward the limit of the call.
   *
   * @throws {TypeError} If an option or a part of a bound is `undefined`, or the
   * range has no bound, which usually comes from a missing input. An empty or
   * infinite bound, such as `{ prefix: "" }`, counts as none. Use `clear` to delete
   * all rows.
   */
  deleteRange(range: KeyRange<Key>): number {
    range = readRange(range);
    const selection = this.#select(range, "write");
    if (isUnbounded(range)) {
      throw usageError(
        "Cannot delete a range: its bounds are missing, empty or infinite. To delete all rows, call clear()",
      );
    }
    if (
      Object.values(range as object).includes(undefined) ||
      hasMissingPart(range)
    ) {
      throw usageError(
        "Cannot delete a range: a value is missing (an option is undefined, or a bound contains undefined or null). Pass the value, or omit the option",
      );
    }
    return selection.delete();
  }

  /** Deletes all rows. */
  clear(): void {
    this.#rows("write").deleteRange(ALL);
  }

  /** Returns the number of rows in a range, without reading them. */
  count(range: KeyRange<Key> = {}): number {
    return this.#select(range).count();
  }

  /** Returns the first result of {@linkcode Table.entries}. */
  first(range: KeyRange<Key> = {}): [key: Key, row: Row] | undefined {
    return this.#select(range).first(readEntry<Key, Row>);
  }

  /** Returns the last result of {@linkcode Table.entries}, in O(log n). */
  last(range: KeyRange<Key> = {}): [key: Key, row: Row] | undefined {
    return this.#select(range).last(readEntry<Key, Row>);
  }

  /**
   * Iterates over the keys and rows of a range. The table may change in the
   * meantime: each step continues after the previous key.
   */
  entries(range: KeyRange<Key> = {}): Generator<[key: Key, row: Row], void> {
    return this.#select(range).scan(readEntry<Key, Row>);
  }

  /**
   * Returns `limit` entries of a range, or all that remain. If more follow, `next`
   * is the last key of the page: pass it as `after`, with the same range and no
   * `offset`, to continue. Compare it with `undefined`, because `0` and `""` are
   * keys too.
   *
   * If the rows exceed a limit of the call, it fails with `tooLarge`. With
   * `allowPartial`, the page ends early instead, so only a missing `next` marks
   * the end.
   *
   * `next` discloses that key, even if your query leaves its row out. The `next`
   * of an index is encrypted.
   *
   * @throws {HandlerError} `invalidPosition` if `after` is not a key within the
   * range, such as one of another tenant or another type. Its row need not exist.
   * @throws {RangeError} If `limit` is 0.
   *
   * @example A query that lists all users, 50 at a time
   * ```ts
   * import { defineMachine, Table } from "@balsa/raft";
   * import * as z from "zod";
   *
   * const newDirectory = defineMachine({
   *   state: { users: new Table({ key: z.int(), row: z.string() }) },
   *   commands: {},
   *   queries: {
   *     list: {
   *       input: z.object({ after: z.int().optional() }),
   *       run: ({ users }, { after }) => users.page({ after, limit: 50 }),
   *     },
   *   },
   * });
   * ```
   */
  page(range: CursorRange<Key> & PageOptions = {}): Page<Key, Row> {
    range = readRange(range, undefined, PAGE_OPTIONS);
    const rows = () => this.#rows("read");
    const encode = () => {
      const { from, prefix, to }: AnyRange = range;
      return [toBounds({ from, prefix, to })];
    };
    return new Selection(rows, range, this.#types, encode, tryEncodeKey)
      .page(range, (key) => decodeKey(key) as Key);
  }

  /** Like {@linkcode Table.entries}, but does not read the rows. */
  keys(range: KeyRange<Key> = {}): Generator<Key, void> {
    return this.#select(range).scan((key) => decodeKey(key) as Key);
  }

  /** Like {@linkcode Table.entries}, but yields only the rows. */
  values(range: KeyRange<Key> = {}): Generator<Row, void> {
    return this.#select(range).scan(readRow<Row>);
  }

  /** Iterates over all keys and rows. */
  [Symbol.iterator](): Generator<[key: Key, row: Row], void> {
    return this.entries();
  }

  #select(range: AnyRange, access: "read" | "write" = "read"): Selection {
    const rows = () => this.#rows(access);
    range = readRange(range);
    return new Selection(rows, range, this.#types, () => [toBounds(range)]);
  }

  get #types(): BoundTypes {
    return bindings.get(this)?.types ?? new BoundTypes();
  }

  #rows(access: "read" | "write"): Rows {
    const rows = bindings.get(this)?.access(access);
    if (rows !== undefined) return rows;
    throw usageError(
      "Cannot use the table: this object only declares it. Use the table from the handler's `state` argument",
    );
  }
}

function tryEncodeKey(key: unknown): string | undefined {
  try {
    return encodeKey(key);
  } catch {
    return undefined;
  }
}
