/**
 * Yields to the event loop. The promises of a synchronous engine have already
 * resolved when the storage awaits them. Without extra pauses, no timer or
 * socket could run while the storage writes (H74).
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
