/**
 * `deno task verify moves`: moves tenants between two clusters, with a kill or a
 * partition at each step. Exits with 1 if any case fails.
 *
 * It runs `balsa groups move` under load between two clusters that mix all
 * runtimes and storages. A breakpoint holds each move, cancellation or restore
 * at one step while the command or a host is killed or cut off, or while a
 * second command races it. A command that fails is run again. No acknowledged
 * write may be lost or doubled, two copies must never accept writes, and no
 * stale read may find a new group incomplete. Tasks must keep their keys, and
 * no draft or group may be left over.
 *
 * `--only nginx` puts each cluster behind a round-robin nginx, with and without
 * TLS. `--only measure` moves up to 500 MB without faults, prints how long
 * writes pause, and allows each host 250 MB beyond the state, and the command
 * 350 MB in all. The step needs nginx and the same tools as `deno task chaos
 * --network`.
 *
 * @module
 */
import process from "node:process";
import { parseArgs } from "node:util";
import {
  isSandboxed,
  Network,
  runInSandbox,
} from "../../support/e2e/network.ts";
import { requires } from "../../support/requires.ts";
import { withTimeout } from "../../support/waiting.ts";
import { type Case, listCases } from "./cases.ts";
import { buildCommands, Site, SITE_SIZE } from "./site.ts";
import { Trial } from "./trial.ts";

/** Cases with faults mostly wait for timeouts, so several can run at once. */
const CONCURRENT_SITES = 3;

const { values: { help, log, only, seed } } = parseArgs({
  options: {
    only: { type: "string", multiple: true, default: [] },
    seed: { type: "string", default: "1" },
    log: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});
const CASES = listCases(Number(seed));

const USAGE = `deno task verify moves -- [--seed N] [--only WORD,...]... [--log]

Each --only adds the cases that have all of its words:
${[...new Set(CASES.flatMap(({ words }) => words))].sort().join(", ")}.
--log also prints the hosts' logs for the cases that pass.`;

function isSelected({ words }: Case): boolean {
  return only.length === 0 ||
    only.some((all) => all.split(",").every((word) => words.includes(word)));
}

/** Runs a case, prints its result, and returns whether it passed. */
async function runCase(site: Site, one: Case): Promise<boolean> {
  site.log.length = 0;
  await using trial = new Trial(site, one);
  const error = await trial.run().catch((error) => `${error}`);
  const title = `${one.words}`.padEnd(44);
  console.log(error ? "FAILED" : "ok    ", title, trial.figures.join("  "));
  if (error) console.log(`  violation: ${error}`);
  if (error || log) { for (const line of site.log) console.log(`    ${line}`); }
  return !error;
}

async function main(): Promise<number> {
  const cases = CASES.filter(isSelected);
  if (help || cases.length === 0 || !/^\d+$/.test(seed)) {
    console.error(USAGE);
    return help ? 0 : 2;
  }
  // The sandbox cannot download what the build needs.
  const commands = buildCommands();
  if (!isSandboxed) {
    if (requires("namespaces", "nginx").skip) return 1;
    return await runInSandbox(["run", "-A", ...process.argv.slice(1)]);
  }
  // The servers and their namespaces end with this process.
  process.stdin.on("end", () => process.exit(1)).resume();
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    process.on(signal, () => process.exit(1));
  }
  const network = await Network.create(CONCURRENT_SITES * SITE_SIZE);
  const failed: string[] = [];
  /** The cases share a site until one fails. */
  const drain = async (queue: Case[], slot = 0) => {
    while (queue.length > 0) {
      let one = queue.shift();
      await using site = new Site(network, 1 + slot * SITE_SIZE, commands);
      await withTimeout(site.open(), 60_000, "start the clusters");
      while (one && await runCase(site, one)) one = queue.shift();
      if (one) failed.push(`--only ${one.words}`);
    }
  };
  const faulty = cases.filter(({ isMeasured }) => !isMeasured);
  await Promise.all(
    Array.from({ length: CONCURRENT_SITES }, (_, slot) => drain(faulty, slot)),
  );
  // Measurements need idle cores, and processes that have no memory to reuse.
  for (const one of cases.filter((it) => it.isMeasured)) await drain([one]);
  if (failed.length === 0) return 0;
  console.error(`These cases failed: --seed ${seed} ${failed.join(" ")}`);
  return 1;
}

process.exit(await main());
