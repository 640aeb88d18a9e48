/**
 * Paces the waits of the catalog. A creation or deletion is a chain of steps that
 * each take a few milliseconds, so fixed intervals would be most of its duration.
 *
 * @module
 */

const MIN_DELAY_MS = 2;
const MAX_PAUSE_MS = 20;

/**
 * Returns the delay before the next check of a condition. It grows with the time
 * that the caller has waited, so a short wait ends promptly, and a long one costs
 * only one check per `maxMs`.
 */
export function pollDelayMs(waitedMs: number, maxMs: number): number {
  return Math.min(maxMs, Math.max(MIN_DELAY_MS, Math.ceil(waitedMs / 2)));
}

/**
 * Returns the pause before a reconciliation, which batches changes. A pass visits
 * the whole backlog, so the pause grows by a millisecond for each of its groups.
 */
export function batchPauseMs(backlogSize: number): number {
  return Math.min(MAX_PAUSE_MS, 1 + backlogSize);
}
