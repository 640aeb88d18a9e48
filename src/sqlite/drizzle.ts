/**
 * Connects Drizzle's `sqlite-proxy` driver to a database.
 *
 * @module
 */
import { isQuery } from "./statements.ts";
import type { RunResult, SqlValue, Transaction } from "./types.ts";

/** The first two arguments of `drizzle` from `drizzle-orm/sqlite-proxy`. */
export type DrizzleDriver = [
  execute: (
    sql: string,
    params: SqlValue[],
    method: string,
  ) => Promise<{ rows: unknown[] }>,
  batch: (
    queries: { sql: string; params: SqlValue[]; method: string }[],
  ) => Promise<{ rows: unknown[] }[]>,
];

/** The methods of Drizzle that {@linkcode connectDrizzle} adapts. */
export interface DrizzleMethods {
  /** Returns the rows of raw SQL. */
  all(query: never): unknown;
  /** Returns the first row of raw SQL. */
  get(query: never): unknown;
  /** Runs a transaction or savepoint. */
  transaction(callback: (tx: DrizzleMethods) => Promise<unknown>): unknown;
}

/**
 * Returns Drizzle for a database or a transaction. The callback of
 * `transaction` may run more than once.
 *
 * These are the differences from a driver for a local file:
 *
 * - A read may not see a write that you have not awaited.
 * - Raw `all` and `get` return objects, as with `better-sqlite3`, whereas
 *   `sqlite-proxy` returns arrays. In a `batch`, raw `all` still returns arrays,
 *   and raw `get` returns the first column.
 * - `run` returns `changes` and `lastInsertRowid`, although its type only
 *   declares `rows`.
 * - `UPDATE` and `DELETE` accept `LIMIT` only if the runtime's SQLite does.
 *
 * @example
 * ```ts
 * import { connectDrizzle, type Database } from "@balsa/raft/sqlite";
 * import { drizzle } from "drizzle-orm/sqlite-proxy";
 *
 * function connect(db: Database) {
 *   return connectDrizzle(db, (...driver) => drizzle(...driver, { logger: true }));
 * }
 * ```
 *
 * @param create Calls `drizzle` with your configuration. Each transaction gets
 * an instance of its own.
 */
export function connectDrizzle<Orm extends DrizzleMethods>(
  db: Transaction,
  create: (...driver: DrizzleDriver) => Orm,
): Orm {
  function adapt<T extends DrizzleMethods>(orm: T, target: Transaction): T {
    // The proxy driver needs arrays, but raw SQL returns objects with all others.
    let cached: Orm | undefined;
    const raw = () =>
      cached ??= create(...createDriver(target, { arrays: false }));
    orm.all = (query) => raw().all(query);
    orm.get = (query) => raw().get(query);
    orm.transaction = (callback) =>
      target.transaction((tx) => {
        const [execute, batch] = createDriver(tx, { arrays: true });
        // Drops the BEGIN, COMMIT and ROLLBACK that surround the callback.
        let isInCallback = false;
        const filter: typeof execute = (sql, ...rest) =>
          !isInCallback && /^(?:begin|commit|rollback)$/.test(sql)
            ? Promise.resolve({ rows: [] })
            : execute(sql, ...rest);
        return create(filter, batch).transaction(async (inner) => {
          isInCallback = true;
          try {
            const result = callback(adapt(inner, tx));
            if (typeof result?.then === "function") return await result;
            // Code written for a synchronous driver would commit despite a failed query.
            throw new TypeError(
              "Cannot run the transaction: its callback is synchronous. Make it async, and await every query",
            );
          } finally {
            isInCallback = false;
          }
        });
      });
    return orm;
  }
  return adapt(create(...createDriver(db, { arrays: true })), db);
}

function createDriver(
  db: Transaction,
  shape: { arrays: boolean },
): DrizzleDriver {
  return [
    async (sql, params, method) => {
      if (method === "run" || !isQuery(sql)) {
        return toResponse(await db.run(sql, params, shape), method);
      }
      const read = method === "get" ? "get" : "all";
      return { rows: await db[read](sql, params, shape) as unknown[] };
    },
    async (queries) => {
      const statements = queries.map((query) =>
        [query.sql, query.params] as const
      );
      const results = await db.batch(statements, shape);
      return results.map((result, at) =>
        toResponse(result, queries[at]?.method)
      );
    },
  ];
}

/** Despite its types, Drizzle expects no rows for `run`, and one for `get`. */
function toResponse({ rows, ...counts }: RunResult<unknown>, method?: string) {
  const response = method === "run"
    ? counts
    : { rows: method === "get" ? rows[0] : rows };
  return response as { rows: unknown[] };
}
