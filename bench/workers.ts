/**
 * Compares many groups on a `RaftHost` with the same groups on a `WorkerHost`.
 * Each subject is one process with single-voter groups, because more members
 * would occupy the cores that the workers need.
 *
 * @module
 */
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import { type Child, startBench, withEntry } from "./processes.ts";
import {
  type Context,
  loadFigures,
  requestTable,
  type Row,
} from "./servers.ts";
import type { Table } from "./stats.ts";

const BASELINE = "RaftHost";
/** The number of workers of each subject. */
const SUBJECTS = { [BASELINE]: 0, "1 worker": 1, "2 workers": 2 };

/** `work` names a call in `workers_entry.ts`. */
const LOADS = {
  "cheap commands, 256": { work: "add", callers: 256, warmupCalls: 80_000 },
  "heavy commands, 256": { work: "hash", callers: 256, warmupCalls: 2_000 },
  "cheap commands, 1": { work: "add", callers: 1, warmupCalls: 2_000 },
  "queries, 256": { work: "read", callers: 256, warmupCalls: 80_000 },
  // This comes last, because its garbage would slow down the other loads.
  "64 KiB values, 32": { work: "put", callers: 32, warmupCalls: 2_000 },
};

export async function measureWorkers(context: Context): Promise<Table[]> {
  const runtime = withEntry(context.runtime, "bench/workers_entry.ts");
  const data = await mkdtemp(join(context.directory, "workers-"));
  const hosts = Object.entries(SUBJECTS).map(([name, workers]) => {
    const options = { directory: join(data, `${workers}`), workers };
    return { name, child: startBench(runtime, "workers", options) };
  });
  const memory = hosts.map(({ name }): [string, ...number[]] => [name]);
  const recordMemory = async () => {
    for (const [at, { child }] of hosts.entries()) {
      const bytes = z.number().parse(await child.ask({ action: "memory" }));
      memory[at]?.push(Math.round(bytes / 2 ** 20));
    }
  };
  const rows: Row[] = [];
  try {
    await recordMemory();
    for (const [label, { warmupCalls, ...load }] of Object.entries(LOADS)) {
      const send = async (child: Child, limit: object) =>
        loadFigures.parse(
          await child.ask({ action: "load", input: { ...load, ...limit } }),
        );
      const count = warmupCalls / (context.isQuick ? 100 : 1);
      for (const { child } of hosts) await send(child, { count });
      // The rounds are limited by time, so later the subjects' work differs.
      if (rows.length === 0) await recordMemory();
      const added = hosts.map((host): typeof host & Row => (
        { ...host, label, rounds: [] }
      ));
      for (let round = 0; round < context.rounds; round++) {
        for (const { child, rounds } of added) {
          // Half a round keeps this part as short as the others.
          rounds.push(await send(child, { seconds: context.seconds / 2 }));
        }
      }
      rows.push(...added);
    }
  } finally {
    await Promise.all(hosts.map(({ child }) => child.stop()));
    await rm(data, { recursive: true });
  }
  return [requestTable("Workers", rows, BASELINE), {
    title: "Memory of workers",
    head: ["subject", "MiB after the start", "MiB after the first warm-up"],
    rows: memory,
  }];
}
