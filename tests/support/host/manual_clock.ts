/**
 * A clock that only the test moves.
 *
 * @module
 */
import type { Clock } from "../../../src/util/clock.ts";
import { seededRandom } from "../../../src/util/random.ts";

interface Timer {
  readonly id: number;
  readonly at: number;
  readonly callback: () => void;
}

/**
 * A clock for any number of hosts. Its callbacks run only when the test
 * requests it.
 */
export class ManualClock implements Clock {
  #now = 0;
  #lastId = 0;
  readonly #timers = new Map<number, Timer>();
  #scheduled: (() => void)[] = [];

  /** Milliseconds that `wallNow()` is ahead of `now()`. A test may set it. */
  wallOffset = 1_000_000;

  /** Seeded, so that runs are repeatable. A test may replace it. */
  random: () => number = seededRandom(1);

  now(): number {
    return this.#now;
  }

  wallNow(): number {
    return this.#now + this.wallOffset;
  }

  setTimer(callback: () => void, delayMs: number): number {
    const id = ++this.#lastId;
    this.#timers.set(id, {
      id,
      at: this.#now + Math.max(delayMs, 0),
      callback,
    });
    return id;
  }

  clearTimer(id: number): void {
    this.#timers.delete(id);
  }

  schedule(callback: () => void): void {
    this.#scheduled.push(callback);
  }

  get timerCount(): number {
    return this.#timers.size;
  }

  get scheduledCount(): number {
    return this.#scheduled.length;
  }

  /** Runs all scheduled callbacks. Returns true if there were any. */
  runScheduled(): boolean {
    const callbacks = this.#scheduled;
    this.#scheduled = [];
    for (const callback of callbacks) callback();
    return callbacks.length > 0;
  }

  /**
   * Advances the time without firing any timer, as if the process were
   * suspended.
   */
  skip(ms: number): void {
    this.#now += ms;
  }

  /**
   * Fires the next timer that is due by `limit`. Returns true if there was one.
   */
  fireNext(limit: number): boolean {
    let next: Timer | undefined;
    // Of timers with the same time, the oldest one comes first in the map.
    for (const timer of this.#timers.values()) {
      if (next ? timer.at < next.at : timer.at <= limit) next = timer;
    }
    if (next === undefined) {
      this.#now = Math.max(this.#now, limit);
      return false;
    }
    this.clearTimer(next.id);
    this.#now = Math.max(this.#now, next.at);
    next.callback();
    return true;
  }
}
