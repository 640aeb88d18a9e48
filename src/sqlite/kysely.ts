/**
 * A Kysely dialect for a database.
 *
 * @module
 */
import { LONG_TIMEOUT_MS } from "./scripts.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import { isQuery } from "./statements.ts";
import type { SqlValue, Transaction, TransactionOptions } from "./types.ts";

interface KyselyQuery {
  readonly sql: string;
  readonly parameters: readonly unknown[];
}

const TRANSACTION = "the transaction";
/** An adapter can reach the migrator's connection only through queries. */
const LOCK = "-- acquire the migration lock";
const UNLOCK = "-- release the migration lock";
const SAVEPOINT = /^(savepoint|release|rollback to) (".*")$/s;

/**
 * Returns a Kysely dialect for a database or a transaction. Its transactions
 * are not retried, and `destroy()` leaves the database open.
 * `setAccessMode("read only")` starts a read-only transaction.
 *
 * `Migrator` is safe on all members at once. Unless the dialect belongs to a
 * transaction, it is not retried, and refuses migrations that need foreign keys
 * off.
 *
 * These are the differences from a driver for a local file:
 *
 * - `insertId` is undefined after an ignored insert, instead of an earlier
 *   row's id.
 * - Blobs are `Uint8Array` rather than `Buffer`.
 * - Migrations run in a transaction. Set `disableTransactions` if yours open
 *   their own.
 * - `stream()` loads all rows at once.
 * - `UPDATE` and `DELETE` accept `LIMIT` only if the runtime's SQLite does.
 *
 * @example
 * ```ts
 * import { createKyselyDialect, type Database } from "@balsa/raft/sqlite";
 * import * as kysely from "kysely";
 *
 * function connect(db: Database) {
 *   return new kysely.Kysely({ dialect: createKyselyDialect(db, kysely) });
 * }
 * ```
 */
export function createKyselyDialect<Dialect extends object>(
  db: Transaction,
  kysely: {
    readonly CompiledQuery: { raw(sql: string): unknown };
    readonly SqliteAdapter: new () => object;
    readonly SqliteDialect: new (config: never) => Dialect;
    readonly SqliteDriver: new (config: never) => object;
    markAsAbortedTransactionErrorOrThrow(error: unknown): void;
  },
): Dialect {
  type Executor = { executeQuery(query: unknown): Promise<unknown> };
  const send = (sql: string) => (executor: Executor) =>
    executor.executeQuery(kysely.CompiledQuery.raw(sql));
  const markAborted = kysely.markAsAbortedTransactionErrorOrThrow;
  class Adapter extends kysely.SqliteAdapter {
    /** Otherwise Kysely sends one query at a time, and writes share no log entry. */
    readonly supportsMultipleConnections = true;
    readonly supportsTransactionalDdl = true;
    readonly acquireMigrationLock = send(LOCK);
    readonly releaseMigrationLock = send(UNLOCK);
  }
  class Driver extends kysely.SqliteDriver {
    readonly init = () => Promise.resolve();
    readonly acquireConnection = () =>
      Promise.resolve(new KyselyConnection(db, markAborted));
    readonly beginTransaction = (to: Executor, how: { accessMode?: string }) =>
      send(how.accessMode === "read only" ? "begin read only" : "begin")(to);
    readonly releaseConnection = (connection: KyselyConnection) =>
      connection.release();
  }
  // Only the driver's `init` would use this.
  const config = {} as never;
  return Object.assign(new kysely.SqliteDialect(config), {
    createAdapter: () => new Adapter(),
    createDriver: () => new Driver(config),
  });
}

/** A transaction or savepoint whose callback is waiting for `decision`. */
interface NestingLevel {
  readonly name: string;
  readonly tx: Transaction;
  readonly decision: PromiseWithResolvers<void>;
  readonly outcome: Promise<void>;
}

class KyselyConnection {
  readonly #db: Transaction;
  readonly #markAborted: (error: unknown) => void;
  /** Innermost first. */
  readonly #levels: NestingLevel[] = [];

  constructor(db: Transaction, markAborted: (error: unknown) => void) {
    this.#db = db;
    this.#markAborted = markAborted;
  }

  async executeQuery({ parameters, sql }: KyselyQuery) {
    const control = this.#control(sql);
    if (control !== undefined) return await control.then(() => ({ rows: [] }));
    const values = parameters as SqlValue[];
    if (isQuery(sql)) return { rows: await this.#target.all(sql, values) };
    const { changes, lastInsertRowid, rows } = await this.#target.run(
      sql,
      values,
    ).catch((error) => this.#rethrow(error));
    if (rows.length > 0) return { rows };
    return {
      rows,
      numAffectedRows: BigInt(changes),
      // Without a change, the rowid is that of another caller's insert.
      ...changes > 0 && { insertId: BigInt(lastInsertRowid) },
    };
  }

  /** The database has no cursors, so all rows are loaded at once. */
  async *streamQuery(query: KyselyQuery) {
    const { rows } = await this.executeQuery(query);
    for (const row of rows) yield { rows: [row] };
  }

  /** After a raw BEGIN, later queries would run outside the transaction. */
  async release() {
    if (this.#levels.length === 0) return;
    for (const { name } of [...this.#levels]) await this.#rollBack(name);
    throw new SqlError(
      SQLITE.misuse,
      "Cannot leave a transaction open. Use transaction() or startTransaction()",
    );
  }

  get #target(): Transaction {
    return this.#levels[0]?.tx ?? this.#db;
  }

  /**
   * An error can roll the transaction back, as with `OR ROLLBACK`. Other writes
   * must then stop waiting for it, and Kysely expects a mark on the error.
   */
  async #rethrow(error: unknown): Promise<never> {
    if (!this.#levels.some(({ name }) => name === TRANSACTION)) throw error;
    const probe = await this.#target.get("SELECT 1").catch((cause) => cause);
    if (probe.errcode !== SQLITE.abort) throw error;
    this.#markAborted(error);
    await this.#rollBack(TRANSACTION);
    throw error;
  }

  /** Turns Kysely's transaction statements into calls, and ignores all others. */
  #control(sql: string): Promise<void> | undefined {
    const [, verb = sql, name = TRANSACTION] = SAVEPOINT.exec(sql) ?? [];
    switch (verb) {
      case "begin":
      case "savepoint":
        return this.#begin(name);
      case "begin read only":
        return this.#begin(name, { readOnly: true });
      case "commit":
      case "release":
        return this.#commit(name);
      case "rollback":
        return this.#rollBack(name);
      case "rollback to":
        return this.#rollBack(name).then(() => this.#begin(name));
      case LOCK:
        return this.#begin(LOCK, { timeoutMs: LONG_TIMEOUT_MS });
      case UNLOCK:
        // Kysely also releases a lock that it has failed to acquire.
        return this.#levels.length > 0 ? this.#commit(LOCK) : Promise.resolve();
    }
    return undefined;
  }

  async #begin(name: string, options?: TransactionOptions) {
    const decision = Promise.withResolvers<void>();
    const opened = Promise.withResolvers<Transaction>();
    // A driver cannot run Kysely's callback again.
    const outcome = this.#target.transaction((tx) => {
      opened.resolve(tx);
      return decision.promise;
    }, { ...options, retry: false });
    outcome.catch(opened.reject);
    this.#levels.unshift({ name, tx: await opened.promise, decision, outcome });
  }

  /** If this fails, the level stays, because Kysely then rolls it back. */
  async #commit(name: string) {
    const { decision, outcome } = this.#unwindTo(name);
    decision.resolve();
    await outcome;
    this.#levels.shift();
  }

  async #rollBack(name: string) {
    const { decision, outcome } = this.#unwindTo(name);
    const rollback = new Error("Kysely has rolled the transaction back");
    decision.reject(rollback);
    this.#levels.shift();
    // After a conflict, the reason for the rollback may come from an old state.
    await outcome.catch((error) => {
      if (error !== rollback) throw error;
    });
  }

  /** Releases the savepoints inside a level, and returns that level. */
  #unwindTo(name: string): NestingLevel {
    const at = this.#levels.findIndex((level) => level.name === name);
    const level = this.#levels[at];
    if (level === undefined) {
      throw new SqlError(SQLITE.misuse, `Cannot end ${name}: it is not open`);
    }
    for (const inner of this.#levels.splice(0, at)) inner.decision.resolve();
    return level;
  }
}
