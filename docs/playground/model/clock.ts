/**
 * The only source of time and randomness in a run, which makes it repeatable.
 *
 * @module
 */
import type { Clock } from "../../../mod.ts";
import { EventQueue } from "../../../src/simulator/base/virtual_time.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { scheduler } from "../../../src/util/scheduler.ts";

const inNextTask = scheduler();

export class VirtualClock implements Clock {
  readonly random: () => number;
  readonly #queue = new EventQueue<number>();
  readonly #timers = new Map<number, () => void>();
  #lastTimer = 0;

  constructor(seed: number) {
    this.random = seededRandom(seed);
  }

  /** The time of the next timer, or `Infinity`. */
  get nextTime(): number {
    return this.#queue.nextTime;
  }

  now(): number {
    return this.#queue.now;
  }

  wallNow(): number {
    return this.now();
  }

  setTimer(callback: () => void, delayMs: number): number {
    this.#timers.set(++this.#lastTimer, callback);
    this.#queue.schedule(Math.max(0, Math.ceil(delayMs)), this.#lastTimer);
    return this.#lastTimer;
  }

  clearTimer(timer: number): void {
    this.#timers.delete(timer);
  }

  schedule(callback: () => void): void {
    this.setTimer(callback, 0);
  }

  /** Fires the timers up to and including `time`. */
  async runUntil(time: number): Promise<void> {
    while (this.nextTime <= time) {
      const timer = this.#queue.next() ?? 0;
      const callback = this.#timers.get(timer);
      if (callback === undefined) continue;
      this.#timers.delete(timer);
      callback();
      // The promises that one timer resolves settle before the next timer fires.
      await new Promise<void>(inNextTask);
    }
    this.#queue.advanceTo(time);
  }
}
