/**
 * Compares machines of `defineMachine` with the same machines as classes. The
 * callers are in the leader's process, so no API hides the difference.
 *
 * @module
 */
import * as z from "zod";
import { processorMs } from "../tests/support/processes.ts";
import { MemberCluster } from "./member_cluster.ts";
import { FORMS, SAMPLES, type SampleSetup } from "./sample_machines.ts";
import type { Context } from "./servers.ts";
import {
  type Cell,
  formatRatio,
  spread,
  spreadIfKnown,
  type Table,
} from "./stats.ts";

/** The result of one measurement. Only Linux provides the CPU times. */
interface Round {
  readonly perSecond: number;
  readonly cpuUs: number | null;
  readonly leaderCpuUs: number | null;
}

/** Measures all forms of each sample in alternating rounds. */
export async function measureMachines(context: Context): Promise<Table> {
  const rows: Cell[][] = [];
  for (const sample of SAMPLES) rows.push(...await compare(context, sample));
  return {
    title: "Machines",
    head: [
      ...["machine", "form", "commands per s", "CPU us", "on the leader"],
      "defineMachine's rate",
    ],
    rows,
  };
}

async function compare(
  context: Context,
  sample: SampleSetup["sample"],
): Promise<Cell[][]> {
  const { rounds, seconds } = context;
  const subjects = [];
  try {
    for (const form of FORMS) {
      const setup = { sample, form };
      const cluster = await MemberCluster.start(context, "sampleMember", setup);
      subjects.push({ cluster, form, results: new Array<Round>() });
      await cluster.ask(await cluster.leader(), "prepare");
      // The JIT compiler needs a warm-up.
      await measureRound(cluster, 2 * seconds);
    }
    for (let round = 0; round < rounds; round++) {
      for (const { cluster, results } of subjects) {
        results.push(await measureRound(cluster, seconds / 2));
      }
    }
  } finally {
    for (const { cluster } of subjects) await cluster[Symbol.asyncDispose]();
  }
  const rateOf = (results: readonly Round[] = []) =>
    spread(results.map(({ perSecond }) => perSecond));
  const defined = subjects.find(({ form }) => form === "defineMachine");
  return subjects.map(({ form, results }) => [
    ...[sample, form, rateOf(results)],
    spreadIfKnown(results.map(({ cpuUs }) => cpuUs)),
    spreadIfKnown(results.map(({ leaderCpuUs }) => leaderCpuUs)),
    formatRatio(rateOf(defined?.results).median, rateOf(results).median),
  ]);
}

async function measureRound(
  cluster: MemberCluster,
  seconds: number,
): Promise<Round> {
  const leader = await cluster.leader();
  const { appliedIndex } = await cluster.status(leader);
  const allMs = stopwatch(cluster.ids.map((id) => cluster.pid(id)));
  const leaderMs = stopwatch([cluster.pid(leader)]);
  const perSecond = z.number().parse(
    await cluster.ask(leader, "load", seconds),
  );
  await cluster.settle();
  const count = (await cluster.status(leader)).appliedIndex - appliedIndex;
  const perCommand = (ms: number | null) => ms && 1_000 * ms / count;
  return {
    perSecond,
    cpuUs: perCommand(allMs()),
    leaderCpuUs: perCommand(leaderMs()),
  };
}

/** Returns a function that tells the CPU time from now on. */
function stopwatch(pids: readonly number[]): () => number | null {
  const before = processorMs(pids);
  return () => {
    const after = processorMs(pids);
    return before === null || after === null ? null : after - before;
  };
}
