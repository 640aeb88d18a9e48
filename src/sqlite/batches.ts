/**
 * Limits the calls in one message to a thread or to the leader, by size and time.
 *
 * @module
 */
import { isObject } from "../util/is_object.ts";
import type { Statement } from "./statements.ts";

const MAX_CALLS = 256;
export const MAX_BATCH_BYTES: number = 512 << 10;
/** A series of calls ends after the one that exceeds this time. */
export const SLICE_MS = 20;

/** Returns a function that is true for the next {@linkcode SLICE_MS}. */
export function startSlice(now: () => number): () => boolean {
  const endsAt = now() + SLICE_MS;
  return () => now() < endsAt;
}

/**
 * Returns the first calls, up to one that has no statements. Only a batch of one
 * call can exceed {@linkcode MAX_BATCH_BYTES}.
 */
export function takeBatch<Call>(
  calls: Iterable<Call>,
  statementsOf: (call: Call) => readonly Statement[] | undefined,
): Call[] {
  const batch: Call[] = [];
  let bytes = 0;
  for (const call of calls) {
    const statements = statementsOf(call);
    if (statements === undefined || batch.length === MAX_CALLS) break;
    bytes += estimateBytes(statements);
    if (batch.length > 0 && bytes > MAX_BATCH_BYTES) break;
    batch.push(call);
  }
  return batch;
}

/** Returns an upper bound for the encoded size of plain data. */
export function estimateBytes(value: unknown): number {
  if (typeof value === "string") return 9 + 3 * value.length;
  if (ArrayBuffer.isView(value)) return 9 + value.byteLength;
  if (!isObject(value)) return 9;
  const items = Array.isArray(value) ? value : Object.entries(value);
  return items.reduce((sum, item) => sum + estimateBytes(item), 9);
}
