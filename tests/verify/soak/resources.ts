/**
 * Measures what a member uses, and decides whether that levels off.
 *
 * @module
 */
import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";
import type { Server } from "../../support/e2e/examples/job_queue/servers.ts";

/**
 * By how much the last quarter of a run may exceed the third. In an hour, they
 * are about 25,000 commands, 90 backups and 11 faults apart.
 */
const MAX_GROWTH = { heapKiB: 1_536, rssKiB: 16_384, files: 3, diskKiB: 512 };

type Resource = keyof typeof MAX_GROWTH;
export type Sample = Record<Resource, number>;

export async function measure(server: Server, pid: number): Promise<Sample> {
  const files = readdirSync(`/proc/${pid}/fd`).length;
  const disk = readdirSync(server.data, { recursive: true, encoding: "utf8" })
    .map((name) => statSync(join(server.data, name), { throwIfNoEntry: false }))
    .reduce((sum, file) => sum + (file?.size ?? 0), 0);
  const signal = AbortSignal.timeout(60_000);
  const memory = await (await fetch(`${server.url}/memory`, { signal })).json();
  return {
    heapKiB: Math.round(memory.heapUsed / 1_024),
    rssKiB: Math.round(memory.rss / 1_024),
    files,
    diskKiB: Math.round(disk / 1_024),
  };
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
