/**
 * Uses the SQL storage of a Durable Object as the engine of a storage.
 *
 * Each commit is one `transactionSync` and resolves after `sync`, when it is
 * durable. After the platform has moved an object, the old copy can run until it
 * accesses its storage, so the host does that before it confirms a read.
 * Within the object, a second opening rejects with `locked`. The module imports
 * nothing from `node:` and compiles no code at run time, as Workers require.
 *
 * ```ts ignore
 * import { KvStorage, useDurableObjectKv } from "@balsa/raft/storage/kv";
 *
 * export class Member extends DurableObject {
 *   readonly #storage = new KvStorage({
 *     open: () => useDurableObjectKv(this.ctx.storage),
 *   });
 * }
 * ```
 *
 * @module
 */
import * as z from "zod/mini";
import { type OptionShape, parseOptions } from "../../src/codec/options.ts";
import { closedError, lockedError } from "./errors.ts";
import { failed } from "../common/errors.ts";
import type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowOperation,
  RowRange,
} from "./ordered_kv.ts";
import { pageRows } from "./paging.ts";
import {
  createTableSql,
  type SqliteStatement,
  type SqliteValue,
  SqlTable,
} from "./sql_table.ts";

/**
 * The part of `DurableObjectState.storage` that the engine uses.
 *
 * @internal
 */
export interface DurableObjectStorage {
  /** The object's database. */
  readonly sql: {
    /** Executes a statement. */
    exec(
      query: string,
      ...bindings: (Uint8Array | number)[]
    ): { toArray(): unknown[] };
  };
  /** Runs a function as a transaction: all of its statements apply or none. */
  transactionSync<T>(action: () => T): T;
  /** Resolves when everything written is durable. */
  sync(): Promise<void>;
}

/** Options of {@linkcode useDurableObjectKv}. */
export interface DurableObjectKvOptions {
  /**
   * Name of the table for the rows, which is created if it does not exist. Only
   * letters, digits and underscores are allowed.
   *
   * @default "balsa_rows"
   */
  readonly table?: string | undefined;
}

const OPTIONS = z.strictObject(
  {
    table: z._default(
      z.string().check(z.regex(/^[A-Za-z_][A-Za-z0-9_]{0,63}$/, {
        error: "only letters, digits and underscores",
      })),
      "balsa_rows",
    ),
  } satisfies OptionShape<DurableObjectKvOptions>,
);

/** The platform allows 2 MB per row. */
const LIMITS: KvLimits = {
  keyBytes: 1024,
  valueBytes: 1 << 20,
  batchBytes: 16 << 20,
  batchOps: 10_000,
};

/** Tables in use, by storage. */
const inUse = new WeakMap<DurableObjectStorage, Set<string>>();

/**
 * Uses the storage of a Durable Object.
 *
 * @throws {RaftError} `locked` if the object already uses the table.
 * @throws {RangeError} If the name of the table is invalid.
 */
// deno-lint-ignore require-await -- a rejection, never a throw
export async function useDurableObjectKv(
  storage: DurableObjectStorage,
  options: DurableObjectKvOptions = {},
): Promise<OrderedKv> {
  const { table } = parseOptions(
    "Cannot use a Durable Object",
    OPTIONS,
    options,
  );
  const tables = inUse.get(storage) ?? new Set();
  if (tables.has(table)) {
    throw lockedError(table, "this object already has it open");
  }
  const engine = new DurableObjectKv(storage, table, () => {
    tables.delete(table);
  });
  inUse.set(storage, tables.add(table));
  return engine;
}

class DurableObjectKv implements OrderedKv {
  readonly name: string;
  readonly limits: KvLimits = LIMITS;
  readonly #storage: DurableObjectStorage;
  readonly #table: SqlTable;
  readonly #release: () => void;
  #isClosed = false;

  constructor(
    storage: DurableObjectStorage,
    table: string,
    release: () => void,
  ) {
    this.#storage = storage;
    this.name = table;
    this.#release = release;
    const prepare = (sql: string): SqliteStatement => {
      const all = (...values: SqliteValue[]) =>
        storage.sql.exec(sql, ...values).toArray();
      return { all, run: all, get: (...values) => all(...values)[0] };
    };
    prepare(createTableSql(table)).run();
    this.#table = new SqlTable(table, table, prepare);
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#requireOpen();
    return this.#table.get(key);
  }

  list(range: RowRange): AsyncIterable<KvRow> {
    return pageRows(range, (page) => {
      this.#requireOpen();
      return this.#table.page(page);
    });
  }

  async commit(
    operations: readonly RowOperation[],
    guard?: KvGuard,
  ): Promise<void> {
    this.#requireOpen();
    try {
      this.#storage.transactionSync(() => this.#table.apply(operations, guard));
      await this.#storage.sync();
    } catch (error) {
      throw failed(`write to "${this.name}"`, error);
    }
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#release();
  }

  #requireOpen(): void {
    if (this.#isClosed) throw closedError(this.name);
  }
}
