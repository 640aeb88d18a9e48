/**
 * Applies each migration once, however many members try at the same time.
 *
 * @module
 */
import { describeFound } from "../util/describe_value.ts";
import { SqlError, SQLITE } from "./sql_error.ts";
import { normalize } from "./statements.ts";
import type {
  DrizzleMigration,
  ExecOptions,
  Row,
  Transaction,
} from "./types.ts";

/** A list of migrations, and the table that records the applied ones. */
interface History {
  readonly table: string;
  readonly columns: string;
  readonly scripts: readonly string[];
  countApplied(rows: Row[]): number;
  record(tx: Transaction, at: number): Promise<unknown>;
}

/** See `migrate` of `Database`. */
export async function migrate(
  db: Transaction,
  migrations: readonly string[] | readonly DrizzleMigration[],
  { foreignKeys, ...wait }: ExecOptions,
): Promise<void> {
  if (!Array.isArray(migrations)) {
    throw new TypeError(
      `Cannot migrate: found ${describeFound(migrations)}, expected an array`,
    );
  }
  const history = migrations.every((it) => Array.isArray(it?.sql))
    ? drizzleHistory(migrations)
    : scriptHistory(migrations);
  const { columns, scripts, table } = history;
  const countApplied = async (view: Transaction) => {
    const schema = "SELECT 1 FROM sqlite_schema WHERE name = ?";
    if (await view.get(schema, [table], wait) === undefined) return 0;
    const select = `SELECT * FROM ${table} ORDER BY rowid`;
    return history.countApplied(await view.all(select, [], wait));
  };
  const appliedCount = await countApplied(db);
  for (const [at, script] of [...scripts.entries()].slice(appliedCount)) {
    await db.transaction(async (tx) => {
      if (await countApplied(tx) > at) return;
      await tx.exec(`CREATE TABLE IF NOT EXISTS ${table} (${columns})`);
      await runScript(tx, script);
      await history.record(tx, at);
    }, { ...wait, foreignKeys }).catch((error) => {
      if (!(error instanceof SqlError)) throw error;
      let message = `Cannot apply migration ${at + 1}: ${error.message}`;
      if (at === 0 && message.includes("already exists")) {
        message +=
          `. No applied migration is recorded in ${table}. To adopt an existing schema, move its history there, or use CREATE ... IF NOT EXISTS`;
      }
      throw new SqlError(error.errcode, message);
    });
  }
}

function scriptHistory(scripts: readonly string[]): History {
  const table = "balsa_migrations";
  const texts = scripts.map(normalize);
  const insert = `INSERT INTO ${table} VALUES (?, ?, CURRENT_TIMESTAMP)`;
  return {
    table,
    columns:
      "number INTEGER PRIMARY KEY, sql TEXT NOT NULL, applied_at TEXT NOT NULL",
    scripts,
    countApplied(rows) {
      const edited = rows.slice(0, texts.length)
        .findIndex(({ sql }, at) => normalize(String(sql)) !== texts[at]);
      if (edited === -1) return rows.length;
      throw new RangeError(
        `Cannot migrate: migration ${
          edited + 1
        } differs from the applied one in the table ${table}. Restore it, and append a new migration`,
      );
    },
    record: (tx, at) => tx.run(insert, [at + 1, scripts[at] as string]),
  };
}

/** Uses Drizzle's own table, so that a database can move to and from Balsa. */
function drizzleHistory(migrations: readonly DrizzleMigration[]): History {
  const table = "__drizzle_migrations";
  const times = migrations.map((it) => it.folderMillis);
  if (new Set(times).size < times.length) {
    throw new RangeError(
      'Cannot migrate: two migrations have the same timestamp. Change "when" of the later one in _journal.json',
    );
  }
  return {
    table,
    columns: "id SERIAL PRIMARY KEY, hash text NOT NULL, created_at numeric",
    scripts: migrations.map((it) => it.sql.join("\n;")),
    countApplied(rows) {
      const applied = rows.map((row) => Number(row["created_at"]));
      // Merging branches can leave the timestamps out of order.
      const isApplied = times.map((time) => applied.includes(time));
      const count = isApplied.lastIndexOf(true) + 1;
      // Squashing replaces all or the oldest migrations with unrecorded ones.
      if (count === 0) {
        return times.findLastIndex((time) => time < Math.max(...applied)) + 1;
      }
      const isSquashed = !times.includes(applied[0] as number);
      const start = isSquashed ? isApplied.indexOf(true) : 0;
      const skipped = isApplied.slice(0, count).indexOf(false, start);
      if (skipped === -1) return count;
      throw new RangeError(
        `Cannot migrate: migration ${
          skipped + 1
        } was never applied, but a later one was. Move it to the end of _journal.json or, if the database has its changes, add a row with created_at = ${
          times[skipped]
        } to ${table}`,
      );
    },
    record(tx, at) {
      const { folderMillis, hash } = migrations[at] as DrizzleMigration;
      const insert = `INSERT INTO ${table} (hash, created_at) VALUES (?, ?)`;
      return tx.run(insert, [hash, folderMillis]);
    },
  };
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
