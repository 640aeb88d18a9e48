/** Drizzle on a replicated database. Copy this file into your program. */
import type { Database, SqlValue, Transaction } from "@balsa/raft/sqlite";
import { type DrizzleConfig, TransactionRollbackError } from "drizzle-orm";
import { readMigrationFiles } from "drizzle-orm/migrator";
import { drizzle, type SqliteRemoteDatabase } from "drizzle-orm/sqlite-proxy";

/** Returns Drizzle for `db`. The callback of a transaction may run more than once. */
export function drizzleOf<
  Schema extends Record<string, unknown> = Record<string, never>,
>(
  db: Database | Transaction,
  config: DrizzleConfig<Schema> = {},
): SqliteRemoteDatabase<Schema> {
  const orm = drizzle(
    (sql, values, method) => execute(db, sql, values, method),
    (queries) =>
      db.transaction(async (tx) => {
        const results = [];
        for (const { sql, params, method } of queries) {
          results.push(await execute(tx, sql, params, method));
        }
        return results;
      }),
    config,
  );
  // Drizzle's own method would send BEGIN and SAVEPOINT, which are refused.
  orm.transaction = (callback) =>
    db.transaction((tx) => {
      const inner: unknown = Object.assign(drizzleOf(tx, config), { rollback });
      return callback(inner as Parameters<typeof callback>[0]);
    });
  return orm;
}

/** Returns the scripts of `drizzle-kit generate`, for `db.migrate`. */
export function readMigrations(migrationsFolder: string): string[] {
  return readMigrationFiles({ migrationsFolder }).map(({ sql }) =>
    sql.join("\n;")
  );
}

async function execute(
  db: Database | Transaction,
  sql: string,
  values: SqlValue[],
  method: string,
): Promise<{ rows: unknown[] }> {
  // The method does not tell: INSERT … RETURNING also comes as "all" or "get".
  // In doubt, use `run`, which returns the rows of any statement.
  const isRead = /^\s*select\b/i.test(sql) ||
    /^\s*with\b/i.test(sql) && !/\b(?:into|update|delete)\b/i.test(sql);
  const result = isRead
    ? { rows: await db.all<SqlValue[]>(sql, values, { arrays: true }) }
    : await db.run<SqlValue[]>(sql, values, { arrays: true });
  // Despite its types, Drizzle expects undefined if "get" finds no row.
  return method === "get" ? { rows: result.rows[0] as unknown[] } : result;
}

function rollback(): never {
  throw new TransactionRollbackError();
}
