/**
 * Compares many groups on one worker thread with the same groups on two.
 *
 * @module
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import * as z from "zod";
import { runBench, withEntry } from "./processes.ts";
import {
  type Context,
  loadFigures,
  requestTable,
  type Row,
} from "./servers.ts";
import type { Table } from "./stats.ts";

/** `steps` is the length of a calculation in each command. */
const LOADS = {
  "1 host, light": { hosts: 1, steps: 0 },
  "1 host, heavy": { hosts: 1, steps: 100_000 },
  "3 hosts, light": { hosts: 3, steps: 0 },
};

export async function measureWorkers(context: Context): Promise<Table[]> {
  const { isQuick, rounds, seconds } = context;
  const runtime = withEntry(context.runtime, "bench/workers_entry.ts");
  const directory = join(context.directory, "workers");
  const warmupSeconds = isQuick ? 0.1 : 4;
  const groups = isQuick ? 4 : 32;
  const common = { directory, groups, rounds, seconds, warmupSeconds };
  const rows: Row[] = [];
  for (const [label, load] of Object.entries(LOADS)) {
    // The subjects do not take turns, because idle groups also need CPU time.
    for (const workers of [1, 2]) {
      const options = { ...common, ...load, workers };
      const result = await runBench(runtime, "workers", options);
      const name = workers === 1 ? "1 worker" : "2 workers";
      rows.push({ label, name, rounds: z.array(loadFigures).parse(result) });
      await rm(directory, { recursive: true });
    }
  }
  return [requestTable("Worker threads", rows, "1 worker")];
}
