/**
 * Compares the key-value example on each storage and each transport.
 *
 * @module
 */
import { type Context, measure, ratioTable, type Target } from "./servers.ts";
import type { Table } from "./stats.ts";
import { type ExampleOptions, startExample } from "./subjects.ts";

const BASELINE = "WAL, TCP";
const ADAPTERS: Readonly<Record<string, ExampleOptions>> = {
  [BASELINE]: {},
  "SQLite, TCP": { storage: "sqlite" },
  "Deno KV, TCP": { storage: "deno-kv" },
  "WAL, HTTP/2": { transport: "http" },
  "WAL, WebSocket": { transport: "websocket" },
};

/** Measures writes with one adapter replaced at a time. */
export async function measureAdapters(context: Context): Promise<Table[]> {
  const { runtime } = context;
  const targets = Object.entries(ADAPTERS)
    .filter(([, it]) => it.storage !== "deno-kv" || runtime.name === "deno")
    .map(([name, options]): Target => ({
      name,
      start: (data) => startExample(runtime, data, options),
    }));
  const rows = await measure(context, targets, {
    "64 writes": { work: "write", inFlight: 64 },
    // The load before has compiled most of the code.
    "1 write": { work: "write", inFlight: 1, warmupRequests: 2_000 },
  });
  return [ratioTable("Adapters", rows, BASELINE)];
}
