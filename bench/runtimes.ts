/**
 * Compares the key-value example on Deno, Bun and Node.
 *
 * @module
 */
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { prepareRuntime } from "./processes.ts";
import { type Context, measure, requestTable, type Target } from "./servers.ts";
import type { Table } from "./stats.ts";
import { startExample } from "./subjects.ts";

export async function measureRuntimes(context: Context): Promise<Table[]> {
  const targets = (["deno", "bun", "node"] as const).map((name): Target => {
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
  return [requestTable("Runtimes", rows, targets[0]?.name)];
}
