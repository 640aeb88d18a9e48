/**
 * Applies each migration once, however many members try at the same time.
 *
 * A script runs as on plain SQLite, and only its result is validated. It is atomic
 * because its round is: the other members get all of its commits or none.
 *
 * @module
 */
import { findControl } from "../codec/sql_text.ts";
import { messageOf } from "../contracts/errors.ts";
import { isObject } from "../util/is_object.ts";
import type { Connection } from "./connection.ts";
import { findDefects } from "./defects.ts";
import type { ForeignKeys } from "./foreign_keys.ts";
import { Script } from "./operator.ts";
import { SqlError, withPlace } from "./sql_error.ts";
import {
  bind,
  normalize,
  parseStatement,
  split,
  type Statement,
} from "./statements.ts";
import type { DrizzleMigration, SqlValue } from "./types.ts";

export type MigrationList = readonly string[] | readonly DrizzleMigration[];

/** A list of migrations, and the table that records the applied ones. */
interface History {
  readonly table: string;
  readonly columns: string;
  /** The column that identifies a migration. */
  readonly key: string;
  readonly scripts: readonly string[];
  countApplied(keys: SqlValue[]): number;
  record(at: number): Statement;
}

/** Scripts that may need to commit along the way, which costs a scan for orphans. */
const MAY_COMMIT = /foreign_keys|\bdrop\b|\bvacuum\b/i;

export function toHistory(migrations: MigrationList): History {
  return migrations.every((migration) =>
      isObject(migration) && Array.isArray(migration["sql"])
    )
    ? drizzleHistory(migrations as readonly DrizzleMigration[])
    : scriptHistory(migrations as readonly string[]);
}

export function selectKeys({ key, table }: History): string {
  return `SELECT ${key} FROM ${table} ORDER BY rowid`;
}

/**
 * Applies the next script, and further ones until the database is sound again.
 * Returns the number of applied migrations.
 */
export function applyNext(
  connection: Connection,
  migrations: MigrationList,
  { foreignKeys }: { readonly foreignKeys: boolean },
): number {
  const history = toHistory(migrations);
  const { columns, scripts, table } = history;
  const keys = connection.begin({ isIsolated: true });
  connection.control(`CREATE TABLE IF NOT EXISTS ${table} (${columns})`);
  let at = history.countApplied(connection.query(selectKeys(history)).flat());
  if (at >= scripts.length) return at;
  if (
    !foreignKeys || scripts.slice(at).some((script) => MAY_COMMIT.test(script))
  ) {
    keys.allowSwitching();
  }
  const oldDefects = findDefects(connection);
  const hasTemporaries = () =>
    connection.control("SELECT 1 FROM sqlite_temp_schema").length > 0;
  let failedAt: number | undefined;
  let areKeysOn = foreignKeys;
  try {
    for (;; at++) {
      keys.switchTo(areKeysOn);
      runScript(connection, keys, scripts[at] as string);
      // If this script has turned foreign keys off, the next script may rely on
      // that.
      areKeysOn = foreignKeys && keys.areExpected;
      keys.switchTo(true);
      connection.run(history.record(at));
      const isLast = at === scripts.length - 1;
      try {
        keys.checkCommit();
        for (const [reason, defect] of findDefects(connection)) {
          if (!oldDefects.has(reason)) throw defect;
        }
        failedAt = undefined;
        const hasLeftState = areKeysOn !== foreignKeys || hasTemporaries();
        if (!isLast && hasLeftState) continue;
        connection.control("COMMIT");
        return at + 1;
      } catch (error) {
        failedAt ??= at;
        if (!isLast && !connection.failure) continue;
        at = failedAt;
        throw error;
      }
    }
  } catch (error) {
    if (!(error instanceof SqlError)) throw error;
    let message = `Cannot apply migration ${at + 1}: ${error.message}`;
    if (at === 0 && message.includes("already exists")) {
      message +=
        `. No applied migration is recorded in ${table}. To adopt an existing schema, move its history there, or use CREATE ... IF NOT EXISTS`;
    }
    throw new SqlError(error.errcode, message);
  }
}

function runScript(connection: Connection, keys: ForeignKeys, text: string) {
  const script = new Script(connection);
  const statements = [...split(text)];
  for (const [at, [sql, tokens]] of statements.entries()) {
    const control = findControl(tokens);
    // As in SQLite, this PRAGMA does nothing in the script's own transaction.
    if (script.isOpen && /^pragma\b.*\bforeign_keys\b/is.test(sql)) continue;
    try {
      if (control !== undefined) script.control(control);
      else if (/^vacuum(?: main)?$/i.test(tokens.join(" "))) {
        keys.runOutsideTransaction("VACUUM");
      } else script.run(bind(sql, tokens, [])[0], "all");
    } catch (error) {
      // A commit along the way has released all savepoints.
      const isRelease = control === "commit" || /^release\b/i.test(sql);
      if (isRelease && /^no such savepoint/.test(messageOf(error))) continue;
      throw withPlace(error, at, statements.length);
    }
    if (control !== undefined && !script.isOpen) keys.stopDeferring();
    keys.switchTo();
  }
  script.finish();
}

function scriptHistory(scripts: readonly string[]): History {
  const table = "balsa_migrations";
  const texts = scripts.map(normalize);
  const insert = `INSERT INTO ${table} VALUES (?, ?, CURRENT_TIMESTAMP)`;
  return {
    table,
    columns:
      "number INTEGER PRIMARY KEY, sql TEXT NOT NULL, applied_at TEXT NOT NULL",
    key: "sql",
    scripts,
    countApplied(applied) {
      const edited = applied.slice(0, texts.length)
        .findIndex((sql, at) => normalize(String(sql)) !== texts[at]);
      if (edited === -1) return applied.length;
      throw new RangeError(
        `Cannot migrate: migration ${
          edited + 1
        } differs from the applied one in the table ${table}. Restore it, and append a new migration`,
      );
    },
    record: (at) => parseStatement(insert, [at + 1, scripts[at] as string]),
  };
}

/** Uses Drizzle's own table, so that a database can move to and from Balsa. */
function drizzleHistory(migrations: readonly DrizzleMigration[]): History {
  const table = "__drizzle_migrations";
  const times = migrations.map((migration) => migration.folderMillis);
  if (new Set(times).size < times.length) {
    throw new RangeError(
      'Cannot migrate: two migrations have the same timestamp. Change "when" of the later one in _journal.json',
    );
  }
  return {
    table,
    columns: "id SERIAL PRIMARY KEY, hash text NOT NULL, created_at numeric",
    scripts: migrations.map((migration) => migration.sql.join("\n;")),
    key: "created_at",
    countApplied(keys) {
      const applied = keys.map(Number);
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
    record(at) {
      const { folderMillis, hash } = migrations[at] as DrizzleMigration;
      const insert = `INSERT INTO ${table} (hash, created_at) VALUES (?, ?)`;
      return parseStatement(insert, [hash, folderMillis]);
    },
  };
}
