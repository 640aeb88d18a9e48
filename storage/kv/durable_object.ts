/**
 * A storage engine backed by a Durable Object's SQL storage.
 *
 * Each commit is one `transactionSync` and resolves after `sync`, when it is
 * durable. After the platform has moved an object, the old copy can run until it
 * accesses its storage, so the host does that before it confirms a read.
 * Within the object, a second `open` rejects with `locked`. The module imports
 * nothing from `node:` and compiles no code at run time, as Workers require.
 *
 * @module
 */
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
  CREATE_TABLE,
  type SqliteStatement,
  type SqliteValue,
  SqlTable,
  TABLE,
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

/** The platform allows 2 MB per row. */
const LIMITS: KvLimits = {
  keyBytes: 1024,
  valueBytes: 1 << 20,
  batchBytes: 16 << 20,
  batchOps: 10_000,
};

/** The storages that have an open engine. */
const inUse = new WeakSet<DurableObjectStorage>();

/**
 * Uses the storage of a Durable Object. The rows are in the table `balsa_rows`,
 * which is created if it does not exist.
 *
 * Usage: `new KvStorage({ open: () => useDurableObjectKv(ctx.storage) })`.
 *
 * @throws {RaftError} `locked` if the object already uses the table.
 */
// deno-lint-ignore require-await -- a rejection, never a throw
export async function useDurableObjectKv(
  storage: DurableObjectStorage,
): Promise<OrderedKv> {
  if (inUse.has(storage)) {
    throw lockedError(TABLE, "this object already has it open");
  }
  const engine = new DurableObjectKv(storage);
  inUse.add(storage);
  return engine;
}

class DurableObjectKv implements OrderedKv {
  readonly name: string = TABLE;
  readonly limits: KvLimits = LIMITS;
  readonly #storage: DurableObjectStorage;
  readonly #table: SqlTable;
  #isClosed = false;

  constructor(storage: DurableObjectStorage) {
    this.#storage = storage;
    const prepare = (sql: string): SqliteStatement => {
      const all = (...values: SqliteValue[]) =>
        storage.sql.exec(sql, ...values).toArray();
      return { all, run: all, get: (...values) => all(...values)[0] };
    };
    // A table with rowids needs a separate index, whose rows Cloudflare also
    // bills.
    prepare(`${CREATE_TABLE} WITHOUT ROWID`).run();
    this.#table = new SqlTable(TABLE, prepare);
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
    inUse.delete(this.#storage);
  }

  #requireOpen(): void {
    if (this.#isClosed) throw closedError(this.name);
  }
}
