/**
 * Virtual time: the event queue and its loop.
 *
 * @module
 */
import { getRealTime } from "../../util/real_time.ts";
import { scheduler } from "../../util/scheduler.ts";
import { fail } from "./violation.ts";
import { bisect } from "../../util/search.ts";

/**
 * An event, as plain data for the trace.
 *
 * @internal
 */
export interface SimEvent {
  /** What happened, such as `"timer"`. */
  readonly type: string;
  /** The host of the event, if the event belongs to one. */
  readonly host?: number | undefined;
  /** Details, which depend on the type. */
  readonly about?: unknown;
}

interface Planned {
  readonly event: SimEvent;
  readonly run: () => void;
}

export interface TimeOptions {
  /** Called after an event and all its consequences are complete. */
  readonly observe: (event: SimEvent) => void;
  /** Returns the event budget for the first `timeMs` virtual milliseconds. */
  readonly maxSteps: (timeMs: number) => number;
}

/** Real-time limit for one state machine call. */
const MAX_WORK_MS = 60_000;

/**
 * An asynchronous state machine call whose result has not been delivered yet.
 */
interface MachineWork {
  /** Delivers the result. `undefined` while the call is running. */
  release: (() => void) | undefined;
}

/** Schedules and runs events one at a time. */
export class VirtualTime {
  readonly #queue = new EventQueue<Planned>();
  readonly #options: TimeOptions;
  readonly #clock = getRealTime().performance;
  readonly #schedule = scheduler(getRealTime());
  steps = 0;
  /** Pending state machine calls, oldest first. */
  readonly #works = new Set<MachineWork>();
  #failure: { readonly error: unknown } | undefined;

  constructor(options: TimeOptions) {
    this.#options = options;
  }

  get now(): number {
    return this.#queue.now;
  }

  /** Schedules an event after `delayMs` milliseconds. */
  later(delayMs: number, event: SimEvent, run: () => void): void {
    this.#queue.schedule(Math.ceil(delayMs), { event, run });
  }

  /** Resolves in an event after `delayMs` milliseconds. */
  sleep(delayMs: number, event: SimEvent): Promise<void> {
    return new Promise((resolve) => this.later(delayMs, event, resolve));
  }

  /**
   * Stops virtual time while a state machine does real asynchronous work.
   *
   * Call the returned function when the machine finishes or blocks on a
   * simulated event, and await it before using the result. Results are
   * delivered in start order, because real durations vary between runs.
   */
  beginWork(): () => Promise<void> {
    const work: MachineWork = { release: undefined };
    this.#works.add(work);
    return () =>
      new Promise((resolve) => {
        if (this.#works.has(work)) work.release = resolve;
        else resolve();
      });
  }

  /**
   * Ends the run with an error. Checkers call this instead of throwing, because
   * the host would catch the exception and stop just one member.
   */
  fail(error: unknown): void {
    this.#failure ??= { error };
  }

  /**
   * Runs all events until `timeMs`. After each event, it waits for all promises
   * that do not depend on a later event.
   *
   * @throws The first error that {@linkcode fail} received.
   */
  async runUntil(timeMs: number): Promise<void> {
    await this.#settle();
    while (this.#queue.nextTime <= timeMs) {
      const planned = this.#queue.next();
      if (planned === undefined) break;
      if (this.steps >= this.#options.maxSteps(this.now)) {
        fail(
          "progress",
          `The run has processed ${this.steps} events after ${this.now} ms, which is too many: some messages may trigger each other endlessly`,
        );
      }
      this.steps++;
      planned.run();
      await this.#settle();
      this.#options.observe(planned.event);
      if (this.#failure !== undefined) throw this.#failure.error;
    }
    this.#queue.advanceTo(timeMs);
    if (this.#failure !== undefined) throw this.#failure.error;
  }

  /** Waits for all promises that do not depend on a later event. */
  async #settle(): Promise<void> {
    await this.#nextTask();
    if (this.#works.size === 0) return;
    const deadline = this.#clock.now() + MAX_WORK_MS;
    // Also iterates over calls that are added during the loop.
    for (const work of this.#works) {
      while (this.#works.has(work) && work.release === undefined) {
        if (this.#clock.now() >= deadline) {
          throw new Error(
            `The state machine has not returned from a call after ${MAX_WORK_MS} ms`,
          );
        }
        await this.#nextTask();
      }
      this.#works.delete(work);
      work.release?.();
      // Let this result take full effect before delivering the next one.
      await this.#nextTask();
    }
  }

  /** Waits for the next macrotask. All pending microtasks run before it. */
  #nextTask(): Promise<void> {
    return new Promise((resolve) => this.#schedule(resolve));
  }
}

/**
 * A queue of events in virtual time. Events of the same millisecond keep the
 * order in which they were scheduled, so the order is deterministic.
 */
export class EventQueue<T> {
  /** The next event comes last. Most delays are short, so few items shift. */
  readonly #items: { readonly time: number; readonly event: T }[] = [];
  #now = 0;

  get now(): number {
    return this.#now;
  }

  /** The time of the next event; `Infinity` if the queue is empty. */
  get nextTime(): number {
    return this.#items.at(-1)?.time ?? Infinity;
  }

  /** Moves the time forward, but not beyond the next event. */
  advanceTo(time: number): void {
    this.#now = Math.max(this.#now, Math.min(time, this.nextTime));
  }

  /**
   * Schedules `event` after `delayMs` whole milliseconds.
   *
   * @throws {RangeError} If `delayMs` is negative or not an integer.
   */
  schedule(delayMs: number, event: T): void {
    const time = this.#now + delayMs;
    if (!Number.isSafeInteger(time) || delayMs < 0) {
      throw new RangeError(
        `Cannot schedule an event: its time is ${time} ms, expected an integer of at least ${this.#now}`,
      );
    }
    const low = bisect(this.#items, (queued) => queued.time > time);
    this.#items.splice(low, 0, { time, event });
  }

  /** Removes and returns the next event; `undefined` if the queue is empty. */
  next(): T | undefined {
    const item = this.#items.pop();
    this.#now = item?.time ?? this.#now;
    return item?.event;
  }
}
