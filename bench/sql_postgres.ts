/**
 * Runs the work of `sql_work.ts` on Postgres, with prepared statements.
 *
 * @module
 */
import postgres from "postgres";
import { awaitStandbys } from "./bank_postgres.ts";
import type { Actions } from "./member_process.ts";
import {
  createTables,
  readTotals,
  sqlActions,
  type SqlClient,
  type Statements,
  type Values,
} from "./sql_work.ts";

/** Returns the actions of a process that calls Postgres. The primary is first. */
export function postgresSqlClient(urls: string[]): Actions {
  const [primary = ""] = urls;
  const control = postgres(primary, { max: 1 });
  const pools: Record<number, SqlClient> = {};
  return {
    ...sqlActions(({ connections }) =>
      pools[connections] ??= openPool(primary, connections)
    ),
    async create() {
      await createTables(statementsOf(control), "SERIAL");
      await control`vacuum analyze accounts, orders`;
    },
    settle: () => awaitStandbys(control, urls.length - 1),
    totals: () => Promise.all(urls.map((url) => readTotals(openPool(url, 1)))),
  };
}

function openPool(url: string, max: number): SqlClient {
  const sql = postgres(url, { max });
  return {
    ...statementsOf(sql),
    transaction: (work) => sql.begin((tx) => work(statementsOf(tx))),
  };
}

/** Each statement with Postgres's parameters: `$1`, `$2` and so on. */
const numbered: Record<string, string> = {};

function statementsOf(sql: Pick<postgres.Sql, "unsafe">): Statements {
  const all = (text: string, values: Values = []) => {
    let count = 0;
    numbered[text] ??= text.replaceAll("?", () => `$${++count}`);
    return sql.unsafe(numbered[text], [...values], { prepare: true }).values();
  };
  return { run: all, all };
}
