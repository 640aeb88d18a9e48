/**
 * Applies each migration once, however many members try at the same time.
 *
 * @module
 */
import { messageOf } from "../contracts/errors.ts";
import { describeFound } from "../util/describe_value.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import { normalize } from "./statements.ts";
import type { ExecOptions, Transaction } from "./types.ts";

const TABLE = "balsa_migrations";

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
    await db.transaction(async (tx) => {
      if (await countApplied(tx) > at) return;
      await tx.exec(`CREATE TABLE IF NOT EXISTS ${TABLE} (
        number INTEGER PRIMARY KEY, sql TEXT NOT NULL, applied_at TEXT NOT NULL
      )`);
      await runScript(tx, script);
      const insert = `INSERT INTO ${TABLE} VALUES (?, ?, CURRENT_TIMESTAMP)`;
      await tx.run(insert, [at + 1, script]);
    }, { ...wait, foreignKeys }).catch((error) => {
      if (!(error instanceof SqlError)) throw error;
      const message = `Cannot apply migration ${at + 1}: ${messageOf(error)}`;
      throw new SqlError(error.errcode, message);
    });
  }
}

/** SQLite's own check overlooks a missing parent table while the child is empty. */
async function runScript(tx: Transaction, script: string): Promise<void> {
  const listKeys = () =>
    tx.all<{ child: string; parent: string; isIntact: number }>(`
      SELECT name AS child, "table" AS parent,
        min("table" COLLATE NOCASE IN (SELECT name FROM sqlite_schema)) AS isIntact
      FROM sqlite_schema, pragma_foreign_key_list(name) GROUP BY name`);
  const intact = (await listKeys()).filter((it) => it.isIntact);
  await tx.exec(script);
  const broken = (await listKeys()).find(({ child, isIntact }) =>
    !isIntact && intact.some((it) => it.child === child)
  );
  if (broken === undefined) return;
  throw new SqlError(
    SQLITE.foreignKey,
    `FOREIGN KEY constraint failed: ${broken.child} refers to the missing table ${broken.parent}. To rebuild a table, create a new one, copy the rows, drop the old one, and then rename the new one`,
  );
}
