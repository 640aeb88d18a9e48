/**
 * Yields to the event loop. A synchronous engine returns resolved promises, so
 * a busy storage would otherwise starve timers and sockets (H74).
 *
 * @module
 */
import { sleep } from "../../src/util/timers.ts";

/**
 * Maximum time without yielding, in milliseconds. Much shorter than the
 * interval between heartbeats.
 */
const MAX_BURST_MS = 8;

/** Yields to the event loop at regular intervals. */
export class EventLoopYielder {
  #lastTurnMs = 0;

  /** Yields if the last yield was more than `MAX_BURST_MS` ago. */
  async yieldIfDue(): Promise<void> {
    if (performance.now() - this.#lastTurnMs < MAX_BURST_MS) return;
    // `setImmediate` is not enough, because Deno then reads no sockets.
    await sleep(0);
    this.#lastTurnMs = performance.now();
  }
}
