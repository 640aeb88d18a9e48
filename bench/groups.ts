/**
 * Compares writes across many Raft groups with NATS JetStream, which also has a
 * group per stream. Each round starts new servers, because idle ones would
 * compete for the cores, and paused ones would hold elections.
 *
 * @module
 */
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import { type LoadFigures, watchCpu } from "./load.ts";
import { IDS } from "./member_cluster.ts";
import { Child, type Runtime, startBench, withEntry } from "./processes.ts";
import {
  type Context,
  loadFigures,
  requestTable,
  type Row,
  VALUE_BYTES,
} from "./servers.ts";
import { sum, type Table } from "./stats.ts";
import { freePorts } from "../tests/support/ports.ts";

/** The processes of a subject. Balsa's servers are also its callers. */
interface Cluster {
  readonly servers: readonly Child[];
  readonly callers: readonly Child[];
}

type Start = (runtime: Runtime, directory: string) => Promise<Cluster>;

const PEER = "NATS";
const CALLERS_PER_SERVER = 21;
/** Before the first load. Each further load warms up for a third as long. */
const WARMUP_SECONDS = 9;

/** Measures writes that are spread over 1, 100 and 1,000 groups. */
export async function measureGroups(context: Context): Promise<Table[]> {
  const runtime = withEntry(context.runtime, "bench/streams_entry.ts");
  const sizes = context.isQuick ? [1, 20] : [1, 100, 1_000];
  const subjects: Record<string, Start> = {
    "Balsa, a class": (...place) => startBalsa(...place, true),
    "Balsa, `defineMachine`": (...place) => startBalsa(...place, false),
    ...context.withPeers && { [PEER]: startNats },
  };
  const rows = sizes.flatMap((size) =>
    Object.keys(subjects).map((name): Row & { size: number } => {
      const label = size === 1 ? "1 group" : `${size} groups`;
      return { size, label, name, rounds: [] };
    })
  );
  for (let round = 0; round < context.rounds; round++) {
    for (const [name, start] of Object.entries(subjects)) {
      const directory = await mkdtemp(join(context.directory, "groups-"));
      const cluster = await start(runtime, directory);
      for (const { rounds, size } of rows.filter((it) => it.name === name)) {
        await cluster.callers[0]?.ask({ action: "create", input: size });
        const warmup = size === 1 ? WARMUP_SECONDS : WARMUP_SECONDS / 3;
        if (!context.isQuick) await write(cluster, size, warmup);
        rounds.push(await write(cluster, size, context.seconds));
      }
      const children = [...cluster.callers, ...cluster.servers];
      await Promise.all(children.map((child) => child.stop("SIGKILL")));
      await rm(directory, { recursive: true });
    }
  }
  return [requestTable("Groups", rows, PEER)];
}

/** The latencies are those of the server whose callers waited longest. */
async function write(
  { callers, servers }: Cluster,
  streams: number,
  seconds: number,
): Promise<LoadFigures> {
  const load = { callers: CALLERS_PER_SERVER, valueBytes: VALUE_BYTES };
  const request = { action: "load", input: { ...load, streams, seconds } };
  const usedMs = watchCpu(servers.map((server) => server.pid));
  const replies = await Promise.all(callers.map((it) => it.ask(request)));
  const parts = z.array(loadFigures).parse(replies.flat());
  const perSecond = sum(parts.map((it) => it.perSecond));
  return {
    perSecond,
    failures: 0,
    p50Ms: Math.max(...parts.map((it) => it.p50Ms)),
    p99Ms: Math.max(...parts.map((it) => it.p99Ms)),
    cpuUs: [1_000 * sum(usedMs()) / (perSecond * seconds)],
  };
}

async function freeAddresses(): Promise<string[]> {
  return (await freePorts(IDS.length)).map((port) => `127.0.0.1:${port}`);
}

async function startBalsa(
  runtime: Runtime,
  directory: string,
  isPlain: boolean,
): Promise<Cluster> {
  const members = await freeAddresses();
  const servers = IDS.map((id) => {
    const place = { id, members, directory: join(directory, `${id}`) };
    return startBench(runtime, "streamHost", { place, isPlain });
  });
  return { servers, callers: servers };
}

async function startNats(
  runtime: Runtime,
  directory: string,
): Promise<Cluster> {
  const [clients, peers] = [await freeAddresses(), await freeAddresses()];
  const routes = peers.map((address) => `nats://${address}`);
  const servers = await Promise.all(IDS.map(async (id, at) => {
    const file = join(directory, `${id}.json`);
    const config = {
      "server_name": `server-${id}`,
      "listen": clients[at],
      "cluster": { name: "bench", listen: peers[at], routes },
      "jetstream": {
        "store_dir": join(directory, `${id}`),
        "sync_interval": "always",
      },
    };
    await writeFile(file, JSON.stringify(config));
    return new Child(`NATS ${id}`, ["nats-server", "--config", file]);
  }));
  return { servers, callers: [startBench(runtime, "natsClient", clients)] };
}
