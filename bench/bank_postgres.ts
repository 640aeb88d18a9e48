/**
 * The bank in SQL. `bank_balsa.ts` is the counterpart.
 *
 * @module
 */
import postgres from "postgres";
import { until } from "../tests/support/waiting.ts";
import {
  ACCOUNTS,
  type Bank,
  type Booking,
  callerActions,
  FUNDS,
  type Ledger,
  PAGE_ROWS,
} from "./bank.ts";
import type { Actions } from "./member_process.ts";

// The function needs one round trip. It locks the accounts last, and in the order
// of their ids, so that it holds the locks briefly and never deadlocks.
const SCHEMA = `
  create table accounts (
    id int primary key,
    cents int not null check (cents >= 0)
  ) with (fillfactor = 80);
  create table history (
    id serial primary key,
    source int not null,
    target int not null,
    cents int not null check (cents > 0),
    at timestamptz not null default now()
  );
  create index on history (source, id);
  insert into accounts select id, ${FUNDS} from generate_series(0, ${ACCOUNTS} - 1) id;
  analyze accounts;
  create function transfer(s int, t int, c int) returns int language plpgsql as $$
  declare made int; change int := case when s < t then -c else c end;
  begin
    insert into history (source, target, cents) values (s, t, c) returning id into made;
    update accounts set cents = cents + change where id = least(s, t);
    update accounts set cents = cents - change where id = greatest(s, t);
    return made;
  end $$`;

// With the limit as a parameter, Postgres might plan each call again.
const PAGE =
  `select * from history where source = $1 order by id desc limit ${PAGE_ROWS}`;

/** Returns the actions of a process that calls Postgres. The primary is first. */
export function postgresClient(urls: string[]): Actions {
  const [primary = ""] = urls;
  const sql = postgres(primary, { max: 1 });
  const pools: Record<number, Bank> = {};
  return {
    ...callerActions((size) => pools[size] ??= openPool(primary, size)),
    open: () => sql.unsafe(SCHEMA),
    vacuum: () => sql`vacuum analyze`,
    settle: () => awaitStandbys(sql, urls.length - 1),
    ledgers: () => Promise.all(urls.map(readLedger)),
  };
}

/** Waits until the synchronous standbys have applied what the primary has. */
export async function awaitStandbys(
  sql: postgres.Sql,
  count: number,
): Promise<void> {
  const [flushed] = await sql`select pg_current_wal_flush_lsn() as lsn`;
  await until(async () => {
    const standbys = await sql`
      select from pg_stat_replication
      where sync_state = 'quorum' and replay_lsn >= ${flushed?.["lsn"]}`;
    return standbys.length === count;
  }, { what: "see both synchronous standbys catch up", everyMs: 50 });
}

function openPool(url: string, max: number): Bank {
  const sql = postgres(url, { max });
  return {
    transfer: (it) =>
      sql`select transfer(${it.source}, ${it.target}, ${it.cents})`,
    page: (source) => sql.unsafe<Booking[]>(PAGE, [source], { prepare: true }),
  };
}

async function readLedger(url: string): Promise<Ledger | undefined> {
  const sql = postgres(url, { max: 1 });
  const [ledger] = await sql<Ledger[]>`
    select (select json_agg(cents order by id) from accounts) as balances,
           (select count(*)::int from history) as transfers`;
  await sql.end();
  return ledger;
}
