/** Kysely on a replicated database. Copy this file into your program. */
import type { SqlValue, Transaction } from "@balsa/raft/sqlite";
import {
  type CompiledQuery,
  type DatabaseConnection,
  type Dialect,
  type QueryResult,
  SqliteAdapter,
  SqliteIntrospector,
  SqliteQueryCompiler,
} from "kysely";

/** Returns the dialect for a database or a transaction. `destroy()` leaves it open. */
export function dialectOf(db: Transaction): Dialect {
  const nothing = () => Promise.resolve();
  return {
    createAdapter: () => new Adapter(),
    createIntrospector: (kysely) => new SqliteIntrospector(kysely),
    createQueryCompiler: () => new SqliteQueryCompiler(),
    createDriver: () => ({
      init: nothing,
      acquireConnection: () => Promise.resolve(new Connection(db)),
      beginTransaction: (connection: Connection) => connection.begin(),
      commitTransaction: (connection: Connection) => connection.commit(),
      rollbackTransaction: (connection: Connection) => connection.rollBack(),
      releaseConnection: nothing,
      destroy: nothing,
    }),
  };
}

class Adapter extends SqliteAdapter {
  /** Otherwise Kysely sends one query at a time, and writes share no log entry. */
  override get supportsMultipleConnections(): boolean {
    return true;
  }

  override get supportsTransactionalDdl(): boolean {
    return true;
  }
}

class Connection implements DatabaseConnection {
  readonly #db: Transaction;
  #tx: Transaction | undefined;
  /** The callback of the transaction returns this promise. */
  #decision = Promise.withResolvers<void>();
  #outcome = Promise.resolve();

  constructor(db: Transaction) {
    this.#db = db;
  }

  async begin(): Promise<void> {
    this.#decision = Promise.withResolvers();
    this.#tx = await new Promise<Transaction>((resolve, reject) => {
      // A driver cannot run Kysely's callback again.
      this.#outcome = this.#db.transaction((tx) => {
        resolve(tx);
        return this.#decision.promise;
      }, { retry: false });
      this.#outcome.catch(reject);
    });
  }

  commit(): Promise<void> {
    this.#tx = undefined;
    this.#decision.resolve();
    return this.#outcome;
  }

  /** Kysely also calls this after a failed commit, and then throws its error. */
  async rollBack(): Promise<void> {
    const rollback = new Error("Kysely has rolled the transaction back");
    this.#tx = undefined;
    this.#decision.reject(rollback);
    // After a conflict, the reason for the rollback may come from an old state.
    await this.#outcome.catch((error) => {
      if (error !== rollback) throw error;
    });
  }

  async executeQuery<R>(
    { parameters, query, sql }: CompiledQuery,
  ): Promise<QueryResult<R>> {
    const target = this.#tx ?? this.#db;
    const values = parameters as SqlValue[];
    if (query.kind === "SelectQueryNode" || /^\s*select\b/i.test(sql)) {
      return { rows: await target.all(sql, values) as R[] };
    }
    const { changes, lastInsertRowid, rows } = await target.run(sql, values);
    return {
      rows: rows as R[],
      numAffectedRows: BigInt(changes),
      // Without a change, the rowid is that of another caller's insert.
      ...changes > 0 && { insertId: BigInt(lastInsertRowid) },
    };
  }

  /** The database has no cursors, so all rows come at once. */
  async *streamQuery<R>(query: CompiledQuery): AsyncGenerator<QueryResult<R>> {
    yield await this.executeQuery<R>(query);
  }
}
