/**
 * Compares replicated SQLite with dqlite and Postgres on the work in
 * `sql_work.ts`, and checks the state of the servers afterwards.
 *
 * @module
 */
import { deepStrictEqual } from "node:assert";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import * as z from "zod";
import { bundle } from "../tools/programs.ts";
import { startDqlite } from "./dqlite_servers.ts";
import type { LoadFigures } from "./load.ts";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { type Ask, POOL_SIZES, startClient } from "./postgres.ts";
import { startPostgres } from "./postgres_servers.ts";
import { withEntry } from "./processes.ts";
import {
  type Context,
  loadFigures,
  requestTable,
  type Row,
} from "./servers.ts";
import type { SqlLoad } from "./sql_work.ts";
import { spread, sum, type Table } from "./stats.ts";

type Load = Pick<SqlLoad, "callers" | "work">;

/** A process that makes calls. Of callers with one name, the fastest counts. */
interface Caller extends Partial<Pick<SqlLoad, "connections" | "isStale">> {
  readonly name: string;
  readonly ask: Ask;
  /** Waits for the replicas, which would otherwise slow down the next subject. */
  readonly settle?: () => Promise<unknown>;
}

/** Three servers with filled tables. */
interface System {
  callersOf(load: Load): Caller[];
  /** Throws if the figures are not valid. */
  check(): Promise<void>;
}

/** Many inserts come last, because they leave databases of different sizes. */
const LOADS: readonly Load[] = [
  { work: "lookups", callers: 64 },
  { work: "lookups", callers: 1 },
  { work: "ranges", callers: 64 },
  { work: "ranges", callers: 1 },
  { work: "transfers", callers: 1 },
  { work: "inserts", callers: 1 },
  { work: "transfers", callers: 64 },
  { work: "inserts", callers: 64 },
];
/** A JIT compiler needs a number of calls. The limit keeps short runs short. */
const WARMUP = { calls: 8_000, maxRounds: 4 } as const;

export async function measureSqlite(given: Context): Promise<Table[]> {
  const runtime = withEntry(given.runtime, "bench/sql_entry.ts");
  const context = { ...given, runtime };
  await using stack = new AsyncDisposableStack();
  const peers = [
    await openDqlite(context, stack),
    await openPostgres(context, stack),
  ];
  const systems = [await openBalsa(context, stack, "Balsa", ".")];
  if (context.beside !== undefined) {
    const { beside } = context;
    systems.push(await openBalsa(context, stack, beside, beside));
  }
  systems.push(...peers);
  const rows: Row[] = [];
  for (const load of LOADS) {
    const callers = systems.flatMap((system) => system.callersOf(load));
    rows.push(...await compare(context, load, callers));
  }
  for (const system of systems) await system.check();
  return [tabulate(rows)];
}

async function openBalsa(
  context: Context,
  stack: AsyncDisposableStack,
  name: string,
  checkout: string,
): Promise<System> {
  const library = bundleLibrary(checkout, context.directory);
  const cluster = stack
    .use(await MemberCluster.start(context, "sqlMember", { library }));
  const member = (id: number): Ask => (...request) =>
    cluster.ask(id, ...request);
  const askAll = (action: string) =>
    Promise.all(IDS.map((id) => cluster.ask(id, action)));
  await askAll("stopProbe");
  await cluster.ask(await cluster.leader(), "create");
  const leader = await cluster.leader();
  const { term } = await cluster.status(leader);
  const follower = leader % IDS.length + 1;
  const caller = (place: string, id: number, isStale = false): Caller => ({
    name: `${name}, ${place}`,
    ask: member(id),
    isStale,
    settle: () => cluster.settle(),
  });
  return {
    callersOf: (load) => [
      caller("on the leader", leader),
      caller("on a follower", follower),
      ...isRead(load) ? [caller("stale", follower, true)] : [],
    ],
    async check() {
      await checkTotals(name, await askAll("totals"), IDS.map(member));
      if (context.isQuick) return;
      if ((await cluster.status(leader)).term === term) return;
      throw new Error(
        "Cannot tell leader from follower: there was an election",
      );
    },
  };
}

/** Returns the URL of a bundle of a checkout's `@balsa/raft/sqlite`. */
function bundleLibrary(checkout: string, parent: string): string {
  const folder = mkdtempSync(join(parent, "library-"));
  writeFileSync(join(folder, "package.json"), '{ "type": "module" }');
  const source = resolve(checkout, "src/sqlite/mod.ts");
  bundle("--code-splitting", `--outdir=${folder}`, source);
  return pathToFileURL(join(folder, "mod.js")).href;
}

async function openDqlite(
  { directory, runtime }: Context,
  stack: AsyncDisposableStack,
): Promise<System> {
  const { addresses, version } = stack.use(await startDqlite(directory));
  const { ask } = stack.use(startClient(runtime, "dqliteClient", addresses));
  const name = `dqlite ${version}`;
  await ask("create");
  return {
    // dqlite refuses a second writer, so the writers queue for one connection.
    callersOf: (load) =>
      (isRead(load) && load.callers > 1 ? POOL_SIZES : [1])
        .map((connections) => ({ name, ask, connections })),
    check: async () => checkTotals(name, await ask("totals"), [ask]),
  };
}

async function openPostgres(
  { directory, runtime }: Context,
  stack: AsyncDisposableStack,
): Promise<System> {
  const { urls, version } = stack.use(await startPostgres(directory));
  const { ask } = stack.use(startClient(runtime, "postgresClient", urls));
  const name = `Postgres ${version}`;
  const settle = () => ask("settle");
  await ask("create");
  return {
    callersOf: ({ callers }) =>
      (callers > 1 ? POOL_SIZES : [1])
        .map((connections) => ({ name, ask, connections, settle })),
    check: async () => checkTotals(name, await ask("totals"), [ask]),
  };
}

function isRead({ work }: Load): boolean {
  return work === "lookups" || work === "ranges";
}

/** Lets the callers take turns, and returns a row for each name. */
async function compare(
  { isQuick, rounds, seconds }: Context,
  load: Load,
  callers: readonly Caller[],
): Promise<Row[]> {
  const label = `${load.work}, ${load.callers}`;
  const rows = callers.map((it): Caller & Row => (
    { ...it, label, rounds: [] }
  ));
  const warmup = isQuick
    ? { count: load.callers, seconds }
    : { count: WARMUP.calls, seconds: WARMUP.maxRounds * seconds };
  for (const row of rows) await send(row, { ...load, ...warmup });
  for (let round = 0; round < rounds; round++) {
    for (const row of rows) {
      row.rounds.push(await send(row, { ...load, seconds }));
    }
  }
  const rate = (row: Row) =>
    spread(row.rounds.map((it) => it.perSecond)).median;
  return [...Map.groupBy(rows, (row) => row.name).values()]
    .map((pools) => pools.reduce((a, b) => rate(b) > rate(a) ? b : a));
}

async function send(
  { ask, connections = 1, isStale = false, settle }: Caller,
  load: Omit<SqlLoad, "connections" | "isStale">,
): Promise<LoadFigures> {
  const input: SqlLoad = { ...load, connections, isStale };
  const figures = loadFigures.parse(await ask("load", input));
  await settle?.();
  // The CPU time covers only the caller's process.
  return { ...figures, cpuUs: [] };
}

/** Throws unless each server holds exactly the acknowledged writes. */
async function checkTotals(
  name: string,
  servers: unknown,
  callers: readonly Ask[],
): Promise<void> {
  const list = z.array(z.tuple([z.int(), z.int(), z.int()]));
  const changes = list
    .parse(await Promise.all(callers.map((ask) => ask("acknowledged"))));
  const expected = ([0, 1, 2] as const)
    .map((at) => sum(changes.map((it) => it[at])));
  for (const totals of list.parse(servers)) {
    const problem = `${name} holds other writes than it has acknowledged`;
    deepStrictEqual(totals, expected, problem);
  }
}

/** Each rate is also divided by those of the peers in the same round. */
function tabulate(rows: readonly Row[]): Table {
  const peers = ["dqlite", "Postgres"];
  const ratio = ({ label, rounds }: Row, peer: string) => {
    const base = rows
      .find((it) => it.label === label && it.name.startsWith(`${peer} `));
    return spread(
      rounds.map(({ perSecond }, round) =>
        perSecond / (base?.rounds[round]?.perSecond ?? NaN)
      ),
    );
  };
  const table = requestTable("SQLite", rows);
  return {
    ...table,
    head: [...table.head, ...peers.map((peer) => `relative to ${peer}`)],
    rows: rows.map((row, at) => [
      ...table.rows[at] ?? [],
      ...peers.map((peer) => ratio(row, peer)),
    ]),
  };
}
