/**
 * The clock: the source of time, timers and random numbers that tests and the
 * simulator replace.
 *
 * @module
 */
import { entropicRandom } from "./random.ts";
import { isWorkerd } from "./runtime.ts";
import {
  afterMicrotasks,
  scheduler,
  type TimerFunctions,
} from "./scheduler.ts";

/**
 * The clock of a host. Applications use {@linkcode systemClock}. Tests pass a
 * clock that they control.
 *
 * A correct clock follows these rules:
 *
 * 1. `now` never goes backwards.
 * 2. A callback never runs inside the call that requested it.
 * 3. Callbacks given to `schedule` run in order, in a later macrotask, so that
 *    one turn of the host can process everything that has arrived.
 * 4. A timer fires at most once and never early. It may fire late. The clock may
 *    round a delay down to whole milliseconds, as Cloudflare Workers do.
 *
 * If `setTimer` or `schedule` throws, the host's members stop.
 */
export interface Clock {
  /** Returns the monotonic time in milliseconds, possibly with a fraction. */
  now(): number;
  /**
   * Returns the wall clock time in milliseconds. A user may set this clock at
   * any time. It dates what outlives a process, such as backups and receipts,
   * and reveals that the monotonic clock was suspended.
   */
  wallNow(): number;
  /** Calls `callback` once, after at least `delayMs` milliseconds. */
  setTimer(callback: () => void, delayMs: number): number;
  /** Cancels a timer. Does nothing if the timer has fired. */
  clearTimer(timer: number): void;
  /** Calls `callback` as soon as the current macrotask is over. */
  schedule(callback: () => void): void;
  /**
   * Returns a random number in [0, 1). It determines election timeouts and
   * request numbers. Members that start at the same instant must get different
   * numbers. A restarted member must not get the same numbers as before.
   */
  random(): number;
  /**
   * Arranges for the host to be woken when its machine has work. Only for
   * single-group hosts on platforms that unload idle programs. Supersedes any
   * earlier wake-up.
   *
   * @returns True if the host may be unloaded until then, and so sets no timer.
   * @internal
   */
  planWakeUp?(wakeUp: {
    /** Milliseconds from now. `Infinity` if no work is scheduled. */
    readonly delayMs: number;
    /** See `isPersistent` of `DueCommands`. */
    readonly isPersistent: boolean;
    /** True if unapplied log entries may still move the wake-up earlier. */
    readonly isProvisional: boolean;
    /** Polls the machine for due work and reschedules the wake-up. */
    readonly check: () => void;
  }): boolean;
}

/** The part of a {@linkcode Clock} that timers need. */
export type TimerClock = Pick<Clock, "now" | "setTimer" | "clearTimer">;

/**
 * Longest delay of a timer. `setTimeout` fires immediately if the delay is
 * longer (H119).
 */
const MAX_TIMER_MS = 2_147_483_647;

/**
 * After this long, a chain of callbacks yields to a timer. Otherwise Deno would
 * starve its sockets, delaying messages by up to a second.
 */
const MAX_BURST_MS = 5;

/**
 * Returns the clock of the runtime. It uses `performance.now`, `setTimeout` and
 * `setImmediate`, or a message channel if `setImmediate` is missing. The random
 * numbers are seeded with the runtime's entropy.
 */
export function systemClock(): Clock {
  return new SystemClock(globalThis);
}

/** The globals that a {@linkcode SystemClock} uses. */
export interface TimeGlobals extends TimerFunctions {
  readonly Date: { now(): number };
  readonly performance: { now(): number };
}

/** See {@linkcode systemClock}. */
export class SystemClock implements Clock {
  readonly #globals: TimeGlobals;
  // Both are created lazily: Cloudflare Workers provide no entropy while a
  // module loads, and a message channel holds resources.
  #random: (() => number) | undefined;
  #schedule: ((callback: () => void) => void) | undefined;
  /** Timers that have not fired, by their number. */
  readonly #timers = new Map<number, ReturnType<typeof setTimeout>>();
  /** Scheduled callbacks that have not run, in order. */
  readonly #scheduled: (() => void)[] = [];
  #isRunning = false;
  /** When the first callback of the current burst was scheduled. */
  #burstSince = 0;
  #restingCount = 0;
  /** Number of the newest timer. */
  #lastTimer = 0;

  constructor(globals: TimeGlobals) {
    this.#globals = globals;
  }

  now(): number {
    return this.#globals.performance.now();
  }

  wallNow(): number {
    return this.#globals.Date.now();
  }

  setTimer(callback: () => void, delayMs: number): number {
    const timer = ++this.#lastTimer;
    const fire = () => {
      this.#timers.delete(timer);
      callback();
    };
    // Runtimes drop the fraction of a delay, so the timer would fire early.
    const delay = Math.min(Math.ceil(Math.max(delayMs, 0)), MAX_TIMER_MS);
    this.#timers.set(timer, this.#globals.setTimeout(fire, delay));
    return timer;
  }

  clearTimer(timer: number): void {
    const handle = this.#timers.get(timer);
    if (handle === undefined) return;
    this.#timers.delete(timer);
    this.#globals.clearTimeout(handle);
  }

  schedule(callback: () => void): void {
    this.#schedule ??= scheduler(this.#globals);
    const now = this.now();
    if (!this.#isRunning) this.#burstSince = now;
    // On workerd, each callback already has a timer.
    const mayRun = now - this.#burstSince < MAX_BURST_MS || isWorkerd();
    this.#schedule(mayRun ? this.#runNext : this.#rest);
    // A callback that the runtime has refused must not take a later one's place.
    this.#scheduled.push(callback);
  }

  readonly random = (): number => (this.#random ??= entropicRandom())();

  /**
   * Chains share one timer, set after their work. Deno does not poll its sockets
   * for a timer that has expired in the meantime.
   */
  readonly #rest = (): void => {
    if (this.#restingCount++ === 0) this.#globals.setTimeout(this.#resume, 0);
  };

  readonly #resume = (): void => {
    this.#burstSince = this.now();
    for (; this.#restingCount > 0; this.#restingCount--) {
      this.#schedule?.(this.#runNext);
    }
  };

  readonly #finish = (): void => {
    this.#isRunning = false;
  };

  readonly #runNext = (): void => {
    this.#isRunning = true;
    try {
      this.#scheduled.shift()?.();
    } finally {
      // A loop that awaits its callbacks continues the chain in a microtask.
      if ("Deno" in globalThis) afterMicrotasks(this.#finish);
      else this.#finish();
    }
  };
}
