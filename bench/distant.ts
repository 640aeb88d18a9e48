/**
 * Measures latency in round trips between distant members, beside etcd.
 *
 * @module
 */
import { mkdtemp } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import { DelayingRelays } from "./delaying_relay.ts";
import { startGo } from "./go.ts";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { withEntry } from "./processes.ts";
import { type Context, loadFigures, VALUE_BYTES } from "./servers.ts";
import { type Cell, spread, type Table } from "./stats.ts";
import { startEtcd } from "./subjects.ts";

const ROUND_TRIP_MS = 50;

interface Load {
  readonly label: string;
  /** The name of a call in `distant_member.ts`. */
  readonly work: string;
  readonly callers: number;
}

const STORE_LOADS: readonly Load[] = [
  { label: "write", work: "write", callers: 1 },
  { label: "linearizable read", work: "read", callers: 1 },
  { label: "write", work: "write", callers: 128 },
  { label: "write of 4 KiB", work: "fill", callers: 128 },
];
const SQL_LOADS: readonly Load[] = [
  { label: "SQLite statement", work: "statement", callers: 1 },
  { label: "SQLite transaction", work: "transaction", callers: 1 },
];

/** Two cells for each load: on the leader, and on a follower. */
type Trips = Map<Load, Cell[]>;

export async function measureDistant(context: Context): Promise<Table[]> {
  using relays = new DelayingRelays(ROUND_TRIP_MS);
  const balsa = [
    ...await measureBalsa(context, relays, "distantStore", STORE_LOADS),
    ...await measureBalsa(context, relays, "distantDatabase", SQL_LOADS),
  ];
  const etcd = context.withPeers ? await measureEtcd(context, relays) : null;
  const head = ["work", "callers", "leader", "follower"];
  if (etcd !== null) head.push("etcd's leader", "etcd's follower");
  const rows = balsa.map(([load, cells]) => [
    ...[load.label, load.callers, ...cells],
    ...etcd?.get(load) ?? [],
  ]);
  return [{ title: "Round trips", head, rows }];
}

async function measureBalsa(
  context: Context,
  relays: DelayingRelays,
  command: "distantStore" | "distantDatabase",
  loads: readonly Load[],
): Promise<Trips> {
  const runtime = withEntry(context.runtime, "bench/distant_entry.ts");
  await using cluster = await MemberCluster.start(
    { ...context, runtime, relays },
    command,
    {},
  );
  const leader = await cluster.leader();
  if (command === "distantDatabase") await cluster.ask(leader, "create");
  const { seconds } = context;
  return await measureTrips(context, loads, async (load, offset) => {
    const id = (leader - 1 + offset) % IDS.length + 1;
    const ms = await cluster.ask(id, "time", { ...load, seconds });
    return z.number().parse(ms);
  });
}

async function measureEtcd(
  context: Context,
  relays: DelayingRelays,
): Promise<Trips> {
  const data = await mkdtemp(join(context.directory, "etcd-"));
  const etcd = await startEtcd(data, relays);
  try {
    const { position } = await etcd.leader();
    let run = 0;
    return await measureTrips(context, STORE_LOADS, async (load, offset) => {
      const child = startGo("load", {
        work: load.work === "read" ? "read" : "write",
        valueBytes: load.work === "fill" ? 4_096 : VALUE_BYTES,
        ports: [etcd.ports[(position + offset) % IDS.length]],
        inFlight: load.callers,
        seconds: context.seconds,
        // Each key takes a round trip to prepare.
        readKeys: 1,
        run: run++,
        pids: etcd.pids,
      });
      return loadFigures.parse(await child.result()).p50Ms;
    });
  } finally {
    await etcd.stop();
  }
}

/** @param time Returns the latency in ms on the member `offset` after the leader. */
async function measureTrips(
  { rounds }: Context,
  loads: readonly Load[],
  time: (load: Load, offset: number) => Promise<number>,
): Promise<Trips> {
  const table: Trips = new Map();
  for (const load of loads) {
    const cells = [];
    for (const offset of [0, 1]) {
      const trips = [];
      for (let round = 0; round <= rounds; round++) {
        trips.push(await time(load, offset) / ROUND_TRIP_MS);
      }
      // The first round is the warm-up.
      cells.push(spread(trips.slice(1)));
    }
    table.set(load, cells);
  }
  return table;
}
