/**
 * The foreign keys of one transaction.
 *
 * SQLite cannot switch them inside a transaction, and every call is one. So a
 * call begins with the keys on, and starts over with them off if the authorizer
 * shows that it needs to. Statements that would then miss a cascade are refused.
 *
 * A migration may commit along the way, so it really switches them.
 *
 * @module
 */
import { SqlError, SQLITE } from "./sql_error.ts";
import type { SqlValue } from "./types.ts";

/** What the authorizer has reported about a statement. */
export interface Effects {
  readonly written: Set<string>;
  altered?: string;
  dropped?: string;
  pragma?: readonly [name: string, value: string];
}

type RunQuery = (sql: string, ...values: string[]) => SqlValue[][];
/** The number of rows for each missing parent key. */
type Orphans = Map<unknown, unknown> | "mismatch";

const TABLES = "SELECT name, rootpage FROM sqlite_schema WHERE type = 'table'";
/** Lets a commit pass. Only safe if `checkCommit` looks for orphans itself. */
const FORGET_VIOLATIONS = "PRAGMA defer_foreign_keys = OFF";
const TRUE = /^(?:on|yes|true|0*[1-9]\d*)$/i;
// These queries name `main`, because a temporary table can hide another one.

/** For each key that refers to a table: a query for a row that uses the key. */
const REFERENCES = `
  SELECT s.name,
    format('SELECT 1 FROM main."%w" WHERE %s LIMIT 1', s.name,
      group_concat(format('"%w" NOTNULL', k."from"), ' AND ')),
    k.on_delete <> 'NO ACTION' OR k.on_update <> 'NO ACTION'
  FROM sqlite_schema s, pragma_foreign_key_list(s.name, 'main') k
  WHERE s.type = 'table' AND k."table" = ? COLLATE NOCASE GROUP BY s.name, k.id`;
/**
 * For each key of a table: a query for its values that have no parent. SQLite's
 * own check reports only rowids, which a rebuild changes.
 */
const MISSING_KEYS = `
  SELECT format('SELECT %s AS value FROM main."%w" c',
      group_concat(format('c."%w"', k."from"), ' || '','' || '), ?) ||
    iif(count(p.name), format(' WHERE NOT EXISTS (SELECT 1 FROM main."%w" p WHERE %s)', k."table",
      group_concat(format('p."%w" = +c."%w"', p.name, k."from"), ' AND ')), '')
  FROM pragma_foreign_key_list(?, 'main') k LEFT JOIN pragma_table_xinfo(k."table", 'main') p
    ON ifnull(p.name = k."to" COLLATE NOCASE, p.pk = k.seq + 1) GROUP BY k.id`;

export class ForeignKeys {
  /** True if a statement was refused only because the keys are on. */
  mustBeOff = false;
  areOn: boolean;
  /** The setting that the application's SQL expects at this point. */
  areExpected: boolean;
  readonly #query: RunQuery;
  /** True if SQLite may have missed a violation. */
  #mustCheck: boolean;
  /** Violations that are not this transaction's fault, as in an imported file. */
  readonly #oldOrphans: [table: unknown, rootPage: unknown, Orphans][] = [];
  /** The root pages of the tables that need no scan, which would block the member. */
  #unaffected: Map<unknown, unknown> | undefined;
  readonly #changed = new Set<string>();
  #maySwitch = false;

  constructor(query: RunQuery, areOn: boolean, areExpected: boolean) {
    this.#query = query;
    this.areOn = areOn;
    this.areExpected = areExpected;
    this.#mustCheck = !areOn;
    if (!areOn) this.#unaffected = this.#queryMap(TABLES);
  }

  /** Allows commits along the way. Must be called before the first statement. */
  allowSwitching(): void {
    this.#maySwitch = this.#mustCheck = true;
    this.#unaffected ??= this.#queryMap(TABLES);
  }

  /** Applies a setting, by default the expected one, if switching is allowed. */
  switchTo(areOn = this.areExpected): void {
    this.areExpected = areOn;
    this.#switch({ areOn });
  }

  /** Runs a statement that only works between two transactions. */
  runOutsideTransaction(sql: string): void {
    const [isDeferred] = this.#query("SELECT * FROM pragma_defer_foreign_keys");
    this.#query(FORGET_VIOLATIONS);
    for (const statement of ["COMMIT", sql, "BEGIN"]) this.#query(statement);
    this.#query(`PRAGMA defer_foreign_keys = ${isDeferred}`);
  }

  /** Ends `defer_foreign_keys`, as the end of a script's own transaction would. */
  stopDeferring(): void {
    if (this.#maySwitch) this.#query(FORGET_VIOLATIONS);
  }

  /** Must be called between preparing a statement and running it. */
  checkStatement({ altered, dropped, pragma, written }: Effects): void {
    for (const table of [altered, dropped, ...written]) {
      if (table === undefined || !this.#unaffected?.size) continue;
      if (this.#changed.has(table)) continue;
      this.#changed.add(table);
      const children = this.#query(REFERENCES, table).map(([name]) => name);
      this.recordOrphans([table, ...children]);
    }
    if (pragma !== undefined) this.#checkPragma(...pragma);
    else if (dropped !== undefined) this.#checkDrop(dropped);
    else if (this.areExpected && !this.areOn) {
      for (const table of written) this.#checkWrite(table);
    }
  }

  /** Must be called before the tables or their parents change. */
  recordOrphans(
    tables: Iterable<unknown> = this.#unaffected?.keys() ?? [],
  ): void {
    for (const table of tables) {
      const rootPage = this.#unaffected?.get(table);
      if (!this.#unaffected?.delete(table)) continue;
      this.#oldOrphans.push([
        table,
        rootPage,
        this.#findOrphans(String(table)),
      ]);
    }
  }

  checkCommit(): void {
    if (!this.#mustCheck) return;
    this.stopDeferring();
    const old = this.#oldOrphans;
    for (const [table, rootPage] of this.#query(TABLES)) {
      if (this.#unaffected?.has(table)) continue;
      // A rebuilt table keeps its name, and a renamed one its root page.
      const [, , before] = old.find(([name]) => name === table) ??
        old.find(([, page]) => page === rootPage) ?? [];
      if (before === "mismatch") continue;
      const after = this.#findOrphans(String(table));
      const isOld = ([key, count]: unknown[]) =>
        Number(count) <= Number(before?.get(key) ?? 0);
      if (after !== "mismatch" && [...after].every(isOld)) continue;
      throw new SqlError(
        SQLITE.foreignKey,
        after === "mismatch"
          ? `FOREIGN KEY constraint failed: ${table} refers to columns that are not a unique key`
          : `FOREIGN KEY constraint failed: a row of ${table} has no parent`,
      );
    }
  }

  #switch({ areOn }: { readonly areOn: boolean }): void {
    if (!this.#maySwitch || areOn === this.areOn) return;
    this.runOutsideTransaction(`PRAGMA foreign_keys = ${areOn}`);
    this.areOn = areOn;
  }

  #checkPragma(name: string, value: string): void {
    if (name === "defer_foreign_keys") {
      this.#unaffected ??= this.#queryMap(TABLES);
      // Switching this PRAGMA off makes SQLite forget the deferred violations.
      this.#mustCheck ||= !TRUE.test(value);
    }
    if (name !== "foreign_keys") return;
    this.areExpected = TRUE.test(value);
    if (this.#maySwitch || this.areExpected || !this.areOn) return;
    this.mustBeOff = true;
    throw new SqlError(
      SQLITE.auth,
      "Cannot switch foreign keys off here. Put the PRAGMA in one script with the statements that need it, or pass { foreignKeys: false }",
    );
  }

  /** With the keys on, rebuilding a table would cascade to its child rows. */
  #checkDrop(table: string): void {
    if (!this.areOn) return;
    const [child] =
      this.#findChildren(table).find(([name]) => name !== table) ??
        [];
    if (child === undefined) return;
    if (this.#maySwitch) return this.#switch({ areOn: false });
    this.mustBeOff = true;
    throw new SqlError(
      SQLITE.foreignKey,
      `FOREIGN KEY constraint failed: cannot drop ${table} while rows of ${child} refer to it. Delete them first, or rebuild the table in a transaction with { foreignKeys: false }`,
    );
  }

  /** Even an insert can cascade, through REPLACE. */
  #checkWrite(table: string): void {
    const [child] = this.#findChildren(table).find(([, , acts]) => acts) ?? [];
    if (child === undefined) return;
    throw new SqlError(
      SQLITE.auth,
      `Cannot write to ${table}: the change would not cascade to ${child}, because another part of the transaction needs foreign keys off. Move the statement to its own call, use migrate(), or put PRAGMA foreign_keys = OFF before it`,
    );
  }

  #findChildren(table: string): SqlValue[][] {
    return this.#query(REFERENCES, table)
      .filter(([, select]) => this.#query(String(select)).length > 0);
  }

  #findOrphans(table: string): Orphans {
    try {
      const check = "SELECT 1 FROM pragma_foreign_key_check(?, 'main') LIMIT 1";
      if (this.#query(check, table).length === 0) return new Map();
    } catch (error) {
      if (!/foreign key mismatch/.test(String(error))) throw error;
      return "mismatch";
    }
    const keys = this.#query(MISSING_KEYS, table, table).join(" UNION ALL ");
    return this.#queryMap(
      `SELECT hex(value), count(value) FROM (${keys}) GROUP BY 1`,
    );
  }

  #queryMap(sql: string): Map<unknown, unknown> {
    return new Map(this.#query(sql).map(([key, value]) => [key, value]));
  }
}
