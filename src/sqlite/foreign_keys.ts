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
/** Each orphan's missing value and row, then the names from `MISSING_KEYS`. */
type Key = [orphans: SqlValue[][], ...names: SqlValue[]];
type Orphans = Key[] | "mismatch";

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
 * For each key of a table, in the order of declaration: a query for its orphans,
 * and the names of its columns, its parent and the table's primary key. SQLite's
 * own check reports only rowids, which a rebuild changes.
 */
const MISSING_KEYS = `
  SELECT format('SELECT hex(value), hex(id) FROM (SELECT %s value, %s id FROM main."%w" c',
      group_concat(format('c."%w"', k."from"), ' || '','' || '), ifnull(t.id, 'c._rowid_'), ?) ||
    iif(count(p.name), format(' WHERE NOT EXISTS (SELECT 1 FROM main."%w" p WHERE %s)', k."table",
      group_concat(format('p."%w" = +c."%w"', p.name, k."from"), ' AND ')), '') ||
    ') WHERE value NOTNULL', lower(group_concat(k."from")), lower(k."table"), lower(t.id)
  FROM (SELECT group_concat(format('c."%w"', name), ' || '','' || ') id FROM pragma_table_info(?, 'main') WHERE pk) t,
    pragma_foreign_key_list(?, 'main') k LEFT JOIN pragma_table_xinfo(k."table", 'main') p
    ON ifnull(p.name = k."to" COLLATE NOCASE, p.pk = k.seq + 1) GROUP BY k.id ORDER BY k.id DESC`;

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
  /** The root pages of the tables that need no scan, which would delay other writes. */
  #unaffected: Map<unknown, unknown> | undefined;
  /** The root pages of the scanned tables that still have their rowids. */
  readonly #kept = new Set<unknown>();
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
    if (sql === "VACUUM") this.#kept.clear();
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
      const orphans = this.#findOrphans(String(table));
      this.#oldOrphans.push([table, rootPage, orphans]);
      this.#kept.add(rootPage);
    }
  }

  checkCommit(): void {
    if (!this.#mustCheck) return;
    this.stopDeferring();
    const old = this.#oldOrphans;
    for (const [table, rootPage] of this.#query(TABLES)) {
      if (this.#unaffected?.has(table)) continue;
      // A rebuilt table keeps its name, and a renamed one its root page.
      const [, page, before = []] = old.find(([name]) => name === table) ??
        old.find(([, page]) => page === rootPage) ?? [];
      if (before === "mismatch") continue;
      const after = this.#findOrphans(String(table));
      const isKept = page === rootPage && this.#kept.has(page);
      if (after !== "mismatch" && areOld(after, before, { isKept })) continue;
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
    this.#kept.delete(this.#queryMap(TABLES).get(table));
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
      if (this.#query(check, table).length === 0) return [];
    } catch (error) {
      if (!/foreign key mismatch/.test(String(error))) throw error;
      return "mismatch";
    }
    return this.#query(MISSING_KEYS, table, table, table)
      .map(([select, ...names]) => [this.#query(String(select)), ...names]);
  }

  #queryMap(sql: string): Map<unknown, unknown> {
    return new Map(this.#query(sql).map(([key, value]) => [key, value]));
  }
}

/**
 * True if each orphan is an old one: the same row, with the same missing value in
 * the same foreign key.
 *
 * A row is known by its primary key, or else by its rowid. If a rebuild leaves
 * neither, only the number of rows is compared. A foreign key is known by its
 * columns, then by its parent, then by its position, since each can change.
 */
function areOld(after: Key[], before: Key[], table: { isKept: boolean }) {
  const hasIds = table.isKept || (after[0]?.[3] ?? false) === before[0]?.[3];
  const name = (key: number, [value, id]: SqlValue[]) =>
    `${key} ${value} ${hasIds && id}`;
  const ids = before.flatMap(([rows], at) => rows.map((row) => name(at, row)));
  const unclaimed = Map.groupBy(ids, String);
  return after.every(([rows, columns, parent], position) => {
    const likeness = before.map(([, ...old], at) =>
      4 * +(old[0] === columns) + 2 * +(old[1] === parent) + +(at === position)
    );
    const key = likeness.indexOf(Math.max(...likeness));
    return rows.every((row) => unclaimed.get(name(key, row))?.pop());
  });
}
