/**
 * The public types of a replicated database.
 *
 * @module
 */
import type { DatabaseSync } from "node:sqlite";
import type { ReadConsistency, WaitOptions } from "../host/options.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import type { ServerMemberOptions } from "../member/mod.ts";

/** A value in a row. An integer is a `bigint` only if a number would round it. */
export type SqlValue = null | number | bigint | string | Uint8Array;

/**
 * The parameters of a statement: an array for `?`, or an object for `:name`,
 * `@name` and `$name`. Safe integers bind as INTEGER, and booleans as 0 or 1.
 */
export type SqlValues =
  | readonly (SqlValue | boolean)[]
  | Readonly<Record<string, SqlValue | boolean>>;

/** A row, keyed by column name. */
export type Row = Record<string, SqlValue>;

/** Defines SQL functions, with the two methods of `DatabaseSync` in `node:sqlite`. */
export type SqlFunctions = Pick<DatabaseSync, "aggregate" | "function">;

/** Options of `openDatabase`: those of `startMember`, and a few more. */
export interface DatabaseOptions extends
  Omit<
    ServerMemberOptions<unknown, unknown, unknown, unknown>,
    "machine" | "storage"
  > {
  /** The directory for this member's log, snapshots and database files. */
  readonly directory: string;
  /**
   * Path of an SQLite file from which a new group starts. It is imported once
   * and never changed, so the option can stay. `openDatabase` then waits for a
   * quorum, and fails if the group has a database that was not imported, or if
   * the file's schema needs a function missing from `setup` and `extensions`.
   */
  readonly importFrom?: string | undefined;
  /**
   * Paths of loadable extensions, such as sqlite-vec, for every connection. List
   * the same ones on all members. Deno needs `--allow-ffi`.
   *
   * For sqlite-vec, pass `[getLoadablePath()]` from its npm package. SQL itself
   * cannot load an extension.
   */
  readonly extensions?: readonly string[] | undefined;
  /**
   * The URL of a module that defines your own SQL functions, such as
   * `new URL("./functions.js", import.meta.url)`. Its default export receives the
   * {@linkcode SqlFunctions} of each new connection, in a worker thread. They
   * need not be deterministic, but a write outside a transaction may use those
   * of the leader.
   *
   * An index needs a function with the option `{ deterministic: true }`. Each
   * thread imports the module for itself, and shares no variable with your
   * program. Deno needs `--allow-read` for it. Put it beside a bundle, give it to
   * `bun build --compile` as a second entry point, or use a
   * `data:text/javascript,` URL.
   *
   * @example The module
   * ```ts
   * import type { SqlFunctions } from "@balsa/raft/sqlite";
   *
   * export default function (sql: SqlFunctions): void {
   *   sql.function(
   *     "slug",
   *     (text) => String(text).toLowerCase().replaceAll(" ", "-"),
   *   );
   * }
   * ```
   */
  readonly setup?: URL | undefined;
}

/**
 * Options of a write. An enclosing transaction overrides timeout and signal.
 */
export interface ExecOptions extends WaitOptions {
  /**
   * If `false`, foreign keys do not cascade, and are checked only before the
   * commit. Rebuilding a table with `retry: false` needs this.
   *
   * The check fails if the call adds an orphan row, or gives an old one another
   * missing key. Before `PRAGMA foreign_keys = OFF` and after `= ON`, the call
   * cannot write to a table that rows refer to with an `ON DELETE` or `ON UPDATE`
   * action.
   *
   * @default {true, unless the SQL switches them off or drops a table that rows refer to}
   */
  readonly foreignKeys?: boolean | undefined;
}

/** Options of `run` and `batch`. */
export interface RunOptions extends ExecOptions {
  /**
   * Returns each row as an array, in the order of the columns. Name its type as
   * in `all<[number, string]>(…)`.
   *
   * @default {false}
   */
  readonly arrays?: boolean | undefined;
}

/** Options of `all` and `get`. */
export interface QueryOptions extends Omit<RunOptions, "foreignKeys"> {
  /**
   * A `stale` read is served locally, and may miss other members' recent
   * writes.
   *
   * @default {"linearizable"}
   */
  readonly consistency?: ReadConsistency | undefined;
}

/** Options of `transaction`. Its default timeout is half of `limits.timeoutMs`. */
export interface TransactionOptions extends ExecOptions {
  /**
   * If `false`, the callback runs at most once, and the call rejects with the
   * `RaftError` `writeConflict` where it would have run again.
   *
   * @default {true}
   */
  readonly retry?: boolean | undefined;
  /**
   * If `true`, the transaction cannot write. It sees one linearizable snapshot,
   * runs once, adds no log entry, and does not hold up the other members.
   *
   * @default {false}
   */
  readonly readOnly?: boolean | undefined;
}

/** The result of one statement. */
export interface RunResult<T = Row> {
  /** The rows of a `RETURNING` clause or a query. */
  readonly rows: T[];
  /**
   * Number of rows inserted, updated or deleted, excluding changes by triggers.
   */
  readonly changes: number;
  /** Meaningful only if the statement has inserted a row that has a rowid. */
  readonly lastInsertRowid: number | bigint;
}

/**
 * The methods that a database and a transaction share. On a database, a write
 * resolves when a quorum has it on disk, and takes effect exactly once, even
 * across a failover. All methods reject with:
 *
 * - `SqlError` if SQLite refuses a statement. The call has changed nothing.
 * - `TypeError` or `RangeError` if a value or an option is wrong or missing.
 * - `RaftError`, for example `timeout` without a quorum. For a write, its `outcome`
 *   is `notAppended`, or `unknown` if the write may still take effect.
 */
export interface Transaction {
  /** Runs one statement that may write. */
  run<T = Row>(
    sql: string,
    values?: SqlValues,
    options?: RunOptions,
  ): Promise<RunResult<T>>;
  /** Returns the rows of a query. Outside a transaction, it cannot write. */
  all<T = Row>(
    sql: string,
    values?: SqlValues,
    options?: QueryOptions,
  ): Promise<T[]>;
  /** Returns the first row of a query, without reading the others. */
  get<T = Row>(
    sql: string,
    values?: SqlValues,
    options?: QueryOptions,
  ): Promise<T | undefined>;
  /** Runs statements atomically, and returns a result for each. */
  batch<T = Row>(
    statements: readonly (readonly [sql: string, values?: SqlValues])[],
    options?: RunOptions,
  ): Promise<RunResult<T>[]>;
  /** Runs a multi-statement script atomically. It cannot have parameters. */
  exec(script: string, options?: ExecOptions): Promise<void>;
  /**
   * Runs a serializable transaction, and resolves with the callback's result.
   * It is rolled back if the callback throws or exceeds the timeout, by default
   * half of `limits.timeoutMs`.
   *
   * The callback runs again if the leader changes or this member loses contact
   * with it. Its reads are confirmed only when the call resolves, so act on them
   * afterwards. Only calls on `tx` belong to
   * the transaction, and `tx.transaction` opens a savepoint. Writes on the
   * database and calls on an outer `tx` wait until the callback has returned.
   */
  transaction<T>(
    callback: (tx: Transaction) => T | Promise<T>,
    options?: TransactionOptions,
  ): Promise<T>;
}

/** A migration as `readMigrationFiles` from `drizzle-orm/migrator` returns it. */
export interface DrizzleMigration {
  /** The statements. */
  readonly sql: readonly string[];
  /** When it was generated, which identifies it. */
  readonly folderMillis: number;
  /** The SHA-256 of its file. */
  readonly hash: string;
}

/** This process's member of a replicated SQLite database. */
export interface Database extends Transaction, AsyncDisposable {
  /** The member, for its status, backups, membership changes and the admin app. */
  readonly group: AnyGroup;
  /**
   * Applies the scripts that the database has not seen yet, each one
   * atomically. Call it on every member at every start, and only ever append
   * to the list; a release with a shorter list still starts. A script may have
   * its own transactions and temporary tables. The default timeout is 10
   * minutes.
   *
   * Drizzle's migrations are tracked by timestamp in `__drizzle_migrations`, so
   * an imported database continues where it left off.
   *
   * Comments, spacing, line endings and a byte order mark do not count as edits
   * of a script. A script may use savepoints, `VACUUM` and `PRAGMA foreign_keys`.
   * PRAGMAs that only tune the file or the connection, such as `journal_mode`, are
   * skipped. `DROP TABLE` never cascades, and a script cannot `ROLLBACK` past the
   * drop of a table that rows refer to.
   *
   * A script that leaves temporary objects behind, or foreign keys off, is applied
   * together with the next new one. If a script leaves new orphan rows or an
   * unusable table or view, it is applied together with the later scripts that
   * repair the damage, or not at all.
   *
   * An orphan is old if the same row had the same missing value in the same
   * foreign key, so changing its primary key makes it new. If a script rebuilds a
   * table that has no primary key, or renames that key, the check only counts the
   * orphans for each foreign key and value.
   *
   * @throws {RangeError} If a plain script differs from the one that was applied.
   * @throws {SqlError} If a script fails, or if the last one leaves new orphan
   * rows or an unusable table or view.
   */
  migrate(
    scripts: readonly string[] | readonly DrizzleMigration[],
    options?: ExecOptions,
  ): Promise<void>;
  /**
   * Rebuilds the database without its free pages, which pauses all writes and
   * sends most of the file through the log. The default timeout is 10 minutes.
   * It keeps all rowids. On Deno, it requires `-A`.
   */
  vacuum(options?: WaitOptions): Promise<void>;
  /** Waits up to a second for pending writes, and stops the member. */
  close(): Promise<void>;
}
