/**
 * Compares the key-value example on all runtimes.
 *
 * @module
 */
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import {
  prepareRuntime,
  type Runtime,
  type RuntimeName,
  RUNTIMES,
} from "./processes.ts";
import {
  type Context,
  measure,
  requestTable,
  type Row,
  type Target,
} from "./servers.ts";
import type { Table } from "./stats.ts";
import { startExample } from "./subjects.ts";

/** Measures plain HTTP on each runtime. */
export async function measureRuntimes(context: Context): Promise<Table[]> {
  const targets = RUNTIMES.map((name): Target => {
    const runtime = prepare(context, name);
    return { name, start: (data) => startExample(runtime, data) };
  });
  const rows = await measure(context, targets, {
    "256 writes": { work: "write", inFlight: 256 },
    "64 reads": { work: "read", inFlight: 64 },
  });
  return [requestTable("Runtimes", rows, "deno")];
}

/** Measures the CPU time that a shared secret adds to a write on each runtime. */
export async function measureSecret(context: Context): Promise<Table[]> {
  const rows: Row[] = [];
  for (const name of ["deno", "bun", "node"] as const) {
    const runtime = prepare(context, name);
    const targets = [false, true].map((hasSecret): Target => ({
      name: hasSecret ? "secret" : "unprotected",
      start: (data) => startExample(runtime, data, { hasSecret }),
    }));
    const work = "write";
    rows.push(
      ...await measure(context, targets, {
        [`${name}, 1`]: { work, inFlight: 1 },
        [`${name}, 128`]: { work, inFlight: 128 },
        [`${name}, 8 of 64 KiB`]: {
          work,
          inFlight: 8,
          valueBytes: 64 << 10,
          warmupRequests: 500,
        },
      }),
    );
  }
  return [requestTable("Shared secret", rows, "unprotected")];
}

function prepare({ directory }: Context, name: RuntimeName): Runtime {
  return prepareRuntime(name, mkdtempSync(join(directory, name)));
}
