/**
 * `deno task verify links`: checks that on a working link, data crosses once,
 * arrives intact, and never causes an election. Exits with 1 if any case breaks
 * this rule.
 *
 * Three hosts on Deno talk through relays with a round trip of 80 ms, 10 or 1
 * Mbit/s, and a queue of 200 ms that all connections in one direction share.
 * The step runs each case of `cases.ts` on each transport, and compares the
 * terms, the values and the bytes at the relays. `--only` selects setups and
 * cases. The relays lose no packets and have no congestion window. The step
 * needs Linux and idle cores.
 *
 * @module
 */
import process from "node:process";
import { parseArgs } from "node:util";
import { bundleOf } from "../../../tools/programs.ts";
import { HOSTS } from "../../support/certificates.ts";
import type { Command } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { CASES } from "./cases.ts";
import { type Case, Cluster } from "./cluster.ts";
import type { Setup } from "./host.ts";

const CONCURRENT_CLUSTERS = 3;

const [secret, tls, idleMs] = [crypto.randomUUID(), HOSTS.host, 1_000];
const SETUPS: Readonly<Record<string, Setup>> = {
  "tcp": { transport: "tcp" },
  "http-tls": { transport: "http", secret, tls },
  "websocket-idle": { transport: "websocket", secret, idleMs },
  "tcp-tls-idle": { transport: "tcp", secret, tls, idleMs },
  "http-idle": { transport: "http", idleMs },
  "websocket": { transport: "websocket", insecure: true },
};

const USAGE = `deno task verify links -- [--only SETUP|CASE]... [--log]

The setups: ${Object.keys(SETUPS).join(", ")}.
The cases: ${Object.keys(CASES).join(", ")}.
--log also prints the hosts' logs for the cases that pass.`;

const { values: { help, log, only } } = parseArgs({
  options: {
    only: { type: "string", multiple: true, default: [] },
    log: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});

/** Returns the entries that `--only` names, or all if it names none of them. */
function select<T>(all: Readonly<Record<string, T>>): [string, T][] {
  const named = Object.entries(all).filter(([name]) => only.includes(name));
  return named.length > 0 ? named : Object.entries(all);
}

/** Runs a case, prints its result, and returns whether it passed. */
async function runCase(cluster: Cluster, title: string, one: Case) {
  // A long pause of this process shows that the computer was too busy.
  let [lastMs, pauseMs] = [performance.now(), 0];
  const timer = setInterval(() => {
    pauseMs = Math.max(pauseMs, performance.now() - lastMs);
    lastMs = performance.now();
  }, 20);
  const { figures, violations } = await cluster.check(one)
    .catch((error) => ({ figures: [], violations: [`${error}`] }));
  clearInterval(timer);
  const isOk = violations.length === 0;
  console.log(isOk ? "ok    " : "FAILED", title.padEnd(29), figures.join("  "));
  for (const it of violations) console.log(`  violation: ${it}`);
  if (!isOk) console.log(`  the relay paused for ${pauseMs.toFixed(0)} ms`);
  if (!isOk || log) { for (const it of cluster.log) console.log(`    ${it}`); }
  return isOk;
}

/** Returns the failed cases. The cases share a cluster until one fails. */
async function runSetup(command: Command, [name, setup]: [string, Setup]) {
  const failed = [];
  const cases = select(CASES);
  while (cases.length > 0) {
    await using cluster = new Cluster(command, setup);
    await cluster.open();
    for (let next; (next = cases.shift()) !== undefined;) {
      const title = `${name} ${next[0]}`;
      if (await runCase(cluster, title, next[1])) continue;
      failed.push(title);
      break;
    }
  }
  return failed;
}

async function main(): Promise<number> {
  if (help || !only.every((it) => Object.hasOwn({ ...SETUPS, ...CASES }, it))) {
    console.error(USAGE);
    return help ? 0 : 2;
  }
  const command = commandFor("deno", bundleOf("tests/verify/links/host.ts"));
  const setups = select(SETUPS).values();
  const failed: string[] = [];
  await Promise.all(Array.from({ length: CONCURRENT_CLUSTERS }, async () => {
    for (const setup of setups) failed.push(...await runSetup(command, setup));
  }));
  if (failed.length === 0) return 0;
  console.error(`These cases failed: ${failed.join(", ")}`);
  return 1;
}

process.exit(await main());
