/**
 * Measures requests to the key-value example and to Balsa's etcd server: three
 * processes each, with write-ahead logs and TCP. The load alternates between them
 * and etcd, so that other programs on the host slow down all of them equally.
 *
 * @module
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import * as z from "zod";
import { startGo } from "./go.ts";
import type { LoadFigures, LoadOptions } from "./load.ts";
import { denoRuntime, type Runtime, startBench } from "./processes.ts";
import { type Cell, formatRatio, spread, sum, type Table } from "./stats.ts";
import {
  startBalsaEtcd,
  startEtcd,
  startExample,
  type StartSubject,
  type Subject,
} from "./subjects.ts";

/** What to measure, and where. */
export interface Context {
  readonly runtime: Runtime;
  /** Directory for the data of the servers, on the disk to measure. */
  readonly directory: string;
  /** True if the results are also compared with etcd, NATS and hashicorp/raft. */
  readonly withPeers: boolean;
  readonly isQuick: boolean;
  readonly rounds: number;
  /** Duration of a single measurement. */
  readonly seconds: number;
  /** Another checkout, whose SQLite is measured as well. */
  readonly beside?: string | undefined;
}

/** A server to measure. */
export interface Target {
  readonly name: string;
  readonly start: StartSubject;
}

interface Load extends Pick<LoadOptions, "work" | "inFlight"> {
  readonly warmupRequests?: number;
}
/** A load without the part that depends on the server. */
type ServerLoad = Omit<LoadOptions, "pids" | "ports">;

/** Size of the values, unless a table says otherwise. */
export const VALUE_BYTES = 256;
const ETCD = "etcd, gRPC";
/** Duration of the load before each measurement, in which clients connect. */
const RAMP_SECONDS = 0.5;

/** Checks the results that another process reports. */
export const loadFigures: z.ZodType<LoadFigures> = z.object({
  perSecond: z.number(),
  failures: z.number(),
  p50Ms: z.number(),
  p99Ms: z.number(),
  cpuUs: z.array(z.number()),
});

/** Measures writes and reads over plain HTTP, and with peers also over gRPC. */
export async function measureServers(context: Context): Promise<Table[]> {
  const grpc = context.withPeers ? grpcServers(context) : [];
  const targets = [httpServer(context), ...grpc];
  const rows = await measure(context, targets, {
    "1 write": { work: "write", inFlight: 1 },
    "64 reads": { work: "read", inFlight: 64 },
    "64 stale reads": { work: "stale", inFlight: 64 },
    "64 writes": { work: "write", inFlight: 64 },
    "256 writes": { work: "write", inFlight: 256 },
  });
  rows.push(...await measureCold(context, grpc));
  return [requestTable("Server", rows, ETCD)];
}

/** Measures one client on new clusters, whose code is not compiled yet. */
async function measureCold(
  context: Context,
  targets: readonly Target[],
): Promise<Row[]> {
  const load = completeLoad(context, { work: "write", inFlight: 1 }, 0);
  const rows = newRows(targets, "1 write, cold");
  for (let round = 0; round < context.rounds; round++) {
    for (const { rounds, start } of rows) {
      await withServer(context, start, async (subject) => {
        rounds.push(await sendLoad(subject, load));
      });
    }
  }
  return rows;
}

function completeLoad(
  { seconds }: Context,
  load: Load,
  run: number,
): ServerLoad {
  const warmupSeconds = RAMP_SECONDS;
  return { valueBytes: VALUE_BYTES, ...load, run, seconds, warmupSeconds };
}

function newRows(targets: readonly Target[], label: string): (Target & Row)[] {
  return targets.map((target) => ({ ...target, label, rounds: [] }));
}

/** Starts a server, and stops it after `work`. */
export async function withServer(
  context: Context,
  start: Target["start"],
  work: (subject: Subject) => Promise<void>,
): Promise<void> {
  const directory = join(context.directory, "members");
  const subject = await start(directory);
  try {
    await work(subject);
  } finally {
    await subject.stop();
    await rm(directory, { recursive: true, force: true });
  }
}

/** Returns the key-value example. */
export function httpServer({ runtime }: Context): Target {
  return { name: "Balsa, HTTP", start: (data) => startExample(runtime, data) };
}

/** Returns Balsa's etcd server and etcd. Their load generator needs the peers. */
export function grpcServers({ runtime }: Context): Target[] {
  return [
    { name: "Balsa, gRPC", start: (data) => startBalsaEtcd(runtime, data) },
    { name: ETCD, start: startEtcd },
  ];
}

/** The results of a server with one load. */
export interface Row {
  readonly label: string;
  readonly name: string;
  readonly rounds: LoadFigures[];
}

/**
 * Starts all servers and sends them each load in turn, for several rounds. The
 * loads have labels for the table.
 */
export async function measure(
  context: Context,
  targets: readonly Target[],
  loads: Readonly<Record<string, Load>>,
): Promise<Row[]> {
  const data = join(context.directory, "servers");
  const running = new Map<StartSubject, Subject>();
  const rows: Row[] = [];
  const send = async ({ start }: Target, load: ServerLoad) => {
    const subject = running.get(start) ??
      await start(join(data, `${running.size}`));
    running.set(start, subject);
    return await sendAlone(subject, load);
  };
  let run = 0;
  try {
    for (const [label, load] of Object.entries(loads)) {
      const nextRun = () => completeLoad(context, load, run++ % 1_000);
      // A JIT compiler needs a number of requests, however long they take.
      const { warmupRequests = load.inFlight === 1 ? 8_000 : 30_000 } = load;
      const requests = warmupRequests / (context.isQuick ? 100 : 1);
      const warmup = { requests, warmupSeconds: 0, seconds: 3_600 };
      const added = newRows(targets, label);
      for (const row of added) await send(row, { ...nextRun(), ...warmup });
      for (let round = 0; round < context.rounds; round++) {
        for (const row of added) row.rounds.push(await send(row, nextRun()));
      }
      rows.push(...added);
    }
  } finally {
    for (const subject of running.values()) await subject.stop();
    await rm(data, { recursive: true, force: true });
  }
  return rows;
}

/**
 * Resumes a server, sends load to it, and pauses it again. If the server kept
 * running, it would slow down the other servers.
 */
async function sendAlone(
  subject: Subject,
  load: ServerLoad,
): Promise<LoadFigures> {
  signal(subject, "SIGCONT");
  const figures = await sendLoad(subject, load);
  signal(subject, "SIGSTOP");
  return figures;
}

function signal({ pids }: Subject, name: "SIGCONT" | "SIGSTOP"): void {
  for (const pid of pids) process.kill(pid, name);
}

/**
 * Sends load to the leader. The load generator for HTTP always uses Deno, so that all
 * runtimes get the same load. The one for gRPC uses etcd's own client.
 */
export async function sendLoad(
  { api, leader, pids, ports }: Subject,
  load: ServerLoad,
): Promise<LoadFigures> {
  const { position } = await leader();
  const options = {
    ...load,
    ports: [ports[position]],
    pids: [pids[position], ...pids.toSpliced(position, 1)],
  };
  const child = api === "grpc"
    ? startGo("load", options)
    : startBench(denoRuntime(), "load", options);
  return loadFigures.parse(await child.result());
}

/** If `baseline` was measured, each rate is also divided by its rate. */
export function requestTable(
  title: string,
  rows: readonly Row[],
  baseline?: string,
): Table {
  const column = (pick: (round: LoadFigures) => number) => (row: Row) =>
    spread(row.rounds.map(pick));
  const rate = column((it) => it.perSecond);
  const columns: Record<string, (row: Row) => Cell> = {
    "load": (row) => row.label,
    "subject": (row) => row.name,
    "per s": rate,
    "p50 ms": column((it) => it.p50Ms),
    "p99 ms": column((it) => it.p99Ms),
  };
  const all = rows.flatMap((row) => row.rounds);
  const processes = all[0]?.cpuUs.length ?? 0;
  if (processes > 0) columns["CPU us"] = column((it) => sum(it.cpuUs));
  if (processes > 1) columns["leader us"] = column((it) => it.cpuUs[0] ?? 0);
  const baselines = rows.filter(({ name }) => name === baseline);
  if (baselines.length > 0) {
    columns["relative rate"] = (row) => {
      const other = baselines.find(({ label }) => label === row.label);
      return other ? formatRatio(rate(row).median, rate(other).median) : null;
    };
  }
  if (all.some((it) => it.failures > 0)) {
    columns["refused"] = ({ rounds }) => sum(rounds.map((it) => it.failures));
  }
  return {
    title,
    head: Object.keys(columns),
    rows: rows.map((row) => Object.values(columns).map((cell) => cell(row))),
  };
}

/**
 * Like {@linkcode requestTable}, with only the rates relative to `baseline`,
 * whose own figures stand in another table.
 */
export function ratioTable(
  title: string,
  rows: readonly Row[],
  baseline: string | undefined,
): Table {
  const ratios = ({ label, rounds }: Row) => {
    const base = rows.find((it) => it.label === label && it.name === baseline);
    return rounds.map(({ perSecond }, round) =>
      perSecond / (base?.rounds[round]?.perSecond ?? NaN)
    );
  };
  return {
    title,
    head: ["load", "subject", `rate relative to ${baseline}`],
    rows: rows.filter(({ name }) => name !== baseline)
      .map((row) => [row.label, row.name, spread(ratios(row))]),
  };
}
