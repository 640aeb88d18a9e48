/**
 * Compares the key-value server on all runtimes.
 *
 * @module
 */
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { measureFailover, measureMemory } from "./members.ts";
import { prepareRuntime, RUNTIMES } from "./processes.ts";
import {
  type Context,
  measure,
  READERS,
  requestTable,
  type Row,
  type Target,
  VALUE_BYTES,
} from "./servers.ts";
import { formatRatio, type Table } from "./stats.ts";
import { startKvServer } from "./subjects.ts";

/** Number of writes before the memory is measured. */
const WRITES = 100_000;

/** Measures requests, memory and failover on each runtime. */
export async function measureRuntimes(context: Context): Promise<Table[]> {
  const targets: Target[] = [];
  for (const name of RUNTIMES) {
    const directory = join(context.directory, name);
    await mkdir(directory);
    const runtime = prepareRuntime(name, directory);
    const start = (data: string) => startKvServer(runtime, data);
    targets.push({ name, api: "kv", start });
  }
  const write = { work: "write", valueBytes: VALUE_BYTES } as const;
  const common = { inFlight: READERS, valueBytes: VALUE_BYTES };
  const rows = await measure(context, targets, {
    "1 write": { ...write, inFlight: 1 },
    "256 writes": { ...write, inFlight: 256 },
    "64 reads": { ...common, work: "read" },
    "64 stale reads": { ...common, work: "stale" },
    "64, half writes": { ...common, work: "mixed" },
  });
  const best = (label: string) =>
    Math.max(
      ...rows.filter((row) => row.label === label)
        .map(({ figures }) => figures.perSecond.median),
    );
  const share = ({ figures, label }: Row) =>
    formatRatio(figures.perSecond.median, best(label));
  const columns = { "of the best": share };
  const writes = context.isQuick ? WRITES / 100 : WRITES;
  const members = [
    ...await measureMemory(context, targets, writes),
    ...await measureFailover(context, targets),
  ];
  return [
    requestTable("Runtimes", "in flight", rows, columns),
    ...members.map((table) => ({
      ...table,
      title: `Runtimes: ${table.title}`,
    })),
  ];
}

/** Measures the CPU time that a shared secret adds to a write on each runtime. */
export async function measureSecret(context: Context): Promise<Table[]> {
  const write = { work: "write", valueBytes: VALUE_BYTES } as const;
  const rows: Row[] = [];
  for (const name of ["deno", "bun", "node"] as const) {
    const directory = join(context.directory, `secret-${name}`);
    await mkdir(directory);
    const runtime = prepareRuntime(name, directory);
    const targets = ([undefined, "tcp"] as const).map((transport): Target => ({
      name: transport === undefined ? "unprotected" : "secret",
      api: "kv",
      start: (data) => startKvServer(runtime, data, transport),
    }));
    const loads = {
      [`${name}, 1`]: { ...write, inFlight: 1 },
      [`${name}, 128`]: { ...write, inFlight: 128 },
      [`${name}, 8 of 64 KiB`]: { ...write, inFlight: 8, valueBytes: 64 << 10 },
    };
    rows.push(...await measure(context, targets, loads));
  }
  return [requestTable("Shared secret", "in flight", rows, {})];
}
