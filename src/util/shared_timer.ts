/**
 * Runs any number of timers on one timer of the platform. workerd throws if an
 * object has more than 10,000, and each stream or waiting call needs some.
 *
 * @module
 */
import type { TimerClock } from "./clock.ts";
import { bisect } from "./search.ts";

interface Timer {
  readonly id: number;
  readonly at: number;
  readonly callback: () => void;
}

/**
 * Only a Durable Object may share a timer among its requests. A plain Worker
 * cancels a timer when the request that set it ends.
 */
export class SharedTimer implements TimerClock {
  readonly #clock: TimerClock;
  readonly #timers = new Map<number, Timer>();
  /** The timer that fires next is last. */
  readonly #queue: Timer[] = [];
  #armed: { readonly timer: number; readonly at: number } | undefined;
  #lastId = 0;

  constructor(clock: TimerClock) {
    this.#clock = clock;
  }

  now(): number {
    return this.#clock.now();
  }

  setTimer(callback: () => void, delayMs: number): number {
    const at = this.now() + (delayMs > 0 ? delayMs : 0);
    const timer = { id: ++this.#lastId, at, callback };
    this.#timers.set(timer.id, timer);
    this.#queue.splice(this.#positionOf(timer), 0, timer);
    this.#arm();
    return timer.id;
  }

  clearTimer(id: number): void {
    const timer = this.#timers.get(id);
    if (timer === undefined) return;
    this.#remove(timer);
  }

  #positionOf({ at, id }: Timer): number {
    return bisect(
      this.#queue,
      (other) => other.at > at || other.at === at && other.id > id,
    );
  }

  #remove(timer: Timer): void {
    this.#timers.delete(timer.id);
    this.#queue.splice(this.#positionOf(timer), 1);
    // A remaining timer would keep the object from hibernating.
    if (this.#queue.length === 0) this.#disarm();
  }

  #arm(): void {
    const at = this.#queue.at(-1)?.at;
    if (at === undefined || this.#armed && this.#armed.at <= at) return;
    this.#disarm();
    const delayMs = Math.max(0, Math.ceil(at - this.now()));
    this.#armed = { at, timer: this.#clock.setTimer(this.#fire, delayMs) };
  }

  #disarm(): void {
    if (this.#armed !== undefined) this.#clock.clearTimer(this.#armed.timer);
    this.#armed = undefined;
  }

  /** Fires all that were due at its start, so that a backlog takes one macrotask. */
  readonly #fire = (): void => {
    this.#armed = undefined;
    const [now, lastId] = [this.now(), this.#lastId];
    try {
      for (;;) {
        const next = this.#queue.at(-1);
        if (next === undefined || next.at > now || next.id > lastId) return;
        this.#remove(next);
        next.callback();
      }
    } finally {
      this.#arm();
    }
  };
}
