/**
 * The SQL that Balsa, dqlite and Postgres all run in `sqlite.ts`.
 *
 * @module
 */
import * as z from "zod";
import { type LoadFigures, measureCalls } from "./load.ts";
import type { Actions } from "./member_process.ts";

const ACCOUNTS = 10_000;
const FUNDS = 1_000_000;
const CUSTOMERS = 1_000;
const ORDERS_EACH = 20;
const BODY_LENGTH = 100;

export type Values = readonly (number | string)[];

/** A way to run statements, whose parameters are written as `?`. */
export interface Statements {
  run(sql: string, values?: Values): Promise<unknown>;
  /** Returns each row as an array. */
  all(sql: string, values?: Values): Promise<readonly unknown[][]>;
}

/** A way to call a database. */
export interface SqlClient extends Statements {
  transaction(work: (tx: Statements) => Promise<void>): Promise<unknown>;
}

export interface SqlLoad {
  readonly work: "lookups" | "ranges" | "inserts" | "transfers";
  readonly callers: number;
  /** The size of a peer's pool. */
  readonly connections: number;
  /** True if Balsa reads without asking a quorum. */
  readonly isStale: boolean;
  readonly seconds: number;
  /** The load ends early after this number of calls. */
  readonly count?: number | undefined;
}

const LOAD: z.ZodType<SqlLoad> = z.object({
  work: z.enum(["lookups", "ranges", "inserts", "transfers"]),
  callers: z.int(),
  connections: z.int(),
  isStale: z.boolean(),
  seconds: z.number(),
  count: z.int().optional(),
});

/** The effect of writes. `moved` sums each account's id times its gain. */
export type Totals = [events: number, transfers: number, moved: number];

const BALANCE = "SELECT cents FROM accounts WHERE id = ?";
const ORDERS = "SELECT id, customer, cents FROM orders WHERE customer = ?";
const EVENT = "INSERT INTO events (body) VALUES (?)";
const ADD = "UPDATE accounts SET cents = cents + ? WHERE id = ?";
const RECORD = "INSERT INTO history (source, target, cents) VALUES (?, ?, ?)";
const TOTALS = `SELECT
  (SELECT count(*) FROM events),
  (SELECT count(*) FROM history),
  (SELECT sum(id * (cents - ${FUNDS})) FROM accounts)`;

/** Creates and fills the tables. `serial` is the type of a generated key. */
export async function createTables(
  db: Statements,
  serial = "INTEGER",
): Promise<void> {
  const numbers = (count: number) => `WITH RECURSIVE numbers(n) AS
      (SELECT 0 UNION ALL SELECT n + 1 FROM numbers WHERE n < ${count - 1})`;
  const statements = [
    `CREATE TABLE events (id ${serial} PRIMARY KEY, body TEXT)`,
    "CREATE TABLE accounts (id INTEGER PRIMARY KEY, cents INTEGER CHECK (cents >= 0))",
    `CREATE TABLE history (id ${serial} PRIMARY KEY, source INTEGER, target INTEGER, cents INTEGER)`,
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER, cents INTEGER)",
    "CREATE INDEX orders_by_customer ON orders (customer)",
    `${numbers(ACCOUNTS)} INSERT INTO accounts SELECT n, ${FUNDS} FROM numbers`,
    `${numbers(CUSTOMERS * ORDERS_EACH)}
      INSERT INTO orders SELECT n, n % ${CUSTOMERS}, n % 97 FROM numbers`,
  ];
  for (const sql of statements) await db.run(sql);
}

export async function readTotals(db: Statements): Promise<number[]> {
  return (await db.all(TOTALS)).flat().map(Number);
}

/** `load` calls the database, and `acknowledged` returns what all loads changed. */
export function sqlActions(clientOf: (load: SqlLoad) => SqlClient): Actions {
  const changes: Totals = [0, 0, 0];
  const insert = async (db: SqlClient) => {
    await db.run(EVENT, [`${Math.random()}`.padEnd(BODY_LENGTH, "x")]);
    changes[0]++;
  };
  const transfer = async (db: SqlClient) => {
    const source = below(ACCOUNTS);
    const target = (source + 1 + below(ACCOUNTS - 1)) % ACCOUNTS;
    const cents = 1 + below(100);
    await db.transaction((tx) => move(tx, source, target, cents));
    changes[1]++;
    changes[2] += (target - source) * cents;
  };
  const load = (input: unknown): Promise<LoadFigures> => {
    const given = LOAD.parse(input);
    const { callers, count = Infinity, seconds, work } = given;
    const db = clientOf(given);
    const call = {
      lookups: () => readBalance(db, below(ACCOUNTS)),
      ranges: () => readOrders(db, below(CUSTOMERS)),
      inserts: () => insert(db),
      transfers: () => transfer(db),
    }[work];
    return measureCalls(Array(callers).fill(call), { count, seconds });
  };
  return { load, acknowledged: () => changes };
}

async function move(
  tx: Statements,
  source: number,
  target: number,
  cents: number,
): Promise<void> {
  if (await readBalance(tx, source) < cents) {
    throw new Error(`Account ${source} has insufficient funds`);
  }
  // In the order of the ids, so that Postgres never deadlocks.
  const change = source < target ? -cents : cents;
  await tx.run(ADD, [change, Math.min(source, target)]);
  await tx.run(ADD, [-change, Math.max(source, target)]);
  await tx.run(RECORD, [source, target, cents]);
}

async function readBalance(db: Statements, id: number): Promise<number> {
  const rows = await db.all(BALANCE, [id]);
  const cents = rows[0]?.[0];
  if (typeof cents === "number") return cents;
  throw new Error(`Wrong balance of account ${id}: ${JSON.stringify(rows)}`);
}

async function readOrders(db: Statements, customer: number): Promise<void> {
  const rows = await db.all(ORDERS, [customer]);
  const isOwn = (row: readonly unknown[]) => row[1] === customer;
  if (rows.length === ORDERS_EACH && rows.every(isOwn)) return;
  throw new Error(`Wrong orders of ${customer}: ${JSON.stringify(rows)}`);
}

function below(limit: number): number {
  return Math.floor(Math.random() * limit);
}
