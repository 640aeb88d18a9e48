/**
 * Runs an operator's SQL. Unlike `exec`, it accepts all that the sqlite3 shell
 * writes into a `.dump`.
 *
 * @module
 */
import { findControl, type TransactionControl } from "../codec/sql_text.ts";
import { messageOf } from "../contracts/errors.ts";
import type { SqlOutput } from "../contracts/sql_access.ts";
import type { Connection, RawResult } from "./connection.ts";
import { Preview } from "./preview.ts";
import { SqlError, SQLITE, withPlace } from "./sql_error.ts";
import { bind, type Extent, split } from "./statements.ts";

const WRITE = /^(?:insert|replace|update|delete)\b/i;
const DUMP_START = ["PRAGMA foreign_keys=OFF", "BEGIN TRANSACTION"];
const DUMP_REST =
  /^(?:CREATE|INSERT INTO|ANALYZE|BEGIN|COMMIT|PRAGMA writable_|DELETE FROM sqlite_)/;
const VIRTUAL_TABLE =
  /^INSERT INTO sqlite_\w+\(type,name,tbl_name,rootpage,sql\)VALUES\('table','([^']*(?:''[^']*)*)','\1',0,'(CREATE VIRTUAL TABLE .*)'\)$/s;
const UNNEEDED =
  /^PRAGMA writable_schema=O(?:N|FF)$|^CREATE TABLE IF NOT EXISTS sqlite_sequence\(/;
/** SQLite creates these tables only if the schema or its build uses them. */
const OPTIONAL_TABLE =
  /^(?:INSERT INTO|DELETE FROM) (sqlite_(?:sequence|stat4))\b/;

export function runScript(connection: Connection, text: string): SqlOutput {
  const steps = Array.from(split(text), ([sql, tokens]) => {
    const isSilent = WRITE.test(sql) &&
      !tokens.some((token) => /^returning$/i.test(token));
    const extent = isSilent ? "none" : "preview";
    return [bind(sql, tokens, [])[0], extent, findControl(tokens)] as const;
  });
  return connection.transact({}, steps.length, () => {
    const script = new Script(connection);
    let isDump = true;
    for (const [at, [sql, extent, control]] of steps.entries()) {
      isDump &&= at < DUMP_START.length
        ? sql === DUMP_START[at]
        : DUMP_REST.test(sql);
      try {
        if (control === undefined) script.run(sql, extent);
        else script.control(control);
      } catch (error) {
        throw withPlace(error, at, steps.length);
      }
    }
    const output = script.finish();
    // Like an imported file, a dump may contain rows without a parent.
    if (isDump) connection.control("COMMIT");
    else connection.commit();
    return output;
  });
}

/** Runs inside a transaction, so the script's own become savepoints. */
export class Script {
  readonly #connection: Connection;
  readonly #output = new Output();
  /** Declared at COMMIT, because that makes their shadow tables read-only. */
  readonly #virtualTables: string[][] = [];
  #changes = 0;
  #changesAtBegin: number | undefined;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** True between the script's own BEGIN and COMMIT. */
  get isOpen(): boolean {
    return this.#changesAtBegin !== undefined;
  }

  run(sql: string, extent: Extent): void {
    if (UNNEEDED.test(sql)) return;
    const virtual = VIRTUAL_TABLE.exec(sql)?.map((capture) =>
      capture.replaceAll("''", "'")
    );
    if (virtual && this.isOpen) {
      this.#virtualTables.push(virtual);
      return;
    }
    try {
      const result = this.#connection.run([sql, [], {}, extent]);
      this.#output.add(result);
      this.#changes += result[2];
    } catch (error) {
      const table = OPTIONAL_TABLE.exec(sql)?.[1];
      if (!table || messageOf(error) !== `no such table: ${table}`) throw error;
    }
  }

  control(control: TransactionControl): void {
    const before = this.#changesAtBegin;
    if ((control === "begin") !== (before === undefined)) {
      const state = before === undefined
        ? "no transaction is"
        : "a transaction is already";
      throw new SqlError(SQLITE.misuse, `Cannot ${control}: ${state} open`);
    }
    this.#changesAtBegin = before === undefined ? this.#changes : undefined;
    if (before === undefined) {
      this.#connection.control("SAVEPOINT script");
      return;
    }
    for (const [, name = "", sql = ""] of this.#virtualTables.splice(0)) {
      this.#connection.declareVirtualTable(name, sql);
    }
    if (control === "rollback") {
      this.#connection.control("ROLLBACK TO script");
      this.#changes = before;
    }
    this.#connection.control("RELEASE script");
  }

  finish(): SqlOutput {
    if (this.#changesAtBegin === undefined) {
      return { ...this.#output.body, changes: this.#changes };
    }
    throw new SqlError(
      SQLITE.misuse,
      "Cannot run the script: its BEGIN has no COMMIT. Nothing has changed",
    );
  }
}

export class Output {
  readonly body: SqlOutput = { results: [], isTruncated: false };
  readonly #preview = new Preview();

  add([columns, all]: RawResult): this {
    const rows = all.filter((row) => this.#preview.add(row));
    if (rows.length > 0) {
      this.body.results.push({ columns: [...columns], rows });
    }
    this.body.isTruncated = this.#preview.isTruncated;
    return this;
  }
}
