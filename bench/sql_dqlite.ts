/**
 * Runs the work of `sql_work.ts` on dqlite, with prepared statements.
 *
 * @module
 */
import { until } from "../tests/support/waiting.ts";
import { DqliteConnection } from "./dqlite_connection.ts";
import type { Actions } from "./member_process.ts";
import {
  createTables,
  readTotals,
  sqlActions,
  type SqlClient,
  type Statements,
} from "./sql_work.ts";

/** Returns the actions of a process that calls dqlite's leader. */
export async function dqliteClient(addresses: string[]): Promise<Actions> {
  const leader = await new DqliteConnection(addresses[0] ?? "").leader();
  const control = new DqliteConnection(leader);
  // A server joins as a spare, which no commit would wait for.
  await until(async () => await control.countVoters() === addresses.length, {
    what: "see all dqlite servers vote",
    everyMs: 100,
  });
  const pools: Record<number, SqlClient> = {};
  return {
    ...sqlActions(({ connections }) =>
      pools[connections] ??= openPool(leader, connections)
    ),
    create: () => createTables(control),
    // Only the leader runs SQL.
    totals: async () => [await readTotals(control)],
  };
}

function openPool(address: string, length: number): SqlClient {
  const idle = Array.from({ length }, () => new DqliteConnection(address));
  const waiting: ((connection: DqliteConnection) => void)[] = [];
  const borrow = async <T>(use: (db: Statements) => Promise<T>): Promise<T> => {
    const connection = idle.pop() ??
      await new Promise<DqliteConnection>((take) => waiting.push(take));
    const result = await use(connection);
    const next = waiting.shift();
    if (next === undefined) idle.push(connection);
    else next(connection);
    return result;
  };
  return {
    run: (sql, values) => borrow((db) => db.run(sql, values)),
    all: (sql, values) => borrow((db) => db.all(sql, values)),
    // An error ends the benchmark, so nothing rolls back.
    transaction: (work) =>
      borrow(async (db) => {
        await db.run("BEGIN");
        await work(db);
        await db.run("COMMIT");
      }),
  };
}
