/**
 * Checks that a purge has removed obsolete data, by the markers that
 * `StepDrawer` puts into all data.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import type { Step } from "./steps.ts";

function markersIn(data: Uint8Array | string): string[] {
  return Buffer.from(data).toString("latin1").match(/<data \d+>/g) ?? [];
}

/**
 * Returns the markers that must be gone after the first `count` steps, of which
 * the last is a purge.
 *
 * @param states The expected contents after 0, 1, 2 … steps.
 */
export function purgedMarkers(
  steps: readonly Step[],
  states: readonly string[],
  count: number,
): string[] {
  const purge = steps[count - 1];
  if (purge?.type !== "purge") return [];
  const live = new Set(markersIn(states[count] ?? ""));
  return steps.slice(0, count).flatMap((step, at) => {
    if (step.type === "write") {
      return step.batch.flatMap(({ entries }) => entries)
        .flatMap((it) => it.type === "command" ? markersIn(it.data) : []);
    }
    if (!("data" in step)) return [];
    const isDestroyed = steps.slice(at, count)
      .some((it) => it.type === "destroy" && it.group === step.group);
    // Another group that still exists may keep its older snapshots.
    return isDestroyed || step.group === purge.group
      ? markersIn(step.data)
      : [];
  }).filter((marker) => !live.has(marker));
}

/** @throws {Error} If a file or row contains one of the markers. */
export function requireErased(
  contents: Iterable<readonly [name: unknown, bytes: Uint8Array]>,
  markers: readonly string[],
): void {
  if (markers.length === 0) return;
  for (const [name, bytes] of contents) {
    const found = markersIn(bytes).find((it) => markers.includes(it));
    if (found === undefined) continue;
    throw new Error(`"${name}" contains ${found} after a purge`);
  }
}
