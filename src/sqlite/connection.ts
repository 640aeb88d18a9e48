/**
 * A connection that runs the application's SQL. Many callers share it, so it
 * refuses every statement that would leave state behind outside the database
 * file. A migration is exempt, because the connection is closed after it.
 *
 * @module
 */
import { DatabaseSync, type StatementSync } from "node:sqlite";
import {
  NO_TEMP_FOLDER,
  NO_TEMP_FOLDER_REASON,
} from "../../storage/node/sqlite_temp.ts";
import { quoteName, withBackticks } from "../codec/sql_text.ts";
import { messageOf } from "../contracts/errors.ts";
import { isObject } from "../util/is_object.ts";
import { type Effects, ForeignKeys } from "./foreign_keys.ts";
import { guardFunctions, narrow } from "./functions.ts";
import { readPreview } from "./preview.ts";
import { SqlError, SQLITE, withErrcode, withPlace } from "./sql_error.ts";
import {
  nameStatement,
  ROW_STATEMENT,
  type StatementMeter,
} from "./statement_meter.ts";
import type { Statement } from "./statements.ts";
import type { SqlFunctions, SqlValue } from "./types.ts";
import { escapeResults, readsWholeText, unescapeText } from "./whole_text.ts";
import {
  AUTH,
  findDenial,
  isPlainAction,
  isTuning,
  recordEffect,
  type Rules,
  type SqlAction,
} from "./authorizer.ts";

export type RawResult = readonly [
  columns: readonly string[],
  rows: SqlValue[][],
  changes: number,
  lastInsertRowid: number | bigint,
];

export interface ConnectionOptions {
  readonly extensions?: readonly string[] | undefined;
  readonly setup?: ((connection: SqlFunctions) => void) | undefined;
  readonly meter?: StatementMeter | undefined;
}

/** Methods that are missing from Deno 2.9's type declarations. */
interface NewerMethods {
  enableDefensive(isActive: boolean): void;
  setAuthorizer(
    callback: (action: number, ...names: [Name, Name, Name, Name]) => number,
  ): void;
}
type NewerStatement = StatementSync & { setReturnArrays(isOn: boolean): void };
type Prepared = [statement: StatementSync, columns: string[], name: string];
type Name = string | null;

const MAX_PREPARED = 256;
const WRITER_PRAGMAS = [
  "locking_mode = EXCLUSIVE",
  "synchronous = OFF",
  "journal_mode = WAL",
  "wal_autocheckpoint = 0",
  `journal_size_limit = ${16 << 20}`,
];
/** Statements that may return rows and also write, so they must run to the end. */
const MAY_WRITE = /^pragma\b|^(?!select\b)[^]*\breturning\b/i;

export class Connection {
  /** Set after an error that leaves the file in an unknown state. */
  failure: SqlError | undefined;
  readonly #database: DatabaseSync & NewerMethods;
  readonly #isReader: boolean;
  readonly #cutsText: boolean;
  readonly #prepared = new Map<string, Prepared>();
  readonly #own = new Map<string, StatementSync>();
  readonly #meter: StatementMeter | undefined;
  #rules: Rules = {};
  /**
   * True if the latest transaction only read and wrote rows, with no PRAGMA or
   * schema change. Only plain statements are cached, because the authorizer
   * runs only at prepare time.
   */
  #isPlain = true;
  #hasWritten = false;
  #keys: ForeignKeys | undefined;
  #effects: Effects = { written: new Set() };
  /** The number of SELECTs in the statement that was last prepared. */
  #selectCount = 0;
  #isRunningUserSql = false;
  /**
   * The statement's first error, such as one from the authorizer or a function.
   */
  #thrown: { readonly error: unknown } | undefined;

  /** @param path Has no symbolic link, because Deno would refuse it. */
  constructor(
    path: string,
    mode: "read" | "write",
    { extensions = [], meter, setup }: ConnectionOptions,
  ) {
    this.#meter = meter;
    this.#isReader = mode === "read";
    const database = new DatabaseSync(path, {
      readOnly: this.#isReader,
      // This enables only the C function, not `load_extension()` in SQL.
      allowExtension: extensions.length > 0,
      // SQLite's own default, on which existing triggers and views rely.
      enableDoubleQuotedStringLiterals: true,
    }) as DatabaseSync & NewerMethods;
    this.#database = database;
    try {
      // Runtimes differ in whether SQL may write to the internal tables of
      // FTS5.
      database.enableDefensive(true);
      if (mode === "write") {
        for (const pragma of WRITER_PRAGMAS) database.exec(`PRAGMA ${pragma}`);
      }
      this.#cutsText = !readsWholeText(database);
      for (const path of extensions) database.loadExtension(path);
      setup?.(guardFunctions(database, (error) => this.#thrown ??= { error }));
      database.setAuthorizer((code, first, second, schema, trigger) =>
        this.#isRunningUserSql
          ? this.#authorize({
            code,
            first: first ?? "",
            second,
            schema,
            trigger,
          })
          : AUTH.OK
      );
    } catch (error) {
      database.close();
      throw error;
    }
  }

  /** Also false after an automatic rollback, as with `OR ROLLBACK`. */
  get isInTransaction(): boolean {
    return this.#database.isTransaction;
  }

  /** True if the latest transaction may succeed with its foreign keys off. */
  get needsKeysOff(): boolean {
    return this.#keys?.mustBeOff === true &&
      this.#rules.foreignKeys === undefined;
  }

  /** Runs one of the application's statements. */
  run(statement: Statement): RawResult {
    // Migrations, an operator's SQL and the library's own queries are not counted.
    const [, , , extent = this.#isReader ? "none" : "all"] = statement;
    const isCounted = extent === "all" || extent === "first";
    if (isCounted && !this.#rules.isIsolated) this.#meter?.start();
    let result: RawResult | undefined;
    try {
      return result = this.#run(statement);
    } finally {
      this.#meter?.end(result && Math.max(result[1].length, result[2]));
    }
  }

  #run(statement: Statement): RawResult {
    if (this.#isReader) {
      this.#isPlain = true;
      return [...this.#execute(statement), 0, 0];
    }
    const counters = "SELECT total_changes(), changes(), last_insert_rowid()";
    const [before] = this.control(counters);
    const table = this.#execute(statement);
    this.#hasWritten ||= !/^select\b/i.test(statement[0]);
    const [after, changes, rowid] = this.control(counters);
    // If this statement changed nothing, `changes` may be left over from an
    // earlier one.
    const count = after === before ? 0 : Number(changes);
    return [...table, count, narrow(rowid as bigint)];
  }

  /** If there are several statements, an error names the one that has failed. */
  runEach(statements: readonly Statement[]): RawResult[] {
    return statements.map((statement, at) => {
      try {
        return this.run(statement);
      } catch (error) {
        throw withPlace(error, at, statements.length);
      }
    });
  }

  /** Runs statements in a transaction of their own. */
  runAll(
    statements: readonly Statement[],
    rules: Rules,
    beforeCommit: (results: readonly RawResult[]) => void,
  ): RawResult[] {
    return this.transact(rules, statements.length, () => {
      const results = this.runEach(statements);
      beforeCommit(results);
      this.commit();
      return results;
    });
  }

  /**
   * Runs `work` in a transaction, and rolls back unless `work` commits. Retries
   * with foreign keys off if a statement requires it.
   *
   * @param count The number of statements in `work`.
   */
  transact<T>(rules: Rules, count: number, work: () => T, keys?: "off"): T {
    try {
      this.begin(rules, keys);
      return work();
    } catch (error) {
      // A PRAGMA on its own is meant for later calls, which it cannot affect.
      if (!this.needsKeysOff || count === 1) throw error;
    } finally {
      this.end();
    }
    return this.transact(rules, count, work, "off");
  }

  /** Begins a transaction. {@linkcode end} must follow. */
  begin(rules: Rules, keys?: "off"): ForeignKeys {
    const { foreignKeys = true } = rules;
    const areKeysOn = foreignKeys && keys !== "off";
    this.#rules = rules;
    this.#hasWritten = false;
    this.#isPlain = areKeysOn && !rules.isIsolated;
    // Reset first, because the queries below can fail.
    this.#keys = undefined;
    if (!this.#isPlain) this.#prepared.clear();
    if (!areKeysOn) this.#database.exec("PRAGMA foreign_keys = OFF");
    if (rules.readOnly) this.#database.exec("PRAGMA query_only = ON");
    this.control("BEGIN");
    return this.#keys = new ForeignKeys(this.query, areKeysOn, foreignKeys);
  }

  commit(): void {
    this.#keys?.checkCommit();
    this.control("COMMIT");
  }

  /** Rolls the transaction back, unless it has committed. */
  end(): void {
    if (this.isInTransaction) this.control("ROLLBACK");
    if (!this.#keys?.areOn) this.#database.exec("PRAGMA foreign_keys = ON");
    if (this.#rules.readOnly) this.#database.exec("PRAGMA query_only = OFF");
  }

  /** Throws if the application could not run a statement. Does not run it. */
  compile(sql: string): void {
    this.#thrown = undefined;
    // A query may read what a write may not, because it runs on the reader.
    this.#isRunningUserSql = !sql.startsWith("SELECT");
    try {
      this.#database.exec(`EXPLAIN ${sql}`);
    } catch (cause) {
      this.#thrown ??= { error: this.#translate(withErrcode(cause)) };
      throw this.#thrown.error;
    } finally {
      this.#isRunningUserSql = false;
    }
  }

  /** Adds a virtual table whose shadow tables already exist, as in a dump. */
  declareVirtualTable(name: string, sql: string): void {
    // The placeholder refuses a duplicate name, and raises the schema version.
    this.control(`CREATE VIEW ${quoteName(name)} AS SELECT 1`);
    this.#database.enableDefensive(false);
    try {
      this.#database.exec("PRAGMA writable_schema = ON");
      this.query(
        "UPDATE sqlite_schema SET type = 'table', sql = ? WHERE type = 'view' AND name = ?",
        sql,
        name,
      );
    } finally {
      this.#database.enableDefensive(true);
      this.#database.exec("PRAGMA writable_schema = RESET");
    }
    const { failure } = this;
    try {
      // Fails if the module is missing, or rejects the definition.
      this.query("SELECT * FROM pragma_table_info(?)", name);
    } catch (error) {
      const message = messageOf(error);
      if (!message.startsWith("malformed database schema")) throw error;
      // SQLite reports corruption, but the rollback removes the malformed row.
      this.failure = failure;
      const action = `Cannot create the virtual table ${quoteName(name)}`;
      throw new SqlError(SQLITE.error, `${action}: ${message}`);
    }
  }

  /** Runs an internal statement, and returns its first row. */
  control(sql: string): readonly SqlValue[] {
    return this.query(sql)[0] ?? [];
  }

  close(): void {
    this.#database.close();
  }

  /** Runs an internal statement, and returns all its rows. */
  readonly query = (sql: string, ...values: string[]): SqlValue[][] => {
    try {
      if (this.#own.size > MAX_PREPARED) this.#own.clear();
      const statement = this.#own.get(sql) ?? this.#prepare(sql);
      this.#own.set(sql, statement);
      return statement.all(...values) as unknown as SqlValue[][];
    } catch (error) {
      throw this.#translate(error);
    }
  };

  #execute(
    statement: Statement,
  ): [string[], SqlValue[][]] {
    this.#thrown = undefined;
    let outcome: [string[], SqlValue[][]] = [[], []];
    try {
      const [sql, , , extent] = statement;
      if (extent === "none") this.#runOnce(sql);
      else outcome = this.#readRows(statement);
    } catch (cause) {
      const error = this.#translate(cause);
      this.#thrown ??= { error };
    }
    this.#isRunningUserSql = false;
    if (!this.#isPlain || this.#prepared.size > MAX_PREPARED) {
      this.#prepared.clear();
    }
    if (this.#thrown !== undefined) throw this.#thrown.error;
    return outcome;
  }

  #readRows(
    [sql, positional, named, extent]: Statement,
  ): [string[], SqlValue[][]] {
    const [statement, columns, name] = this.#prepared.get(sql) ??
      this.#admit(sql);
    this.#meter?.setName(name);
    this.#isRunningUserSql = true;
    const rows: unknown = extent === "first" && !MAY_WRITE.test(sql)
      ? [statement.get(named, ...positional)].filter(Boolean)
      : extent === "preview" && columns.length > 0 && !MAY_WRITE.test(sql)
      ? readPreview(statement)
      : statement.all(named, ...positional);
    const convert = (value: SqlValue) => narrow(unescapeText(value));
    return [columns, (rows as SqlValue[][]).map((row) => row.map(convert))];
  }

  /**
   * Only garbage collection frees a prepared statement, so those of a dump would
   * take gigabytes. The check comes last here: roll back if it fails.
   */
  #runOnce(sql: string): void {
    this.#keys?.recordOrphans();
    this.#effects = { written: new Set() };
    this.#isRunningUserSql = true;
    try {
      this.#database.exec(sql);
    } catch (error) {
      throw withErrcode(error);
    }
    this.#isRunningUserSql = false;
    this.#keys?.checkStatement(this.#effects);
  }

  /** Prepares and checks one of the application's statements. */
  #admit(sql: string): Prepared {
    this.#selectCount = 0;
    this.#effects = { written: new Set() };
    this.#isRunningUserSql = true;
    let statement = this.#prepare(sql);
    this.#isRunningUserSql = false;
    // SQLite would take an unknown name in double quotes for a string.
    if (
      !this.#rules.isIsolated && ROW_STATEMENT.test(sql) && sql.includes('"')
    ) {
      this.#prepare(withBackticks(sql));
    }
    this.#keys?.checkStatement(this.#effects);
    const described = statement.columns();
    const columns = described.map(({ name }) => name);
    const escaping = this.#cutsText && columns.length > 0 &&
      escapeResults(sql, described, this.#selectCount);
    if (escaping) statement = this.#prepare(escaping);
    const name = nameStatement(sql);
    return this.#prepared.getOrInsert(sql, [statement, columns, name]);
  }

  /** Records what a statement does, and returns the verdict for SQLite. */
  #authorize(action: SqlAction): number {
    this.#isPlain &&= isPlainAction(action);
    if (action.code === AUTH.SELECT) this.#selectCount++;
    recordEffect(this.#effects, action);
    if (this.#rules.isIsolated && isTuning(action)) return AUTH.IGNORE;
    const state = { isReader: this.#isReader, hasWritten: this.#hasWritten };
    const why = findDenial(action, this.#rules, state);
    if (why === undefined) return AUTH.OK;
    this.#thrown ??= { error: new SqlError(SQLITE.auth, why) };
    return AUTH.DENY;
  }

  #prepare(sql: string): StatementSync {
    const statement = this.#database.prepare(sql) as NewerStatement;
    statement.setReadBigInts(true);
    statement.setReturnArrays(true);
    statement.setAllowBareNamedParameters(false);
    return statement;
  }

  #translate(cause: unknown): unknown {
    if (cause instanceof SqlError) return cause;
    const errcode = isObject(cause) ? cause["errcode"] : undefined;
    if (typeof errcode !== "number") return cause;
    if (errcode === NO_TEMP_FOLDER) {
      return new SqlError(errcode, NO_TEMP_FOLDER_REASON);
    }
    let message = messageOf(cause);
    if (errcode === SQLITE.readOnly) {
      message += this.#isReader
        ? ". Use run() for writes"
        : ". Remove readOnly";
    }
    if (message.startsWith("cannot VACUUM")) message += ". Use vacuum()";
    if (message.startsWith("no such module")) {
      message += ". Add it to the option extensions of this member";
    }
    if (message.startsWith("too many attached")) {
      message += ". On Deno, VACUUM needs unrestricted permissions (-A)";
    }
    const error = new SqlError(errcode, message);
    if (errcode === SQLITE.corrupt || /IOERR|NOTADB/.test(error.code)) {
      this.failure = error;
    }
    return error;
  }
}
