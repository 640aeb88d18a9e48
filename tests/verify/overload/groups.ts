/**
 * Writes to 1,000 groups on hosts that are short of CPU time. Late pings then wake
 * groups, whose heartbeats and elections must not crowd out the writes.
 *
 * @module
 */
import { readFileSync } from "node:fs";
import process from "node:process";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import type { Command } from "../../support/e2e/process.ts";
import { RpcClient } from "../../support/e2e/rpc.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";

const IDS = [1, 2, 3];
const GROUPS = 1_000;
const WRITES_PER_SECOND = 100;
const SHORTAGE_MS = 60_000;
/** Some write must succeed in every period of this length. */
const MAX_GAP_MS = 10_000;
/** No write may fail later than this after the shortage. */
const RECOVERY_MS = 15_000;
const AFTERMATH_MS = 5_000;
/** The share of one core that the main thread of a starved host gets. */
const CPU_SHARE = 0.08;
const STEP_MS = 10;
const FREEZE_MS = 2_000;
const STEPS_PER_FREEZE = 1_000;

interface Write {
  readonly group: number;
  readonly endedAt: number;
  /** The group's total, or the code of the error. */
  readonly outcome: unknown;
}

export async function runStarvedGroups(
  programs: readonly Command[],
  seed: number,
): Promise<{ summary: string; violations: string[] }> {
  const ports = { raft: await freePorts(IDS.length) };
  await using cluster = new ProcessCluster({ programs, ports });
  const hosts = IDS.map((id) => {
    const addresses = [id, ...IDS].map((it) => cluster.address(it));
    const args = [cluster.memberDirectory(id), ...addresses];
    return new RpcClient(cluster.launch(id, args));
  });
  const draw = drawFrom(seed);
  const ask = (method: string, group = 0) =>
    present(hosts[draw(hosts.length)]).request(method, [`tenant-${group}`]);
  const write = async (group: number): Promise<Write> => {
    const outcome = await ask("write", group);
    return { group, outcome, endedAt: performance.now() };
  };
  await forEachGroup((group) => ask("create", group));
  const termsBefore = Number(await ask("terms"));

  const start = performance.now();
  const end = start + SHORTAGE_MS;
  const starving = IDS.map((id) => starve(cluster.process(id).pid, end, draw));
  const writes: Promise<Write>[] = [];
  while (performance.now() < end + RECOVERY_MS + AFTERMATH_MS) {
    const due = (performance.now() - start) * WRITES_PER_SECOND / 1_000;
    while (writes.length < due) writes.push(write(draw(GROUPS)));
    await sleep(10);
  }
  await Promise.all(starving);
  // Random writes could miss a group that has not recovered.
  await forEachGroup((group) => {
    writes.push(write(group));
    return writes.at(-1);
  });
  const terms = Number(await ask("terms")) - termsBefore;
  const { summary, violations } = evaluate(await Promise.all(writes), start);
  return { summary: `${summary}  ${terms} new terms`, violations };
}

async function forEachGroup(task: (group: number) => unknown): Promise<void> {
  let next = 0;
  await Promise.all(Array.from({ length: 16 }, async () => {
    while (next < GROUPS) await task(next++);
  }));
}

/** Uses signals, because a cgroup needs privileges. */
async function starve(
  pid: number,
  end: number,
  draw: (bound: number) => number,
): Promise<void> {
  const readCpuMs = () =>
    parseInt(readFileSync(`/proc/${pid}/schedstat`, "utf8")) / 1e6;
  const [start, startCpuMs] = [performance.now(), readCpuMs()];
  while (performance.now() < end) {
    const allowedMs = CPU_SHARE * (performance.now() - start);
    const freezes = draw(STEPS_PER_FREEZE) === 0;
    const mayRun = !freezes && readCpuMs() - startCpuMs < allowedMs;
    process.kill(pid, mayRun ? "SIGCONT" : "SIGSTOP");
    await sleep(freezes ? FREEZE_MS : STEP_MS);
  }
  process.kill(pid, "SIGCONT");
}

function evaluate(writes: Write[], start: number) {
  const end = start + SHORTAGE_MS;
  writes.sort((a, b) => a.endedAt - b.endedAt);
  const isOk = ({ outcome }: Write) => typeof outcome === "number";
  const succeeded = writes.filter(isOk);
  const gapMs = Math.max(
    ...succeeded.map(({ endedAt }, at) =>
      endedAt - (succeeded[at - 1]?.endedAt ?? start)
    ),
  );
  const lastFailure = writes.findLast((write) => !isOk(write));
  const recoveryMs = Math.max(0, (lastFailure?.endedAt ?? 0) - end);
  const violations = [];
  if (gapMs > MAX_GAP_MS) {
    violations.push(`no write succeeded for more than ${MAX_GAP_MS} ms`);
  }
  if (recoveryMs > RECOVERY_MS) {
    violations.push(`a write failed after recovery: ${lastFailure?.outcome}`);
  }
  const totals = new Set(succeeded.map((it) => `${it.group} ${it.outcome}`));
  if (totals.size < succeeded.length) {
    violations.push("two writes returned the same total, so one was lost");
  }
  const starved = succeeded.filter(({ endedAt }) => endedAt < end);
  const offered = WRITES_PER_SECOND * SHORTAGE_MS / 1_000;
  const summary = [
    `${starved.length} of ${offered} writes ok while starved`,
    `longest gap ${gapMs.toFixed(0)} ms`,
    `last failure ${recoveryMs.toFixed(0)} ms after`,
  ].join("  ");
  return { summary, violations };
}
