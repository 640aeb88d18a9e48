/**
 * Measures requests to the key-value server: three processes with write-ahead
 * logs and TCP. The load alternates between this server and its baselines, so
 * that other programs on the host slow down all of them equally.
 *
 * @module
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import process from "node:process";
import * as z from "zod";
import { startGo } from "./go.ts";
import type { LoadFigures, LoadOptions } from "./load.ts";
import {
  denoRuntime,
  prefixed,
  type Runtime,
  slowFlush,
  startBench,
} from "./processes.ts";
import type { NullOptions } from "./null_replicated.ts";
import {
  type Cell,
  formatRatio,
  type Spread,
  spread,
  spreadIfKnown,
  type Table,
} from "./stats.ts";
import {
  type Api,
  startEtcd,
  startKvServer,
  startNullServer,
  type StartSubject,
  type Subject,
} from "./subjects.ts";

/** What to measure, and where. */
export interface Context {
  readonly runtime: Runtime;
  /** Directory for the data of the servers, on the disk to measure. */
  readonly directory: string;
  /** True if the results are also compared with etcd and hashicorp/raft. */
  readonly withEtcd: boolean;
  readonly isQuick: boolean;
  /** Numbers of writes in flight. */
  readonly clients: readonly number[];
  readonly rounds: number;
  /** Duration of a single measurement. */
  readonly seconds: number;
}

/** A server with the protocol for its requests. */
export interface Target {
  readonly name: string;
  readonly api: Api;
  readonly start: StartSubject;
}

type Load = Pick<LoadOptions, "work" | "inFlight" | "valueBytes">;
/** A load without the part that depends on the server. */
type ServerLoad = Omit<LoadOptions, "pids" | "port">;

/** The medians of all rounds. */
interface Figures {
  readonly perSecond: Spread;
  readonly p50Ms: Spread;
  readonly p99Ms: Spread;
  readonly serverCpuUs: Spread | null;
  /** Number of refused requests in all rounds. */
  readonly failures: number;
}

/** Size of the values, unless a table says otherwise. */
export const VALUE_BYTES = 256;
/** Number of reads in flight. */
export const READERS = 64;
/** Milliseconds that are added to each flush to simulate a slow disk. */
export const SLOW_MS = 10;
/** The load that each server gets before the first measurement. */
const WARMUP = {
  work: "write",
  inFlight: 64,
  valueBytes: VALUE_BYTES,
  warmupSeconds: 0,
  run: 999,
} as const;
/** Duration of this load, as a multiple of a normal measurement. */
const WARMUP_LENGTH = 3;
/** Duration of the load before each measurement, in which clients connect. */
const RAMP_SECONDS = 0.5;

/** Checks the results that another process reports. */
export const loadFigures: z.ZodType<LoadFigures> = z.object({
  perSecond: z.number(),
  failures: z.number(),
  p50Ms: z.number(),
  p99Ms: z.number(),
  serverCpuUs: z.number().nullable(),
});

/** Measures writes, reads and other loads. */
export async function measureServers(context: Context): Promise<Table[]> {
  const { clients, runtime } = context;
  const bare = nullServer(runtime);
  const keeping = nullServer(runtime, { keepsData: true });
  const real = replicatedServers(context);
  const common = { inFlight: READERS, valueBytes: VALUE_BYTES };
  const writeLoads = Object.fromEntries(
    clients.map((
      inFlight,
    ): [string, Load] => [`${inFlight}`, {
      ...common,
      work: "write",
      inFlight,
    }]),
  );
  const linearizable: Load = { ...common, work: "read" };
  const writes = await measure(context, [bare, keeping, ...real], writeLoads);
  const reads = await measure(context, real, {
    linearizable,
    stale: { ...common, work: "stale" },
  }, linearizable);
  const sizes = await measure(context, [bare, ...real.slice(0, 1)], {
    "64 KiB": { ...common, work: "write", valueBytes: 64 << 10 },
  });
  const tables = [
    comparison("Writes", "in flight", writes),
    comparison("Reads", "read", reads),
    comparison("Writes of other sizes", "value", sizes),
  ];
  if (!context.withEtcd) return tables;
  const loads = { ...writeLoads, linearizable };
  return [...tables, await compareGrpc(context, loads, [...writes, ...reads])];
}

/** Measures gRPC on new clusters, and shows it beside the results of warm ones. */
async function compareGrpc(
  context: Context,
  loads: Readonly<Record<string, Load>>,
  warm: readonly Row[],
): Promise<Table> {
  const { rounds, seconds } = context;
  const targets = replicatedServers(context).filter(({ api }) =>
    api === "grpc"
  );
  const rows: Row[] = [];
  for (const [label, load] of Object.entries(loads)) {
    const title = `${load.work}s, ${load.inFlight} in flight`;
    for (const row of warm) {
      if (
        row.label === label && targets.some(({ name }) => name === row.name)
      ) {
        rows.push({ ...row, label: `${title}, warm` });
      }
    }
    const options = { ...load, run: 0, seconds, warmupSeconds: RAMP_SECONDS };
    const results = withoutFigures(targets);
    for (let round = 0; round < rounds; round++) {
      for (const { api, figures, start } of results) {
        await withServer(context, start, async (subject) => {
          figures.push(await sendLoad(subject, api, options));
        });
      }
    }
    for (const { figures, name } of results) {
      rows.push({ label: `${title}, cold`, name, figures: summarize(figures) });
    }
  }
  return requestTable("gRPC", "load", rows, {
    "of etcd's rate": rateBeside(rows, "etcd, gRPC"),
  });
}

function withoutFigures(
  targets: readonly Target[],
): (Target & { readonly figures: LoadFigures[] })[] {
  return targets.map((target) => ({ ...target, figures: [] }));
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

/**
 * Measures writes on slow disks. With one write in flight, the flush takes most
 * of the time. With many, a server is fast if they share flushes.
 */
export async function measureSlowDisks(context: Context): Promise<Table[]> {
  const prefix = slowFlush(SLOW_MS);
  const runtime = prefixed(context.runtime, prefix);
  const etcd: Target = {
    name: "etcd, gRPC",
    api: "grpc",
    start: (directory) => startEtcd(directory, prefix),
  };
  const real = replicatedServers({ ...context, runtime, withEtcd: false });
  const others = context.withEtcd ? [etcd] : [];
  const load = { work: "write", valueBytes: VALUE_BYTES } as const;
  const targets = [nullServer(runtime), ...real, ...others];
  const rows = await measure(context, targets, {
    "1": { ...load, inFlight: 1 },
    "256": { ...load, inFlight: 256 },
  });
  return [comparison("Slow disks", "in flight", rows)];
}

/** Measures writes over WebSockets beside TCP, both with a shared secret. */
export async function measureWebSockets(context: Context): Promise<Table[]> {
  const targets = (["tcp", "websocket"] as const).map((name): Target => ({
    name,
    api: "kv",
    start: (directory) => startKvServer(context.runtime, directory, name),
  }));
  const loads = context.clients.map((inFlight): [string, Load] => [
    `${inFlight}`,
    { work: "write", inFlight, valueBytes: VALUE_BYTES },
  ]);
  const rows = await measure(context, targets, Object.fromEntries(loads));
  return [requestTable("WebSocket", "in flight", rows, {
    "of TCP's rate": rateBeside(rows, "tcp"),
  })];
}

function nullServer(
  runtime: Runtime,
  options: NullOptions = { keepsData: false },
): Target {
  return {
    name: options.keepsData ? "null server with data" : "null server",
    api: "kv",
    start: (directory) => startNullServer(runtime, directory, options),
  };
}

/** Returns the key-value server, and etcd if the results include it. */
export function replicatedServers({ runtime, withEtcd }: Context): Target[] {
  const start: StartSubject = (directory) => startKvServer(runtime, directory);
  const balsa: Target = { name: "Balsa", api: "kv", start };
  if (!withEtcd) return [balsa];
  return [
    balsa,
    { name: "Balsa, gRPC", api: "grpc", start },
    { name: "etcd, gRPC", api: "grpc", start: startEtcd },
  ];
}

/** The results of a server with one load. */
export interface Row {
  readonly label: string;
  readonly name: string;
  readonly figures: Figures;
}

/**
 * Starts all servers and sends them each load in turn, for several rounds. The
 * loads have labels for the table.
 *
 * @param first Overrides options of the warm-up load.
 */
export async function measure(
  { directory, rounds, seconds }: Context,
  targets: readonly Target[],
  loads: Readonly<Record<string, Load>>,
  first: Partial<ServerLoad> = {},
): Promise<Row[]> {
  const data = join(directory, "servers");
  const running = new Map<StartSubject, Subject>();
  const rows: Row[] = [];
  let count = 0;
  try {
    for (const { api, start } of targets) {
      const subject = running.get(start) ??
        await start(join(data, `${running.size}`));
      running.set(start, subject);
      // The runtimes compile the code of a server while it runs.
      const warmup = { ...WARMUP, seconds: WARMUP_LENGTH * seconds, ...first };
      await sendAlone(subject, api, warmup);
    }
    for (const [label, load] of Object.entries(loads)) {
      const results = withoutFigures(targets);
      for (let round = 0; round < rounds; round++) {
        for (const { api, figures, start } of results) {
          const subject = running.get(start);
          if (subject === undefined) continue;
          const run = count++ % WARMUP.run;
          const options = {
            ...load,
            run,
            seconds,
            warmupSeconds: RAMP_SECONDS,
          };
          figures.push(await sendAlone(subject, api, options));
        }
      }
      for (const { figures, name } of results) {
        rows.push({ label, name, figures: summarize(figures) });
      }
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
  ...load: [api: Api, options: ServerLoad]
): Promise<LoadFigures> {
  signal(subject, "SIGCONT");
  const figures = await sendLoad(subject, ...load);
  signal(subject, "SIGSTOP");
  return figures;
}

function signal({ pids }: Subject, name: "SIGCONT" | "SIGSTOP"): void {
  for (const pid of pids) process.kill(pid, name);
}

/**
 * Sends load to the leader. The load generator for HTTP always uses Deno, so
 * that all runtimes get the same load. That for gRPC uses etcd's own client.
 */
export async function sendLoad(
  { leader, pids, ports }: Subject,
  api: Api,
  load: ServerLoad,
): Promise<LoadFigures> {
  const port = ports[api]?.[(await leader()).position];
  const options = { ...load, pids, port };
  const child = api === "grpc"
    ? startGo("load", options)
    : startBench(denoRuntime(), "load", options);
  return loadFigures.parse(await child.result());
}

/** Returns the medians of all rounds. */
export function summarize(rounds: readonly LoadFigures[]): Figures {
  return {
    perSecond: spread(rounds.map((round) => round.perSecond)),
    p50Ms: spread(rounds.map((round) => round.p50Ms)),
    p99Ms: spread(rounds.map((round) => round.p99Ms)),
    serverCpuUs: spreadIfKnown(rounds.map((round) => round.serverCpuUs)),
    failures: rounds.reduce((sum, round) => sum + round.failures, 0),
  };
}

/** Returns a table with the given columns after the usual ones. */
export function requestTable(
  title: string,
  label: string,
  rows: readonly Row[],
  more: Readonly<Record<string, (row: Row) => Cell>>,
): Table {
  const columns: Record<string, (row: Row) => Cell> = {
    [label]: (row) => row.label,
    "server": (row) => row.name,
    "per s": ({ figures }) => figures.perSecond,
    "p50 ms": ({ figures }) => figures.p50Ms,
    "p99 ms": ({ figures }) => figures.p99Ms,
    "CPU us": ({ figures }) => figures.serverCpuUs,
    ...more,
  };
  if (rows.some(({ figures }) => figures.failures > 0)) {
    columns["refused requests"] = ({ figures }) => figures.failures;
  }
  return {
    title,
    head: Object.keys(columns),
    rows: rows.map((row) => Object.values(columns).map((cell) => cell(row))),
  };
}

/** Returns a column with each rate divided by that of `name` with the same load. */
export function rateBeside(
  rows: readonly Row[],
  name: string,
): (row: Row) => Cell {
  return ({ figures, label }) => {
    const other = rows.find((row) => row.label === label && row.name === name);
    return other
      ? formatRatio(figures.perSecond.median, other.figures.perSecond.median)
      : null;
  };
}

/** Adds the ratios of Balsa to each server with the same load. */
export function comparison(
  title: string,
  label: string,
  rows: readonly Row[],
): Table {
  const ratio = (figure: "perSecond" | "serverCpuUs") => (row: Row): Cell => {
    const balsa = rows.find(({ label, name }) =>
      label === row.label && name === "Balsa"
    );
    const [own, other] = [balsa?.figures[figure], row.figures[figure]];
    return own && other ? formatRatio(own.median, other.median) : null;
  };
  return requestTable(title, label, rows, {
    "Balsa's rate": ratio("perSecond"),
    "Balsa's CPU": ratio("serverCpuUs"),
  });
}
