/**
 * Chooses the number of calls per batch, so that batches fit the leader's limits.
 *
 * The leader cuts an oversized batch short, which invalidates all batches in
 * flight and costs every caller a round trip or more. So instead of probing for
 * the limit, the size follows from the load that the leader reports.
 *
 * @module
 */
import { FULL_LOAD, MAX_BATCH_CALLS } from "../../codec/batch.ts";

/** Leaves room for calls that cost more than the average. */
const TARGET_LOAD = FULL_LOAD / 3;
/**
 * Decay of the moving average per batch. Many small batches are in flight at
 * once, so they correct an overestimate within one round trip.
 */
const DECAY = 7 / 8;

/** Keeps a moving average of the load per call. */
export class BatchSizer {
  #callCount = 0;
  #load = 0;

  get maxCalls(): number {
    if (this.#load === 0) return MAX_BATCH_CALLS;
    const count = Math.floor(TARGET_LOAD * this.#callCount / this.#load);
    return Math.max(1, Math.min(MAX_BATCH_CALLS, count));
  }

  /** Records a batch that has run in full. */
  completed(callCount: number, load: number): void {
    this.#callCount = DECAY * this.#callCount + callCount;
    this.#load = DECAY * this.#load + load;
  }

  /** Starts over, because the average has proved too low. */
  cutAfter(callCount: number): void {
    this.#callCount = callCount;
    this.#load = FULL_LOAD;
  }
}
