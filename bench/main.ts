/**
 * `deno task bench` measures the key-value server and the parts of the library.
 * Each result is compared with a baseline from the same run.
 * `deno task bench --help` lists the options.
 *
 * @module
 */
import { rmSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import * as z from "zod";
import { measureClient } from "./client.ts";
import { saveFigures } from "./figures.ts";
import { measureFrames } from "./frames.ts";
import { preparePeers } from "./go.ts";
import { measureLibrary } from "./library.ts";
import { describeMachine } from "./machine.ts";
import { measureMachines } from "./machines.ts";
import { measureEndurance, measureFailover, measureMemory } from "./members.ts";
import { measureOpenings } from "./openings.ts";
import {
  killAll,
  prepareRuntime,
  runBench,
  type Runtime,
  RUNTIMES,
} from "./processes.ts";
import { measureRows } from "./rows.ts";
import { measureRuntimes, measureSecret } from "./runtimes.ts";
import { measureScaling } from "./scaling.ts";
import {
  type Context,
  measureServers,
  measureSlowDisks,
  measureWebSockets,
} from "./servers.ts";
import { measureSqlite } from "./sqlite.ts";
import { measureLargeSqlite } from "./sqlite_large.ts";
import { formatTable, type Table, tableSchema } from "./stats.ts";
import { measureVersions } from "./versions.ts";
import { messageOf } from "../src/contracts/errors.ts";

const PARTS = [
  ...["core", "hosts", "storage", "frames"] as const,
  ...["http", "library", "client", "memory", "failover", "runtimes"] as const,
  ...["machines", "rows", "websocket", "secret"] as const,
] as const;
/** Parts that run only if `--only` names them. */
const MORE = [
  "slow",
  "scaling",
  "endurance",
  "sqlite",
  "sqlite-large",
] as const;
type Part = typeof PARTS[number] | typeof MORE[number];

/** The parts that `--compare etcd` measures by default. */
const COMPARED: readonly Part[] = ["http", "library", "memory", "failover"];

type Measure = (context: Context) => Promise<Table[]>;

const MEASURE: Readonly<Record<Part, Measure>> = {
  core: ({ runtime, seconds }) =>
    measureInChild(runtime, "core", { seconds: 2 * seconds }),
  hosts: ({ runtime, seconds }) =>
    measureInChild(runtime, "hosts", { seconds: 2 * seconds }),
  storage: async (context) => {
    const { directory, runtime, seconds } = context;
    const options = { directory, seconds: 5 * seconds };
    const appends = await measureInChild(runtime, "appends", options);
    return [...appends, await measureOpenings(context)];
  },
  frames: async (context) => [await measureFrames(context)],
  http: measureServers,
  library: measureLibrary,
  client: async (context) => [await measureClient(context)],
  memory: (context) => measureMemory(context),
  failover: (context) => measureFailover(context),
  runtimes: measureRuntimes,
  machines: async (context) => [await measureMachines(context)],
  rows: measureRows,
  websocket: measureWebSockets,
  secret: measureSecret,
  slow: measureSlowDisks,
  scaling: measureScaling,
  endurance: measureEndurance,
  sqlite: measureSqlite,
  "sqlite-large": measureLargeSqlite,
};

const USAGE = `\
Usage: deno task bench [--runtime ${
  RUNTIMES.join("|")
}] [--quick] [--only PART,…]
                       [--compare etcd] [--clients N,…] [--rounds N] [--seconds N]
                       [--data DIR] [--json FILE] [--earlier DIR]

Parts: ${PARTS.join(", ")}
Only with --only: ${MORE.join(", ")}

bench/RESULTS.md describes the parts and the options.`;

const list = z.string().transform((text) => text.split(","));
const settings = z.object({
  help: z.boolean().default(false),
  runtime: z.enum(RUNTIMES).default("deno"),
  quick: z.boolean().default(false),
  compare: z.literal("etcd").optional(),
  only: list.pipe(z.array(z.enum([...PARTS, ...MORE]))).optional(),
  clients: list.transform((words) => words.map(Number))
    .pipe(z.array(z.int().min(1).max(9_999))).default([1, 64, 256]),
  rounds: z.coerce.number().int().min(1).max(99).optional(),
  seconds: z.coerce.number().positive().optional(),
  data: z.string().default(tmpdir()),
  json: z.string().optional(),
  earlier: z.string().optional(),
});

async function measureInChild(
  runtime: Runtime,
  command: string,
  options: unknown,
): Promise<Table[]> {
  return [tableSchema.parse(await runBench(runtime, command, options))];
}

/** @throws {TypeError} If an option is unknown or has a wrong value. */
function readSettings(): z.infer<typeof settings> {
  const { values } = parseArgs({
    options: {
      help: { type: "boolean", short: "h" },
      runtime: { type: "string" },
      quick: { type: "boolean" },
      compare: { type: "string" },
      only: { type: "string" },
      clients: { type: "string" },
      rounds: { type: "string" },
      seconds: { type: "string" },
      data: { type: "string" },
      json: { type: "string" },
      earlier: { type: "string" },
    },
  });
  const { data, error } = settings.safeParse(values);
  if (error !== undefined) throw new TypeError(z.prettifyError(error));
  return data;
}

async function main(): Promise<void> {
  let given: z.infer<typeof settings>;
  try {
    given = readSettings();
  } catch (error) {
    console.error(`${messageOf(error)}\n\n${USAGE}`);
    process.exitCode = 2;
    return;
  }
  const { compare, data, earlier, help, json, only, quick } = given;
  if (help) return console.log(USAGE);
  const withEtcd = compare !== undefined;
  let peers = "";
  try {
    if (withEtcd) peers = ` ${preparePeers()}`;
  } catch (error) {
    console.error(messageOf(error));
    process.exitCode = 1;
    return;
  }
  if (earlier !== undefined && given.runtime !== "deno") {
    console.error("Cannot compare versions: --earlier works only on Deno.");
    process.exitCode = 1;
    return;
  }
  const directory = await mkdtemp(join(data, "balsa-bench-"));
  process.once("SIGINT", () => {
    killAll();
    // The processes may still write until they have ended.
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
    process.exit(130);
  });
  try {
    const runtime = prepareRuntime(given.runtime, directory);
    const context: Context = {
      ...{ runtime, directory, withEtcd, isQuick: quick },
      clients: given.clients,
      rounds: given.rounds ?? (quick ? 1 : 5),
      seconds: given.seconds ?? (quick ? 1 : 3),
    };
    const usual = withEtcd ? COMPARED : earlier === undefined ? PARTS : [];
    const parts = (only ?? usual).map((
      part,
    ): [string, Measure] => [part, MEASURE[part]]);
    if (earlier !== undefined) {
      parts.push(["versions", (context) => measureVersions(context, earlier)]);
    }
    for (const [part, measure] of parts) {
      const machine = await describeMachine(runtime, directory) +
        peers;
      console.log(`\n${machine}`);
      const tables = await measure(context);
      for (const table of tables) {
        console.log(`\n${table.title}:\n\n${formatTable(table)}`);
      }
      if (json !== undefined) {
        await saveFigures(json, part, { machine, tables });
      }
    }
  } finally {
    killAll();
    await rm(directory, { recursive: true, force: true });
  }
}

await main();
