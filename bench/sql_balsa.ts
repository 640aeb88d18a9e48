/**
 * A member of a replicated SQLite database, which calls the database itself.
 *
 * @module
 */
import type * as sqlite from "@balsa/raft/sqlite";
import type { Place, Served } from "./member_process.ts";
import {
  createTables,
  readTotals,
  sqlActions,
  type Statements,
} from "./sql_work.ts";

/** `library` is the URL of a bundle of `@balsa/raft/sqlite`, from any checkout. */
export async function startSqlMember(
  place: Place,
  library: string,
): Promise<Served> {
  const { openDatabase }: typeof sqlite = await import(library);
  const db = await openDatabase({ ...place, log: false });
  const actions = {
    ...sqlActions(({ isStale }) => ({
      ...statementsOf(db, isStale ? { consistency: "stale" } : {}),
      transaction: (work) => db.transaction((tx) => work(statementsOf(tx))),
    })),
    create: () => createTables(statementsOf(db)),
    totals: () => readTotals(statementsOf(db)),
  };
  return { member: db.group, actions };
}

function statementsOf(
  db: sqlite.Transaction,
  read: sqlite.QueryOptions = {},
): Statements {
  const options = { ...read, arrays: true };
  return {
    run: (sql, values) => db.run(sql, values),
    all: (sql, values) => db.all<unknown[]>(sql, values, options),
  };
}
