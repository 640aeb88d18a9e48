/**
 * Limits how many groups of a host do one kind of background work at a time.
 *
 * @module
 */
import type { TimerClock } from "../../util/clock.ts";

/** How long a slot stays reserved for a woken group, which may be busy. */
const RESERVATION_MS = 1_000;

/** A FIFO semaphore. Each group is identified by its `wake` callback. */
export class GroupSlots {
  readonly #clock: TimerClock;
  readonly #count: number;
  /** The groups that hold a slot, with the timers that expire it. */
  readonly #holders = new Map<() => void, number | undefined>();
  readonly #waiting = new Set<() => void>();

  constructor(clock: TimerClock, count: number) {
    this.#clock = clock;
    this.#count = count;
  }

  /** Returns true if a slot is free. Otherwise, queues `wake` until one is. */
  mayBegin(wake: () => void): boolean {
    if (this.#holders.has(wake) || this.#hasRoom) return true;
    this.#waiting.add(wake);
    return false;
  }

  isWaiting(wake: () => void): boolean {
    return this.#waiting.has(wake);
  }

  /** @param maxMs After this time, the work continues without its slot. */
  begin(wake: () => void, maxMs?: number): void {
    this.#release(wake);
    const timer = maxMs && this.#clock.setTimer(() => this.end(wake), maxMs);
    this.#holders.set(wake, timer);
  }

  /** Called when the work has ended, or when a group no longer waits. */
  end(wake: () => void): void {
    this.#release(wake);
    for (const next of this.#waiting) {
      if (!this.#hasRoom) return;
      this.begin(next, RESERVATION_MS);
      next();
    }
  }

  #release(wake: () => void): void {
    const timer = this.#holders.get(wake);
    if (timer !== undefined) this.#clock.clearTimer(timer);
    this.#holders.delete(wake);
    this.#waiting.delete(wake);
  }

  get #hasRoom(): boolean {
    return this.#holders.size < this.#count;
  }
}
