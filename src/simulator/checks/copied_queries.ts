/**
 * Links the copy of a named query to its original. A member copies the input as
 * plain data, so the machine cannot write `readAt` into the caller's object.
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";
import type { TrackedQuery } from "./machine_checks.ts";

const originals = new Map<number | undefined, TrackedQuery>();
let count = 0;

/** Calls `send` with an input whose copies report to `original`. */
export async function sendCopy<T>(
  original: TrackedQuery,
  send: (input: TrackedQuery) => Promise<T>,
): Promise<T> {
  const originalId = ++count;
  originals.set(originalId, original);
  try {
    return await send({ ...original, originalId });
  } finally {
    originals.delete(originalId);
  }
}

/** Records the index at which a machine has answered a query or its copy. */
export function recordRead(query: TrackedQuery, index: LogIndex): void {
  (originals.get(query.originalId) ?? query).readAt = index;
}
