/**
 * Measures what the idle groups of a catalog cost three processes, and how long
 * they take to replace the leaders on a frozen process.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { watchCpu } from "./load.ts";
import { IDS, MemberCluster } from "./member_cluster.ts";
import type { Context } from "./servers.ts";
import { type Cell, spread, sum, type Table } from "./stats.ts";
import { sleep, until } from "../tests/support/waiting.ts";

/** Outlasts the state check and the garbage collections after the last write. */
const REST_MS = 35_000;

/** Compares the default settings with groups that never quiesce. */
export async function measureGroups(context: Context): Promise<Table[]> {
  if (process.platform !== "linux") return [];
  const { isQuick, rounds, seconds } = context;
  const groups = isQuick ? 10 : 100;
  const rows: Cell[][] = [];
  for (const staysAwake of [false, true]) {
    const loads: number[] = [];
    const failovers: number[] = [];
    // A thawed process takes leaderships back, so its cluster is not idle.
    while (loads.length < rounds) {
      await using cluster = await MemberCluster.start(
        context,
        "catalogMember",
        { groups, staysAwake },
      );
      await cluster.ask(await cluster.leader(), "create");
      for (const id of IDS) await cluster.ask(id, "stopProbe");
      await sleep(isQuick ? 2_000 : REST_MS);
      const usedMs = watchCpu(IDS.map((id) => cluster.pid(id)));
      await sleep(1_000 * seconds);
      loads.push(100 * sum(usedMs()) / (1_000 * seconds));
      failovers.push(await freezeLeaders(cluster, groups));
    }
    const settings = staysAwake ? "`quiesceTicks: 0`" : "default";
    rows.push([groups, settings, spread(loads), spread(failovers)]);
  }
  return [{
    title: "Idle groups",
    head: ["groups", "settings", "% of a core", "ms to replace frozen leaders"],
    rows,
  }];
}

/** Freezes the process with the most leaders, and times their replacement. */
async function freezeLeaders(
  cluster: MemberCluster,
  groups: number,
): Promise<number> {
  const listLed = async (id: number) =>
    z.array(z.string()).parse(await cluster.ask(id, "leading"));
  const counts = (await Promise.all(IDS.map(listLed))).map((it) => it.length);
  const frozen = 1 + counts.indexOf(Math.max(...counts));
  const others = IDS.filter((id) => id !== frozen);
  process.kill(cluster.pid(frozen), "SIGSTOP");
  const frozenAt = performance.now();
  await until(async () => {
    const led = await Promise.all(others.map(listLed));
    return new Set(led.flat()).size === groups;
  }, { what: "replace the frozen leaders", everyMs: 50 });
  return performance.now() - frozenAt;
}
