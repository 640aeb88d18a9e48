/**
 * Measures what a member uses, and decides whether that levels off.
 *
 * @module
 */
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import type { Server } from "../../support/e2e/examples/job_queue/servers.ts";
import { present } from "../../support/present.ts";

/**
 * By how much the last quarter of a run may exceed the third. In an hour, they
 * are about 25,000 commands, 90 backups and 11 faults apart.
 */
const MAX_GROWTH = { heapKiB: 1_536, rssKiB: 16_384, files: 3, diskKiB: 512 };

type Resource = keyof typeof MAX_GROWTH;
export type Sample = Record<Resource, number>;

/** The parts of V8's heap snapshot format that give types and sizes. */
interface HeapSnapshot {
  readonly snapshot: {
    readonly meta: { "node_fields": string[]; "node_types": [string[]] };
  };
  /** The fields of all nodes, in one list. */
  readonly nodes: readonly number[];
}

/**
 * Returns the KiB of data on the heap. Compiled code is left out: it is half of
 * Bun's `heapUsed`, and grows whenever a rare path becomes hot.
 */
export async function measureHeap(server: Server): Promise<number> {
  const { snapshot: { meta }, nodes }: HeapSnapshot = await get(server, "heap");
  const { node_fields: fields, node_types: [types] } = meta;
  const [type, size] = [fields.indexOf("type"), fields.indexOf("self_size")];
  const code = types.indexOf("code");
  let bytes = 0;
  for (let at = 0; at < nodes.length; at += fields.length) {
    if (nodes[at + type] !== code) bytes += present(nodes[at + size]);
  }
  return Math.round(bytes / 1_024);
}

export async function measureProcess(
  server: Server,
  pid: number,
): Promise<Omit<Sample, "heapKiB">> {
  const files = readdirSync(`/proc/${pid}/fd`).length;
  const disk = readdirSync(server.data, { recursive: true, encoding: "utf8" })
    .map((name) => statSync(join(server.data, name), { throwIfNoEntry: false }))
    .reduce((sum, file) => sum + (file?.size ?? 0), 0);
  const memory = await get(server, "memory");
  return {
    rssKiB: Math.round(memory.rss / 1_024),
    files,
    diskKiB: Math.round(disk / 1_024),
  };
}

async function get(server: Server, path: string) {
  const signal = AbortSignal.timeout(60_000);
  return await (await fetch(`${server.url}/${path}`, { signal })).json();
}

/** Describes the level of each resource in the four quarters of a run. */
export function compareQuarters(
  samples: readonly Sample[],
): { isLevel: boolean; text: string }[] {
  const size = samples.length / 4;
  return Object.entries(MAX_GROWTH).map(([name, limit]) => {
    const values = samples.map((sample) => sample[name as Resource]);
    const level = (at: number) =>
      baseline(values.slice(at * size, (at + 1) * size));
    const levels = [0, 1, 2, 3].map((at) => level(at).toFixed(1)).join(", ");
    return {
      isLevel: level(3) - level(2) <= limit,
      text: `${name} by quarter: ${levels} (the last may add ${limit})`,
    };
  });
}

/** The mean of the lower half, which a leak raises but a burst does not. */
function baseline(values: readonly number[]): number {
  const low = values.toSorted((a, b) => a - b).slice(0, values.length / 2);
  return low.reduce((sum, value) => sum + value, 0) / low.length;
}
