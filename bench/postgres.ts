/**
 * Compares Balsa with Postgres on the work in `bank.ts`, and checks the state of
 * all six servers afterwards.
 *
 * @module
 */
import { deepStrictEqual } from "node:assert";
import * as z from "zod";
import { ACCOUNTS, type BankLoad, FUNDS, type Ledger } from "./bank.ts";
import type { LoadFigures } from "./load.ts";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { startPostgres } from "./postgres_servers.ts";
import { type Runtime, startBench, withEntry } from "./processes.ts";
import {
  type Context,
  loadFigures,
  requestTable,
  type Row,
} from "./servers.ts";
import { spread, sum, type Table } from "./stats.ts";

export type Ask = (action: string, input?: unknown) => Promise<unknown>;
type Load = Pick<BankLoad, "callers" | "work">;

/** A process that makes calls. */
interface Caller {
  readonly name: string;
  readonly ask: Ask;
  readonly connections: number;
  /** Waits for the replicas, which would otherwise slow down the next subject. */
  readonly settle: () => Promise<unknown>;
}

/** Pages come first, so that both databases have a history of the same size. */
const LOADS: readonly Load[] = [
  { work: "pages", callers: 64 },
  { work: "pages", callers: 1 },
  { work: "transfers", callers: 64 },
  { work: "hot transfers", callers: 64 },
  { work: "transfers", callers: 1 },
];
/** More connections share more flushes, but also compete for locks and cores. */
export const POOL_SIZES: readonly number[] = [4, 16, 64];
const WARMUP_SECONDS = 2;

const LEDGER: z.ZodType<Ledger> = z.object({
  balances: z.array(z.int()),
  transfers: z.int(),
});

export async function measurePostgres(context: Context): Promise<Table[]> {
  await using servers = await startPostgres(context.directory);
  const runtime = withEntry(context.runtime, "bench/bank_entry.ts");
  await using cluster = await MemberCluster
    .start({ ...context, runtime }, "bankMember", {});
  const member = (id: number): Ask => (...request) =>
    cluster.ask(id, ...request);
  const askAll = (action: string) =>
    Promise.all(IDS.map((id) => cluster.ask(id, action)));
  await askAll("stopProbe");
  const leader = await cluster.leader();
  const { term } = await cluster.status(leader);
  const url = await cluster.ask(leader, "url");
  await using remote = startClient(runtime, "balsaClient", [url]);
  await using sql = startClient(runtime, "postgresClient", servers.urls);
  const postgres: Caller = {
    name: `Postgres ${servers.version}`,
    ask: sql.ask,
    connections: 16,
    settle: () => sql.ask("settle"),
  };
  const balsa = (name: string, ask: Ask, connections = 1): Caller => (
    { name: `Balsa, ${name}`, ask, connections, settle: () => cluster.settle() }
  );
  const client = balsa("one client", remote.ask);
  await Promise.all([cluster.ask(leader, "open"), sql.ask("open")]);
  for (const caller of [postgres, client]) {
    await send(context, caller, { work: "fill", callers: 64 });
  }
  await sql.ask("vacuum");

  const rows: Row[] = [];
  for (const load of LOADS) {
    rows.push(
      ...await compare(context, load, postgres, [
        client,
        ...load.callers > 1
          ? [balsa("a client each", remote.ask, load.callers)]
          : [],
        balsa("on the leader", member(leader)),
        balsa("on a follower", member(leader % IDS.length + 1)),
      ]),
    );
  }
  await checkLedgers(await sql.ask("ledgers"), [sql.ask]);
  await checkLedgers(await askAll("ledger"), [remote.ask, ...IDS.map(member)]);
  if (!context.isQuick && (await cluster.status(leader)).term !== term) {
    throw new Error("Cannot tell leader from follower: there was an election");
  }
  return [requestTable("Postgres", rows, postgres.name)];
}

/** Starts a process that calls the servers at `urls`. */
export function startClient(
  runtime: Runtime,
  command: string,
  urls: readonly unknown[],
): AsyncDisposable & { readonly ask: Ask } {
  const child = startBench(runtime, command, urls);
  return {
    ask: (action, input) => child.ask({ action, input }),
    [Symbol.asyncDispose]: () => child.stop(),
  };
}

/** Lets the callers take turns. Of Postgres's pools, only the fastest counts. */
async function compare(
  context: Context,
  load: Load,
  postgres: Caller,
  others: readonly Caller[],
): Promise<Row[]> {
  const label = `${load.work}, ${load.callers}`;
  const newRow = (it: Caller): Caller & Row => ({ ...it, label, rounds: [] });
  const pools = (load.callers === 1 ? [1] : POOL_SIZES)
    .map((connections) => newRow({ ...postgres, connections }));
  const rows = others.map(newRow);
  const all = [...rows, ...pools];
  if (!context.isQuick) {
    const warmup = { ...context, seconds: WARMUP_SECONDS };
    for (const row of all) await send(warmup, row, load);
  }
  for (let round = 0; round < context.rounds; round++) {
    for (const row of all) row.rounds.push(await send(context, row, load));
  }
  const rate = (row: Row) =>
    spread(row.rounds.map((it) => it.perSecond)).median;
  return [...rows, pools.reduce((a, b) => rate(b) > rate(a) ? b : a)];
}

async function send(
  { isQuick, seconds }: Context,
  { ask, connections, settle }: Caller,
  load: Load,
): Promise<LoadFigures> {
  const pagedAccounts = isQuick ? 20 : 1_000;
  const input: BankLoad = { ...load, connections, pagedAccounts, seconds };
  const figures = loadFigures.parse(await ask("load", input));
  await settle();
  // The CPU time covers only the caller's process.
  return { ...figures, cpuUs: [] };
}

/** Throws unless each server holds exactly the acknowledged transfers. */
async function checkLedgers(
  ledgers: unknown,
  callers: readonly Ask[],
): Promise<void> {
  const changes = z.array(LEDGER)
    .parse(await Promise.all(callers.map((ask) => ask("acknowledged"))));
  const expected: Ledger = {
    balances: Array.from(
      { length: ACCOUNTS },
      (_, id) => FUNDS + sum(changes.map((it) => it.balances[id] ?? 0)),
    ),
    transfers: sum(changes.map((it) => it.transfers)),
  };
  deepStrictEqual(
    ledgers,
    IDS.map(() => expected),
    "A server's state differs from the acknowledged transfers",
  );
}
