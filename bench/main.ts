/**
 * `deno task bench` measures the library and the servers built on it.
 * `deno task bench --help` lists the options.
 *
 * @module
 */
import { rmSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { constants, tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import * as z from "zod";
import { measureAdapters } from "./adapters.ts";
import { measureDistant } from "./distant.ts";
import { preparePeers } from "./go.ts";
import { measureGroups } from "./groups.ts";
import { writeHeadlines } from "./headlines.ts";
import { measureIdleGroups } from "./idle_groups.ts";
import { measureLibrary } from "./library.ts";
import { describeMachine } from "./machine.ts";
import { measureFailover, measureMemory } from "./members.ts";
import { RESULTS, writeFigures } from "./page.ts";
import { measurePostgres } from "./postgres.ts";
import { killAll, prepareRuntime, RUNTIMES } from "./processes.ts";
import { measureRows } from "./rows.ts";
import { measureRuntimes } from "./runtimes.ts";
import { type Context, measureServers } from "./servers.ts";
import { measureSqlite } from "./sqlite.ts";
import { formatTable } from "./stats.ts";
import { measureWorkers } from "./workers.ts";
import { messageOf } from "../src/contracts/errors.ts";

const MEASURE = {
  postgres: measurePostgres,
  sqlite: measureSqlite,
  library: measureLibrary,
  rows: measureRows,
  server: measureServers,
  adapters: measureAdapters,
  runtimes: measureRuntimes,
  groups: measureGroups,
  "idle-groups": measureIdleGroups,
  workers: measureWorkers,
  memory: measureMemory,
  failover: measureFailover,
  distant: measureDistant,
};
const PARTS = Object.keys(MEASURE) as (keyof typeof MEASURE)[];
/** These parts need Postgres, dqlite or `node:sqlite`, so they do not run by default. */
const OPTIONAL_PARTS = ["postgres", "sqlite", "distant"];
const DEFAULT_PARTS = PARTS.filter((part) => !OPTIONAL_PARTS.includes(part));

const USAGE = `\
Usage: deno task bench [--only PART,…] [--peers] [--quick | --write] [--data DIR]
                       [--runtime RUNTIME] [--rounds N] [--seconds N]
                       [--beside CHECKOUT]

Runtimes: ${RUNTIMES.join(", ")}
Parts: ${DEFAULT_PARTS.join(", ")}
Only with --only: ${OPTIONAL_PARTS.join(", ")}

bench/RESULTS.md describes the parts and the options.`;

const list = z.string().transform((text) => text.split(","));
const settings = z.object({
  help: z.boolean().default(false),
  runtime: z.enum(RUNTIMES).default("deno"),
  quick: z.boolean().default(false),
  peers: z.boolean().default(false),
  only: list.pipe(z.array(z.enum(PARTS))).default(DEFAULT_PARTS),
  rounds: z.coerce.number().int().min(1).max(99).optional(),
  seconds: z.coerce.number().positive().optional(),
  data: z.string().default(tmpdir()),
  write: z.boolean().default(false),
  beside: z.string().optional(),
}).refine(
  (it) => !(it.quick && it.write),
  "Cannot write the results of --quick: they are not reliable",
).refine(
  (it) => it.peers || !it.write || it.only.join() === "sqlite",
  "Cannot write the results without --peers: the tables would lose their rows",
).refine(
  (it) => it.beside === undefined || it.only.join() === "sqlite" && !it.write,
  "Cannot use --beside: it needs --only sqlite, and no --write",
);

/** @throws {TypeError} If an option is unknown or has a wrong value. */
function readSettings(): z.infer<typeof settings> {
  const { values } = parseArgs({
    options: {
      help: { type: "boolean", short: "h" },
      runtime: { type: "string" },
      quick: { type: "boolean" },
      peers: { type: "boolean" },
      only: { type: "string" },
      rounds: { type: "string" },
      seconds: { type: "string" },
      data: { type: "string" },
      write: { type: "boolean" },
      beside: { type: "string" },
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
  const { beside, data, help, only, peers: withPeers, quick, write } = given;
  if (help) return console.log(USAGE);
  let peers = "";
  try {
    if (withPeers) peers = ` ${preparePeers()}`;
  } catch (error) {
    console.error(messageOf(error));
    process.exitCode = 1;
    return;
  }
  const directory = await mkdtemp(join(data, "balsa-bench-"));
  for (const name of ["SIGHUP", "SIGINT", "SIGTERM"] as const) {
    process.once(name, () => {
      killAll();
      // The processes may still write until they have ended.
      rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
      process.exit(128 + constants.signals[name]);
    });
  }
  try {
    const runtime = prepareRuntime(given.runtime, directory);
    const context: Context = {
      ...{ runtime, directory, withPeers, beside, isQuick: quick },
      rounds: given.rounds ?? (quick ? 1 : 3),
      seconds: given.seconds ?? (quick ? 1 : 2),
    };
    const machine = await describeMachine(runtime, directory);
    console.log(machine + peers);
    if (write && withPeers) writeFigures(RESULTS, "machine", machine + peers);
    for (const part of only) {
      for (const table of await MEASURE[part](context)) {
        console.log(`\n${table.title}:\n\n${formatTable(table)}`);
        if (write) writeFigures(RESULTS, table.title, formatTable(table));
      }
      // This part can be written alone, so it names its own commit and host.
      if (write && part === "sqlite") {
        writeFigures(RESULTS, "SQLite's machine", machine);
      }
    }
    if (write) writeHeadlines();
  } finally {
    killAll();
    await rm(directory, { recursive: true, force: true });
  }
}

await main();
