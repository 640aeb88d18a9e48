/**
 * The foreign keys of one transaction.
 *
 * SQLite cannot switch them inside a transaction, and every call is one. So a
 * call begins with the keys on, and starts over with them off if the authorizer
 * shows that it needs to. Statements that would then miss a cascade are refused.
 *
 * @module
 */
import { SqlError, SQLITE } from "./sql_error.ts";
import type { SqlValue } from "./types.ts";

/** What the authorizer has reported about a statement. */
export interface Effects {
  readonly written: Set<string>;
  dropped?: string;
  pragma?: readonly [name: string, value: string];
}

type Query = (sql: string, ...values: string[]) => SqlValue[][];
type Orphans = readonly [table: string, rootPage: unknown, count: number];

const TRUE = /^(?:on|yes|true|0*[1-9]\d*)$/i;
/** For each key that refers to a table: a query for a row that uses the key. */
const REFERENCES = `
  SELECT s.name,
    format('SELECT 1 FROM "%w" WHERE %s LIMIT 1', s.name,
      group_concat(format('"%w" NOTNULL', k."from"), ' AND ')),
    k.on_delete <> 'NO ACTION' OR k.on_update <> 'NO ACTION'
  FROM sqlite_schema s, pragma_foreign_key_list(s.name) k
  WHERE s.type = 'table' AND k."table" = ? COLLATE NOCASE GROUP BY s.name, k.id`;

export class ForeignKeys {
  /** True if a statement was refused only because the keys are on. */
  mustBeOff = false;
  readonly areOn: boolean;
  readonly #query: Query;
  /** The setting that the application's SQL expects at this point. */
  #areExpected: boolean;
  /** True if SQLite may have missed a violation. */
  #mustCheck: boolean;
  /** Violations that are not this transaction's fault, as in an imported file. */
  #oldOrphans: Orphans[] | undefined;

  constructor(query: Query, areOn: boolean, areExpected: boolean) {
    this.#query = query;
    this.areOn = areOn;
    this.#areExpected = areExpected;
    this.#mustCheck = !areOn;
    if (!areOn) this.#oldOrphans = this.#countOrphans();
  }

  /** Must be called between preparing a statement and running it. */
  checkStatement({ dropped, pragma, written }: Effects): void {
    if (pragma !== undefined) this.#checkPragma(...pragma);
    else if (dropped !== undefined) this.#checkDrop(dropped);
    else if (this.#areExpected && !this.areOn) {
      for (const table of written) this.#checkWrite(table);
    }
  }

  checkCommit(): void {
    if (!this.#mustCheck) return;
    const old = this.#oldOrphans ?? [];
    for (const [table, rootPage, count] of this.#countOrphans()) {
      // A rebuilt table keeps its name, and a renamed one its root page.
      const before = old.find(([name]) => name === table) ??
        old.find(([, page]) => page === rootPage);
      if (count <= (before?.[2] ?? 0)) continue;
      throw new SqlError(
        SQLITE.foreignKey,
        count === Infinity
          ? `FOREIGN KEY constraint failed: ${table} refers to columns that are not a unique key`
          : `FOREIGN KEY constraint failed: a row of ${table} has no parent`,
      );
    }
  }

  #checkPragma(name: string, value: string): void {
    if (name === "defer_foreign_keys") {
      this.#oldOrphans ??= this.#countOrphans();
      // Switching this PRAGMA off makes SQLite forget the deferred violations.
      this.#mustCheck ||= !TRUE.test(value);
    }
    if (name !== "foreign_keys") return;
    this.#areExpected = TRUE.test(value);
    if (this.#areExpected || !this.areOn) return;
    this.mustBeOff = true;
    throw new SqlError(
      SQLITE.auth,
      "Cannot switch foreign keys off here. Put the PRAGMA in one script with the statements that need it, or pass { foreignKeys: false }",
    );
  }

  /** With the keys on, rebuilding a table would cascade to its child rows. */
  #checkDrop(table: string): void {
    if (!this.areOn) return;
    const [child] = this.#findChildren(table).find(([it]) => it !== table) ??
      [];
    if (child === undefined) return;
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
      `Cannot write to ${table}: the change would not cascade to ${child}, because another part of the transaction needs foreign keys off. Move the statement to its own call or migration, or put PRAGMA foreign_keys = OFF before it`,
    );
  }

  #findChildren(table: string): SqlValue[][] {
    return this.#query(REFERENCES, table)
      .filter(([, select]) => this.#query(String(select)).length > 0);
  }

  #countOrphans(): Orphans[] {
    const tables =
      "SELECT name, rootpage FROM sqlite_schema WHERE type = 'table'";
    const count = "SELECT count(*) FROM pragma_foreign_key_check(?)";
    return this.#query(tables).map(([name, rootPage]) => {
      const table = String(name);
      try {
        return [table, rootPage, Number(this.#query(count, table)[0]?.[0])];
      } catch (error) {
        if (!/foreign key mismatch/.test(String(error))) throw error;
        return [table, rootPage, Infinity];
      }
    });
  }
}
