/**
 * Injects faults one after another while clients use the cluster. Checks that
 * the history of all clients is linearizable, and measures how long the cluster
 * is unavailable.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { mkdirSync, readdirSync } from "node:fs";
import { KvCluster, type MemberOptions } from "../e2e/examples/kv/cluster.ts";
import {
  DELAY_FAULT,
  DISK_FAULT,
  ELECTION_MS,
  type Fault,
  NETWORK_FAULTS,
  PROCESS_FAULTS,
  PROXY_FAULT,
  type Stage,
} from "./faults.ts";
import { isSandboxed, Network } from "../e2e/network.ts";
import { CLIENT_FLAGS, RegisterClients } from "./register_clients.ts";
import { MAX_VALUE_BYTES } from "../checked_values.ts";
import { sleep } from "../waiting.ts";

export interface FaultRunOptions extends MemberOptions {
  /**
   * If the seed is even, the members take snapshots and remove log segments all
   * the time, so that faults hit these operations.
   */
  readonly seed: number;
  readonly clients: number;
  /** The example's `--storage`. @default {"wal"} */
  readonly storage?: string;
  /** The run injects each fault whose name contains one of these texts. */
  readonly faults: readonly string[];
  /** Set on a loaded machine, to tolerate slow writes and leader changes. */
  readonly isBusy: boolean;
  /** Called after each step. */
  readonly report: (line: string) => void;
  /** Aborts the run early and closes the cluster. */
  readonly signal?: AbortSignal | undefined;
}

export interface FaultRunReport {
  /** Violations of the guarantees. There must never be any. */
  readonly violations: readonly string[];
  /** Each overlong outage and unnecessary leader change. */
  readonly missed: readonly string[];
  /** Number of operations that returned a result or may have an effect. */
  readonly operations: number;
  readonly unknown: number;
  /** The sizes of the values that the cluster has stored. */
  readonly storedSizes: readonly number[];
  /** Number of members that have compacted their log. */
  readonly cutLogs: number;
}

/** Timeout for an acknowledged write. */
const WAIT_TIMEOUT_MS = 10_000;
/** Time after a fault in which there must be no election. */
const CALM_MS = 4 * ELECTION_MS;
/** Flags for members that compact their logs often. */
const SMALL_LOG = ["--snapshot-entries", "50", "--snapshot-trailing", "10"];
/** Size of each member's file system. Every snapshot holds all values so far. */
const DISK = "192m";

interface Run {
  readonly cluster: KvCluster;
  readonly clients: RegisterClients;
  readonly network: Network | undefined;
  readonly options: FaultRunOptions;
  readonly missed: string[];
}

/**
 * Injects the faults. Outside of a sandbox, injects no network faults and no
 * disk faults. Always closes the cluster.
 */
export async function runFaults(
  options: FaultRunOptions,
): Promise<FaultRunReport> {
  const network = isSandboxed ? await Network.create(3) : undefined;
  const cluster = await KvCluster.create({
    ...options,
    flags: [
      ...CLIENT_FLAGS,
      ...["--timeout", "2s", "--segment-bytes", "4096"],
      ...["--storage", options.storage ?? "wal"],
      ...isCompacting(options) ? SMALL_LOG : [],
    ],
    network,
  });
  const clients = new RegisterClients(cluster, options.seed, MAX_VALUE_BYTES);
  const run = { cluster, clients, network, options, missed: [] };
  let isGood = false;
  try {
    if (isSandboxed) mountDisks(cluster);
    const report = await orAborted(play(run), options.signal);
    isGood = report.missed.length === 0 && report.violations.length === 0;
    return report;
  } finally {
    if (!isGood) {
      const log = cluster.log.slice(-40).join("\n");
      options.report(`last output of the members:\n${log}`);
    }
    if (isSandboxed) unmountDisks(cluster);
    await cluster.close().finally(async () => {
      await clients.stop();
      network?.close();
    });
  }
}

async function play(run: Run): Promise<FaultRunReport> {
  const { cluster, clients, options, missed } = run;
  const faults = await chooseFaults(run);
  await cluster.startAll();
  await cluster.caughtUp();
  await clients.writeBoundarySizes();
  clients.start(options.clients);
  for (const fault of faults) await inject(fault, run);
  const countCut = async () => {
    const cut = await Promise.all(cluster.ids.map((id) => hasCutLog(run, id)));
    return cut.filter(Boolean).length;
  };
  // The clients still write, so a slow member soon compacts its log too.
  const deadline = performance.now() + WAIT_TIMEOUT_MS;
  while (
    isCompacting(options) && await countCut() < cluster.ids.length &&
    performance.now() < deadline
  ) await sleep(100);
  const violations = await clients.verify();
  const { storedSizes } = clients;
  return {
    violations,
    missed,
    storedSizes,
    cutLogs: await countCut(),
    ...clients.history.counts,
  };
}

/** Returns true if the start of the log, or its first segment, has been removed. */
async function hasCutLog(
  { cluster, options }: Run,
  id: number,
): Promise<boolean> {
  if ((options.storage ?? "wal") !== "wal") {
    return ((await cluster.view(id))?.firstIndex ?? 1) > 1;
  }
  return readdirSync(cluster.memberDirectory(id)).filter((name) =>
    name.endsWith(".wal")
  )
    .every((name) => Number.parseInt(name, 10) > 1);
}

/** Returns true if the members take snapshots all the time. */
function isCompacting({ seed }: FaultRunOptions): boolean {
  return seed % 2 === 0;
}

/** Settles with `work`, or rejects when the run is aborted. */
async function orAborted<T>(
  work: Promise<T>,
  signal: AbortSignal | undefined,
): Promise<T> {
  if (signal === undefined) return await work;
  // After an abort, `work` also rejects, because the members are gone. Avoid an
  // unhandled rejection.
  work.catch(() => {});
  signal.throwIfAborted();
  return await new Promise((resolve, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
    work.then(resolve, reject);
  });
}

/** Returns the requested faults. Throws if this run cannot inject one of them. */
async function chooseFaults(
  { cluster, network, options }: Run,
): Promise<Fault[]> {
  const faults = [...PROCESS_FAULTS];
  if (cluster.hasProxy) faults.push(PROXY_FAULT);
  if (network !== undefined) {
    faults.push(DISK_FAULT);
    for (const fault of [...NETWORK_FAULTS, DELAY_FAULT]) {
      const begin = (stage: Stage) => fault.begin({ ...stage, network });
      faults.push({ ...fault, begin });
    }
  }
  const chosen = options.faults.flatMap((word) => {
    const matches = faults.filter(({ name }) => name.includes(word));
    if (matches.length > 0) return matches;
    throw new Error(`Cannot inject "${word}": this run has no such fault`);
  });
  if (chosen.some(({ name }) => name === DELAY_FAULT.name)) {
    await network?.prepareDelay();
  }
  return chosen;
}

/** Injects a fault, ends it, and checks the limits. */
async function inject(fault: Fault, run: Run): Promise<void> {
  const { cluster, clients, options, missed } = run;
  const leader = await cluster.leader();
  const [one = 0, other = 0] = cluster.ids.filter((id) => id !== leader);
  const before = await cluster.term();
  const stage: Stage = { cluster, leader, followers: [one, other] };
  const { sinceMs, end } = await fault.begin(stage);
  const limitMs = WAIT_TIMEOUT_MS;
  const servedMs = await clients.untilServed(cluster.live, {
    limitMs,
    sinceMs,
  });
  await sleep(fault.holdMs);
  const during = await cluster.term();
  await end();
  const healedMs = await clients.untilServed(cluster.ids, { limitMs });
  await cluster.caughtUp();
  if (!options.isBusy) await sleep(CALM_MS);
  const after = await cluster.term();

  options.report(
    `${fault.name}: writes after ${describe(servedMs)}, ${
      during - before
    } elections; healed: writes after ${describe(healedMs)}, ${
      after - during
    } elections`,
  );
  const check = (isKept: boolean, what: string) => {
    if (!isKept) missed.push(`${fault.name}: ${what}`);
  };
  const { isBusy } = options;
  const maxOutageMs = isBusy ? limitMs : fault.maxOutageMs ?? 2 * ELECTION_MS;
  const isServed = (ms = Infinity) => ms <= maxOutageMs;
  check(isServed(servedMs), `no write within ${maxOutageMs} ms`);
  check(
    isServed(healedMs),
    `no write within ${maxOutageMs} ms after the fault`,
  );
  const keepsLeader = fault.keepsLeader && !isBusy;
  check(!keepsLeader || during === before, "the leader changed");
  check(isBusy || after === during, "the leader changed after the fault");
}

function describe(ms: number | undefined): string {
  return ms === undefined
    ? `more than ${WAIT_TIMEOUT_MS} ms`
    : `${ms.toFixed(0)} ms`;
}

/** Gives each member a small file system, which disappears with the sandbox. */
export function mountDisks(cluster: KvCluster): void {
  for (const id of cluster.ids) {
    const directory = cluster.memberDirectory(id);
    mkdirSync(directory);
    const options = ["-t", "tmpfs", "-o", `size=${DISK}`, "tmpfs", directory];
    const { status, stderr } = spawnSync("mount", options);
    if (status !== 0) throw new Error(`Cannot mount a disk: ${stderr}`);
  }
}

export function unmountDisks(cluster: KvCluster): void {
  for (const id of cluster.ids) {
    spawnSync("umount", ["--lazy", cluster.memberDirectory(id)]);
  }
}
