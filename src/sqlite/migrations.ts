/**
 * Applies each migration once, however many members try at the same time.
 *
 * @module
 */
import { messageOf } from "../contracts/errors.ts";
import { describeFound } from "../util/describe_value.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import { dropsTable, normalize, parseScript } from "./statements.ts";
import type { ExecOptions, Transaction } from "./types.ts";

const TABLE = "balsa_migrations";
/** Generated migrations disable foreign keys themselves. */
const SETS_KEYS = /^PRAGMA\s+foreign_keys\b/i;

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
  const countApplied = async (view: Transaction) => {
    const schema = "SELECT 1 FROM sqlite_schema WHERE name = ?";
    if (await view.get(schema, [TABLE], wait) === undefined) return 0;
    const select = `SELECT sql FROM ${TABLE} ORDER BY number`;
    const rows = await view.all<{ sql: string }>(select, [], wait);
    const edited = rows.slice(0, texts.length)
      .findIndex(({ sql }, at) => normalize(sql) !== texts[at]);
    if (edited === -1) return rows.length;
    throw new RangeError(
      `Cannot migrate: migration ${
        edited + 1
      } differs from the applied one in the table ${TABLE}. Restore it, and append a new migration`,
    );
  };
  const appliedCount = await countApplied(db);
  for (const [at, script] of [...scripts.entries()].slice(appliedCount)) {
    const isRebuild = parseScript(script).some((it) =>
      dropsTable(it) || SETS_KEYS.test(it[0])
    );
    await db.transaction(async (tx) => {
      if (await countApplied(tx) > at) return;
      await tx.exec(`CREATE TABLE IF NOT EXISTS ${TABLE} (
        number INTEGER PRIMARY KEY, sql TEXT NOT NULL, applied_at TEXT NOT NULL
      )`);
      await tx.exec(script);
      if (isRebuild) await checkParents(tx);
      const insert = `INSERT INTO ${TABLE} VALUES (?, ?, CURRENT_TIMESTAMP)`;
      await tx.run(insert, [at + 1, script]);
    }, { ...wait, foreignKeys: foreignKeys ?? !isRebuild }).catch((error) => {
      if (!(error instanceof SqlError)) throw error;
      const message = `Cannot apply migration ${at + 1}: ${messageOf(error)}`;
      throw new SqlError(error.errcode, message);
    });
  }
}

/** SQLite's own check overlooks a missing parent table while the child is empty. */
async function checkParents(tx: Transaction): Promise<void> {
  const broken = await tx.get<{ child: string; parent: string }>(`
    SELECT name AS child, "table" AS parent
    FROM sqlite_schema, pragma_foreign_key_list(name)
    WHERE "table" COLLATE NOCASE NOT IN (SELECT name FROM sqlite_schema)`);
  if (broken === undefined) return;
  throw new SqlError(
    SQLITE.foreignKey,
    `FOREIGN KEY constraint failed: ${broken.child} refers to the missing table ${broken.parent}. To rebuild a table, create a new one, copy the rows, drop the old one, and then rename the new one`,
  );
}
