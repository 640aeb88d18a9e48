/**
 * Limits the snapshots that the groups of a host store at the same time.
 *
 * @module
 */
import type { TimerClock } from "../../util/clock.ts";

/**
 * Snapshots share the disk with the log (H110), and the log needs one of Node's
 * four file system threads.
 */
const MAX_TAKING = 3;
/** How long a slot stays reserved for a woken group, which may be busy. */
const RESERVATION_MS = 1_000;

/**
 * A FIFO semaphore for taking snapshots. Each group is identified by its `wake`
 * callback.
 */
export class SnapshotSlots {
  readonly #clock: TimerClock;
  readonly #running = new Set<() => void>();
  /** Reserved slots, with the timers that expire them. */
  readonly #reserved = new Map<() => void, number>();
  readonly #waiting = new Set<() => void>();

  constructor(clock: TimerClock) {
    this.#clock = clock;
  }

  /** Returns true if a slot is free. Otherwise, queues `wake` until one is. */
  mayBegin(wake: () => void): boolean {
    if (this.#reserved.has(wake) || this.#hasRoom) return true;
    this.#waiting.add(wake);
    return false;
  }

  begin(wake: () => void): void {
    this.#cancelReservation(wake);
    this.#running.add(wake);
  }

  /** Called when a snapshot has ended, or when a group no longer waits. */
  end(wake: () => void): void {
    this.#cancelReservation(wake);
    this.#running.delete(wake);
    this.#waiting.delete(wake);
    for (const next of this.#waiting) {
      if (!this.#hasRoom) return;
      this.#waiting.delete(next);
      const timer = this.#clock.setTimer(() => this.end(next), RESERVATION_MS);
      this.#reserved.set(next, timer);
      next();
    }
  }

  #cancelReservation(wake: () => void): void {
    const timer = this.#reserved.get(wake);
    if (timer === undefined) return;
    this.#clock.clearTimer(timer);
    this.#reserved.delete(wake);
  }

  get #hasRoom(): boolean {
    return this.#running.size + this.#reserved.size < MAX_TAKING;
  }
}
