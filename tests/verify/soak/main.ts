/**
 * `deno task verify soak -- [--minutes N] [--seed N]`: runs the compiled job
 * queue under load, faults, purges and new releases. Then checks every job, task
 * and live query, the resources of the member that never stopped, and the last
 * backup. A seed repeats the faults, but not their timing. The log and the data
 * stay in `dist/soak`.
 *
 * By default, it runs for an hour, with remote clients, timers and scheduled
 * backups, under kills, partitions, replaced disks, a good release and a
 * refused one. No job may be lost or applied twice. It needs the same tools as
 * `deno task chaos --network`.
 *
 * One member is never restarted. Its memory, open files and disk use must stay
 * level from the third quarter of the run to the fourth, within the margins in
 * `resources.ts`. Its heap is measured without compiled code, which counts only
 * toward its resident memory. The build lowers the limits of the log, sessions
 * and idempotency keys so that they fill up early. A run of less than an hour
 * prints these levels without checking them.
 *
 * @module
 */
import {
  appendFileSync,
  cpSync,
  mkdirSync,
  readdirSync,
  renameSync,
  rmSync,
} from "node:fs";
import { join, resolve } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { assert } from "@std/assert";
import { parseBackupNames } from "../../../src/codec/backup_name.ts";
import { chooseConfig } from "../../../tools/choose_config.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";
import { requires } from "../../support/requires.ts";
import { sleep, until } from "../../support/waiting.ts";
import {
  isSandboxed,
  Network,
  runInSandbox,
  TEST_ADDRESS,
} from "../../support/e2e/network.ts";
import { Clients } from "../../support/e2e/examples/job_queue/clients.ts";
import { Operator } from "../../support/e2e/examples/job_queue/operator.ts";
import { Servers } from "../../support/e2e/examples/job_queue/servers.ts";
import { Load } from "./load.ts";
import { compileReleases, KEPT_BACKUPS, type Release } from "./releases.ts";
import {
  compareQuarters,
  measureHeap,
  measureProcess,
  type Sample,
} from "./resources.ts";
import { runSchedule } from "./schedule.ts";

/** A shorter run ends while caches still fill and the JIT still compiles. */
const FULL_MINUTES = 60;
/** Out of step with the backups. */
const SAMPLE_MS = 13_000;
/** A heap snapshot pauses the member, and can inflate its next resident size. */
const HEAP_EVERY = 4;

const { values } = parseArgs({
  options: {
    minutes: { type: "string", default: `${FULL_MINUTES}` },
    seed: { type: "string", default: "1" },
  },
});
const [minutes, seed] = [Number(values.minutes), Number(values.seed)];
assert(minutes > 0 && Number.isInteger(seed), "Expected --minutes N --seed N");
const directory = resolve(`dist/soak/${seed}`);
const backups = join(directory, "backups");
const lastBackup = join(directory, "last.backup");
const executables = `${directory}-releases`;
const executable = (release: Release) => join(executables, release);

if (!isSandboxed) {
  if (requires("namespaces").skip) process.exit(1);
  rmSync(directory, { recursive: true, force: true });
  mkdirSync(backups, { recursive: true });
  // The sandbox cannot download what the build needs.
  compileReleases(executables);
  const args = ["run", "-A", "-c", chooseConfig(), ...process.argv.slice(1)];
  const code = await runInSandbox(args);
  rmSync(executables, { recursive: true });
  process.exit(code);
}
process.stdin.on("end", () => process.exit(1)).resume();
for (const signal of ["SIGINT", "SIGTERM"] as const) {
  process.on(signal, () => process.exit(130));
}

const network = await Network.create(3);
const programs = [[executable("first")]];
const servers = await Servers.create({ directory, network, programs });
const operator = new Operator(servers, new Clients(servers, seed, 0));
const load = new Load(servers, seed);
const { ledger } = load;
const samples: Sample[] = [];
let isSampling = true;
let hasFailed = false;

function print(text: string): void {
  console.log(`${(performance.now() / 1e3).toFixed(0).padStart(4)} s  ${text}`);
  servers.note(`== ${text}`);
  const lines = servers.log.splice(0);
  appendFileSync(join(directory, "servers.log"), `${lines.join("\n")}\n`);
}

/** Prints the violations or the error, and lets the other checks run. */
async function check(
  claim: string,
  find: () => Iterable<string> | Promise<Iterable<string> | void>,
): Promise<void> {
  const found = await Promise.try(find)
    .then((violations) => [...violations ?? []], (error) => [`${error}`]);
  hasFailed ||= found.length > 0;
  const status = found.length > 0 ? `FAILED (${found.length})` : "ok";
  print([`${status}: ${claim}`, ...found.slice(0, 10)].join("\n        "));
}

async function takeSamples(): Promise<void> {
  const { pid } = servers.process(1);
  const server = present(servers.all[0]);
  let heapKiB = 0;
  while (isSampling) {
    const usage = await measureProcess(server, pid);
    if (samples.length % HEAP_EVERY === 0) heapKiB = await measureHeap(server);
    const sample = { heapKiB, ...usage };
    samples.push(sample);
    const counts = {
      jobs: ledger.adds.size,
      events: ledger.events.length,
      violations: load.violations.length,
    };
    print(`  ${Object.entries({ ...sample, ...counts }).flat().join(" ")}`);
    await sleep(SAMPLE_MS);
  }
}

/** Fails the first attempt of each alert, so that every task is retried. */
function receiveAlerts(): Deno.HttpServer<Deno.NetAddr> {
  const attempted = new Set<string>();
  const options = { hostname: TEST_ADDRESS, port: 0, onListen() {} };
  return Deno.serve(options, async (request) => {
    const text = await request.text();
    const isRetry = attempted.has(text);
    (isRetry ? ledger.alerts : attempted).add(text);
    return new Response(null, { status: isRetry ? 204 : 503 });
  });
}

servers.env.ALERT_URL = `http://${TEST_ADDRESS}:${receiveAlerts().addr.port}`;
servers.env.BACKUP_DIRECTORY = backups;
print(`seed ${seed}, ${minutes} minutes, in ${directory}`);
await operator.grow(servers.all.slice(0, 3));
await load.start();
const sampling = check("server 1 keeps running", takeSamples);
const random = new Random(seed);
const scene = { executable, load, network, operator, print, random, servers };
await check("the cluster always recovers", () => runSchedule(scene, minutes));
isSampling = false;

// Without workers, the last backup gets a backlog of jobs.
load.isWorking = false;
await sampling;
const eventsBeforeBackup = ledger.events.length;
await check("backups are still taken and deleted", async () => {
  const sinceMs = Date.now();
  const { name } = await servers.until("see a new backup replace one", () => {
    const all = parseBackupNames(readdirSync(backups));
    return all.length <= KEPT_BACKUPS && all.find(({ atMs }) => atMs > sinceMs);
  });
  cpSync(join(backups, name), lastBackup);
});

const drained = load.drain();
await check(
  "no job is lost or applied twice",
  async () => ledger.checkJobs(await drained),
);
await check("every dead letter raises an alert", async () => {
  const end = await drained;
  await until(() => ledger.alerts.size >= end.dead.length, {
    what: "receive all alerts",
    limitMs: 120_000,
    everyMs: 200,
  });
  return ledger.checkAlerts(end);
});
await check(
  "live queries end with the final state",
  async () => load.finishLiveQueries(await drained),
);
await check("the feed ends", async () => load.finishFeed(await drained));
await check(
  "the feed has every event once",
  async () => ledger.checkFeed(await drained),
);
await check("faults explain all failed calls", () => load.violations);
for (const { isLevel, text } of compareQuarters(samples)) {
  if (minutes < FULL_MINUTES) print(`too short to evaluate: ${text}`);
  else await check(text, () => isLevel ? [] : ["it does not level off"]);
}

await check("the last backup restores the queue", async () => {
  await servers.kill();
  for (const { data } of servers.members) {
    renameSync(data, `${data}-before-restore`);
  }
  await operator.restore(lastBackup, "restored");
  const restored = new Load(servers, seed);
  const stats = await restored.readStats();
  print(`restored ${JSON.stringify(stats)}`);
  const { dead } = await restored.drain();
  const jobs = [...restored.ledger.claims, ...dead];
  const violations = ledger.checkBackup(stats, jobs, eventsBeforeBackup);
  return [...restored.violations, ...violations];
});
await check("no member has exited by itself", () => servers.close());

const totals = ["added", "expired", "done", "dead"]
  .map((type) => `${ledger.ids(type).length} ${type}`).join(", ");
print(`${totals}; failed calls: ${JSON.stringify(load.failures)}`);
print(hasFailed ? "The soak run has FAILED" : "The soak run has passed");
process.exit(hasFailed ? 1 : 0);
