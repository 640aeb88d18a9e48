/**
 * `deno task verify chaos:partial`: checks on real packets that a healthy majority
 * makes progress while the links of one member fail in part. Exits with 1 if a
 * case misses a limit, or a history is not linearizable.
 *
 * The links of the leader or of a follower fail in these ways: packets above an
 * MTU of 1,450 vanish, established connections go silent, only the data or the
 * control connection does, or only one direction fails. Writes of 2 to 8 kB
 * through each healthy member must resume for good within 10 s, or 3 s if
 * heartbeats stop too and new connections pass. A fault at a follower must
 * cause no election and no gap above 1 s. The faulty member has 11 s to serve
 * again or to stop being ready, and with the small MTU, to report
 * `linkStalled`.
 *
 * The step checks the history as `chaos` does, and prints the longest outage of
 * each kind. `--only` selects the setups, faults and roles of `setups.ts`. It
 * needs the same tools as `deno task chaos --network`, and idle cores.
 *
 * @module
 */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import { mountDisks, unmountDisks } from "../../../support/chaos/fault_run.ts";
import {
  CLIENT_FLAGS,
  RegisterClients,
} from "../../../support/chaos/register_clients.ts";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";
import {
  buildProgram,
  bundleProgram,
} from "../../../support/e2e/examples/kv/program.ts";
import {
  isSandboxed,
  Network,
  runInSandbox,
} from "../../../support/e2e/network.ts";
import type { Command } from "../../../support/e2e/process.ts";
import { requires } from "../../../support/requires.ts";
import { FAULTS } from "./faults.ts";
import { type Case, ROLES, type Setup, SETUPS } from "./setups.ts";
import { runCase, seconds, type Site } from "./trial.ts";
import { Writer } from "./writer.ts";

const FOLDER = "tests/verify/chaos/partial";
/** Clients that read and write shared keys, for the check of linearizability. */
const CLIENTS = 2;
const MAX_VALUE_BYTES = 66_000;
const REQUEST_MS = 5_000;

const NAMES = {
  setups: Object.keys(SETUPS),
  faults: Object.keys(FAULTS),
  roles: [...ROLES] as string[],
};

const USAGE =
  `deno task verify chaos:partial -- [--only NAME,NAME] [--seed N] [--log]

--only selects setups, faults and roles, as in --only tcp,mtu,leader.
${
  Object.entries(NAMES).map(([kind, all]) => `The ${kind}: ${all.join(", ")}.`)
    .join("\n")
}
--log prints the members' logs during each case.`;

const { values } = parseArgs({
  options: {
    only: { type: "string", multiple: true, default: [] },
    seed: { type: "string", default: `${Date.now() % 1_000_000}` },
    log: { type: "boolean", default: false },
    help: { type: "boolean", default: false },
  },
});
const only = values.only.flatMap((list) => list.split(","));

/** The longest outage by fault and role. */
const longestMs = new Map<string, number>();
const failed: string[] = [];

/** Returns true if `--only` has this name, or no name of its kind. */
function isSelected(name: string, kind: readonly string[]): boolean {
  return only.includes(name) || !kind.some((other) => only.includes(other));
}

function selectSetups(): [string, Setup][] {
  return Object.entries(SETUPS).flatMap(([name, setup]) => {
    const cases = setup.cases.filter(({ fault, role }) =>
      isSelected(name, NAMES.setups) && isSelected(fault, NAMES.faults) &&
      isSelected(role, NAMES.roles)
    );
    return cases.length > 0 ? [[name, { ...setup, cases }]] : [];
  });
}

function programOf({ extras }: Setup): Command {
  return extras === undefined
    ? buildProgram()
    : [...bundleProgram(`${FOLDER}/member.ts`), JSON.stringify(extras)];
}

function report(
  title: string,
  figures: readonly string[],
  faults: readonly string[],
): void {
  const verdict = faults.length === 0 ? "ok    " : "FAILED";
  console.log(verdict, title.padEnd(35), figures.join(", "));
  for (const line of faults) console.log(`  ${line}`);
  if (faults.length > 0) failed.push(title);
}

async function createCluster(
  setup: Setup,
  network: Network,
): Promise<KvCluster> {
  const { security, size = 3, transport } = setup;
  const cluster = await KvCluster.create({
    programs: [programOf(setup)],
    hasTls: security === "tls",
    flags: [...CLIENT_FLAGS, "--timeout", "2s"],
    network,
    size,
    transport,
  });
  if (security === "secret") {
    const file = join(cluster.directory, "secret");
    writeFileSync(file, crypto.randomUUID());
    cluster.flags.push("--secret-file", file);
  }
  return cluster;
}

async function succeeds(url: string, init: RequestInit): Promise<boolean> {
  try {
    const signal = AbortSignal.timeout(REQUEST_MS);
    const response = await fetch(url, { ...init, signal });
    await response.text();
    return response.ok;
  } catch {
    return false;
  }
}

/** Creates a group besides the first, and writes to it through each member. */
async function addGroup(cluster: KvCluster, group: number): Promise<Writer[]> {
  const init = { method: "POST", body: JSON.stringify({ clusterId: group }) };
  await cluster.until(
    "create a group",
    () => succeeds(`${cluster.url(1)}/clusters`, init),
  );
  return cluster.ids.map((id) => {
    const url = `${cluster.url(id)}/cluster/${group}?key=${id}&value=`;
    const write = (size: number) =>
      succeeds(url + "x".repeat(size), { method: "PUT" });
    return new Writer(id, write);
  });
}

async function runAndReport(site: Site, name: string, one: Case) {
  const { log } = site.cluster;
  const logged = log.length;
  const { figures, missed, outageMs } = await runCase(site, one);
  const kind = `${one.fault} ${one.role}`;
  longestMs.set(kind, Math.max(longestMs.get(kind) ?? 0, outageMs));
  report(`${name} ${kind}`, figures, missed);
  if (!values.log) return;
  for (const line of log.slice(logged)) console.log(`    ${line}`);
}

/** Runs the cases of a setup on one cluster, and then checks its history. */
async function runSetup(name: string, setup: Setup, network: Network) {
  const cluster = await createCluster(setup, network);
  const servers = cluster.ids.filter((id) => id !== setup.extras?.witness);
  const clients = new RegisterClients(
    {
      ids: servers,
      url: (id) => cluster.url(id),
      quiet: () => cluster.quiet(),
    },
    Number(values.seed),
    MAX_VALUE_BYTES,
  );
  const writers: Writer[] = [];
  const stopWriters = () => Promise.all(writers.map((it) => it.stop()));
  try {
    mountDisks(cluster);
    await cluster.startAll();
    await cluster.caughtUp(servers);
    for (let added = 0; added < (setup.groups ?? 0); added++) {
      writers.push(...await addGroup(cluster, 2 + added));
    }
    for (const id of servers) {
      writers.push(new Writer(id, (size) => clients.writeOwnKey(size, id)));
    }
    clients.start(CLIENTS);
    const site = { setup, cluster, network, servers, writers };
    for (const one of setup.cases) await runAndReport(site, name, one);
    await stopWriters();
    const sinceMs = performance.now();
    const violations = await clients.verify();
    const { operations } = clients.history.counts;
    const took = seconds(performance.now() - sinceMs);
    const figure = `${operations} operations checked in ${took}`;
    report(`${name} history`, [figure], violations);
  } finally {
    network.heal();
    unmountDisks(cluster);
    await cluster.close()
      .finally(() => Promise.all([stopWriters(), clients.stop()]));
  }
}

async function main(): Promise<number> {
  const setups = selectSetups();
  const known = Object.values(NAMES).flat();
  if (
    values.help || setups.length === 0 || !/^\d+$/.test(values.seed) ||
    !only.every((name) => known.includes(name))
  ) {
    console.error(USAGE);
    return values.help ? 0 : 2;
  }
  if (!isSandboxed) {
    if (requires("namespaces").skip) return 1;
    // The sandbox cannot download what the build needs.
    for (const [, setup] of setups) programOf(setup);
    const args = ["run", "-A", `${FOLDER}/main.ts`, ...process.argv.slice(2)];
    return await runInSandbox(args);
  }
  // The members and their namespaces end with this process.
  process.stdin.on("end", () => process.exit(1)).resume();
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    process.on(signal, () => process.exit(1));
  }

  console.log(`seed ${values.seed}`);
  const size = Math.max(...setups.map(([, { size = 3 }]) => size));
  const network = await Network.create(size);
  for (const [name, setup] of setups) {
    await runSetup(name, setup, network)
      .catch((error) => report(name, [], [`${error}`]));
  }
  network.close();
  console.log("The longest outages:");
  for (const [kind, ms] of longestMs) {
    const text = ms === Infinity ? "writes did not resume" : seconds(ms);
    console.log(`  ${kind.padEnd(21)} ${text}`);
  }
  console.log(`took ${(performance.now() / 1_000).toFixed(0)} s`);
  if (failed.length > 0) console.error(`Failed: ${failed.join(", ")}`);
  return failed.length === 0 ? 0 : 1;
}

process.exit(await main());
