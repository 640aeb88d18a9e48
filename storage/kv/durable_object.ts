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
import { closedError, fencedError, lockedError } from "./errors.ts";
import { failed } from "../common/errors.ts";
import { isSameBytes } from "../../src/util/bytes.ts";
import type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowOperation,
  RowRange,
} from "./ordered_kv.ts";
import { toOwnBytes } from "./own_bytes.ts";
import { pageRows } from "./paging.ts";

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
    this.#query(
      `CREATE TABLE IF NOT EXISTS ${table} (k BLOB PRIMARY KEY, v BLOB NOT NULL) WITHOUT ROWID`,
    );
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#requireOpen();
    return this.#read(key);
  }

  list(range: RowRange): AsyncIterable<KvRow> {
    const order = range.reverse === true ? "DESC" : "ASC";
    const query =
      `SELECT k, v FROM ${this.name} WHERE k >= ? AND k < ? ORDER BY k ${order} LIMIT ?`;
    return pageRows(range, ({ start, end, limit }) => {
      this.#requireOpen();
      return this.#query(query, start, end, limit).map((row): KvRow => [
        toOwnBytes(this.name, readField(row, "k")),
        toOwnBytes(this.name, readField(row, "v")),
      ]);
    });
  }

  async commit(
    operations: readonly RowOperation[],
    guard?: KvGuard,
  ): Promise<void> {
    this.#requireOpen();
    try {
      this.#storage.transactionSync(() => this.#apply(operations, guard));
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

  #apply(operations: readonly RowOperation[], guard?: KvGuard): void {
    if (guard !== undefined) {
      const found = this.#read(guard.key);
      if (!isSameBytes(found, guard.value)) throw fencedError(this.name);
    }
    for (const operation of operations) {
      if (operation.type === "delete") {
        this.#query(`DELETE FROM ${this.name} WHERE k = ?`, operation.key);
      } else {
        this.#query(
          `INSERT INTO ${this.name} (k, v) VALUES (?, ?) ON CONFLICT (k) DO UPDATE SET v = excluded.v`,
          operation.key,
          operation.value,
        );
      }
    }
  }

  #read(key: Uint8Array): Uint8Array | undefined {
    const [row] = this.#query(`SELECT v FROM ${this.name} WHERE k = ?`, key);
    return row === undefined
      ? undefined
      : toOwnBytes(this.name, readField(row, "v"));
  }

  #query(sql: string, ...bindings: (Uint8Array | number)[]): unknown[] {
    return this.#storage.sql.exec(sql, ...bindings).toArray();
  }

  #requireOpen(): void {
    if (this.#isClosed) throw closedError(this.name);
  }
}

function readField(row: unknown, name: string): unknown {
  return typeof row === "object" && row !== null
    ? Reflect.get(row, name)
    : undefined;
}
