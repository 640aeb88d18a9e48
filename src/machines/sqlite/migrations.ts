/**
 * Applies each migration once, however many members try at the same time.
 *
 * @module
 */
import { messageOf } from "../../contracts/errors.ts";
import { describeFound } from "../../util/option_checks.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import { normalize } from "./statements.ts";
import type { ExecOptions, Transaction } from "./types.ts";

const TABLE = "balsa_migrations";
/** With foreign keys on, rebuilding a table would delete the rows of its children. */
const REBUILD = /(?:^|; )(?:DROP TABLE|PRAGMA foreign_keys)\b/i;

/** See `migrate` of `Database`. */
export async function migrate(
  db: Transaction,
  scripts: readonly string[],
  { foreignKeys, ...wait }: ExecOptions,
): Promise<void> {
  if (!Array.isArray(scripts)) {
    throw new TypeError(
      `Cannot migrate: found ${describeFound(scripts)}, expected an array`,
    );
  }
  const texts = scripts.map(normalize);
  const countApplied = async () => {
    const schema = "SELECT 1 FROM sqlite_schema WHERE name = ?";
    if (await db.get(schema, [TABLE], wait) === undefined) return 0;
    const select = `SELECT sql FROM ${TABLE} ORDER BY number`;
    const rows = await db.all<{ sql: string }>(select, [], wait);
    const edited = rows.slice(0, texts.length)
      .findIndex(({ sql }, at) => normalize(sql) !== texts[at]);
    if (edited === -1) return rows.length;
    throw new RangeError(
      `Cannot migrate: migration ${
        edited + 1
      } differs from the applied one in the table ${TABLE}. Restore it, and append a new migration`,
    );
  };
  const appliedCount = await countApplied();
  for (const [at, script] of [...scripts.entries()].slice(appliedCount)) {
    const isRebuild = REBUILD.test(normalize(script));
    await db.transaction(async () => {
      if (await countApplied() > at) return;
      await db.exec(`CREATE TABLE IF NOT EXISTS ${TABLE} (
        number INTEGER PRIMARY KEY, sql TEXT NOT NULL, applied_at TEXT NOT NULL
      )`);
      await db.exec(script);
      if (isRebuild) await checkParents(db);
      const insert = `INSERT INTO ${TABLE} VALUES (?, ?, CURRENT_TIMESTAMP)`;
      await db.run(insert, [at + 1, script]);
    }, { ...wait, foreignKeys: foreignKeys ?? !isRebuild }).catch((error) => {
      if (!(error instanceof SqlError)) throw error;
      const message = `Cannot apply migration ${at + 1}: ${messageOf(error)}`;
      throw new SqlError(error.errcode, message);
    });
  }
}

/** SQLite's own check overlooks a missing parent table while the child is empty. */
async function checkParents(db: Transaction): Promise<void> {
  const broken = await db.get<{ child: string; parent: string }>(`
    SELECT name AS child, "table" AS parent
    FROM sqlite_schema, pragma_foreign_key_list(name)
    WHERE "table" COLLATE NOCASE NOT IN (SELECT name FROM sqlite_schema)`);
  if (broken === undefined) return;
  throw new SqlError(
    SQLITE.foreignKey,
    `FOREIGN KEY constraint failed: ${broken.child} refers to the missing table ${broken.parent}. To rebuild a table, create a new one, copy the rows, drop the old one, and then rename the new one`,
  );
}
