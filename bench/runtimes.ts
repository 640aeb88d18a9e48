/**
 * Compares the key-value example on Deno, Bun and Node, and as an executable.
 *
 * @module
 */
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { prepareRuntime, RUNTIMES } from "./processes.ts";
import { type Context, measure, ratioTable, type Target } from "./servers.ts";
import type { Table } from "./stats.ts";
import { startExample } from "./subjects.ts";

export async function measureRuntimes(context: Context): Promise<Table[]> {
  const targets = RUNTIMES.map((name): Target => {
    const bundles = mkdtempSync(join(context.directory, name));
    const runtime = prepareRuntime(name, bundles);
    return {
      name: `${name} ${runtime.version}`,
      start: (data) => startExample(runtime, data),
    };
  });
  const rows = await measure(context, targets, {
    "64 writes": { work: "write", inFlight: 64 },
    "64 reads": { work: "read", inFlight: 64 },
  });
  return [ratioTable("Runtimes", rows, targets[0]?.name)];
}
