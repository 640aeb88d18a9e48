/**
 * Limits the snapshots that the groups of a host store at the same time.
 *
 * @module
 */
import type { TimerClock } from "../../util/clock.ts";

/**
 * At most this many groups store their own snapshots at the same time, because
 * all groups and the log share the disk (H110). Node has only four threads for
 * files, and the log needs one of them.
 */
const MAX_TAKING = 3;
/**
 * A waiting group has this many milliseconds to begin after it was woken. Its
 * server may be busy.
 */
const MAX_CALL_MS = 1_000;

/**
 * Limits how many groups of a host store their own snapshots at the same time.
 * Further groups wait in order. The function that wakes a group identifies it.
 */
export class SnapshotSlots {
  readonly #clock: TimerClock;
  readonly #running = new Set<() => void>();
  /** Woken groups that have not begun, with the timers that end their turns. */
  readonly #called = new Map<() => void, number>();
  readonly #waiting = new Set<() => void>();

  constructor(clock: TimerClock) {
    this.#clock = clock;
  }

  /**
   * Returns true if a group may begin a snapshot now. Otherwise, the group
   * waits, and this object calls `wake` when the group may begin.
   */
  mayBegin(wake: () => void): boolean {
    if (this.#called.has(wake) || this.#hasRoom) return true;
    this.#waiting.add(wake);
    return false;
  }

  /** Called when a group begins a snapshot. */
  begin(wake: () => void): void {
    this.#forget(wake);
    this.#running.add(wake);
  }

  /** Called when a snapshot has ended, or when a group no longer waits. */
  end(wake: () => void): void {
    this.#forget(wake);
    this.#running.delete(wake);
    this.#waiting.delete(wake);
    for (const next of this.#waiting) {
      if (!this.#hasRoom) return;
      this.#waiting.delete(next);
      const timer = this.#clock.setTimer(() => this.end(next), MAX_CALL_MS);
      this.#called.set(next, timer);
      next();
    }
  }

  #forget(wake: () => void): void {
    const timer = this.#called.get(wake);
    if (timer === undefined) return;
    this.#clock.clearTimer(timer);
    this.#called.delete(wake);
  }

  get #hasRoom(): boolean {
    return this.#running.size + this.#called.size < MAX_TAKING;
  }
}
