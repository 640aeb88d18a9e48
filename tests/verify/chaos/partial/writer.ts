/**
 * Measures outages with writes that do not fit into one packet.
 *
 * @module
 */
import { ELECTION_MS } from "../../../support/chaos/faults.ts";

/** Pause between two writes, and so the resolution of the measurements. */
export const WRITE_MS = 125;
/** A longer time between two acknowledgements interrupts the service. */
export const MAX_GAP_MS = ELECTION_MS;
const SIZES = [2_000, 2_000, 3_000, 8_000];

/**
 * Writes to one group through one member. It does not wait for responses, so a
 * write that hangs cannot hide a recovery.
 */
export class Writer {
  readonly member: number;
  readonly #acknowledgedMs: number[] = [];
  readonly #running: Promise<unknown>[] = [];
  readonly #timer: ReturnType<typeof setInterval>;

  /** @param write Returns true if the write was acknowledged. */
  constructor(member: number, write: (size: number) => Promise<boolean>) {
    this.member = member;
    const writeNext = async () => {
      const size = SIZES[this.#running.length % SIZES.length] ?? 0;
      if (await write(size)) this.#acknowledgedMs.push(performance.now());
    };
    this.#timer = setInterval(() => this.#running.push(writeNext()), WRITE_MS);
  }

  /** Returns the number of writes that were acknowledged after `sinceMs`. */
  count(sinceMs: number): number {
    return this.#acknowledgedMs.filter((ms) => ms > sinceMs).length;
  }

  /**
   * Returns the time from `sinceMs` to the end of the latest interruption, so that
   * a relapse counts in full. Without an interruption, returns the longest gap.
   */
  outageMs(sinceMs: number): number {
    const times = this.#acknowledgedMs.filter((ms) => ms > sinceMs);
    let [outageMs, lastMs] = [0, sinceMs];
    for (const ms of [...times, performance.now()]) {
      const gapMs = ms - lastMs;
      outageMs = gapMs > MAX_GAP_MS ? ms - sinceMs : Math.max(outageMs, gapMs);
      lastMs = ms;
    }
    return outageMs;
  }

  /** Resolves when no write is in progress any more. */
  async stop(): Promise<void> {
    clearInterval(this.#timer);
    await Promise.all(this.#running);
  }
}
