/**
 * Time and random numbers. No other module of the host uses timers.
 *
 * @module
 */
import { scheduler } from "../../util/scheduler.ts";

/**
 * The clock of a host. Applications use {@linkcode systemClock}. Tests pass a
 * clock that they control.
 *
 * A correct clock follows these rules:
 *
 * 1. `now` never goes backwards.
 * 2. A callback never runs inside the call that requested it.
 * 3. Callbacks given to `schedule` run in order, in a later macrotask. So one
 *    turn of the host can process everything that has arrived.
 * 4. A timer fires at most once and never early. It may fire late. The clock may
 *    round a delay down to whole milliseconds, as Cloudflare Workers do.
 */
export interface Clock {
  /** Returns the monotonic time in milliseconds, possibly with a fraction. */
  now(): number;
  /**
   * Returns the wall clock time in milliseconds. A user may set this clock at
   * any time. The host only uses it to detect that the monotonic clock was
   * suspended.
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
}

/**
 * Longest delay of a timer. `setTimeout` fires immediately if the delay is
 * longer (H119).
 */
const MAX_TIMER_MS = 2_147_483_647;

/**
 * If callbacks keep scheduling new callbacks for this many milliseconds, the
 * next callback waits for a timer. Without this pause, Deno would not read its
 * sockets, and messages could wait for up to a second.
 */
const MAX_BURST_MS = 5;

/**
 * Returns the clock of the runtime. It uses `performance.now`, `setTimeout` and
 * `setImmediate`, or a message channel if `setImmediate` is missing. The random
 * numbers are seeded with the runtime's entropy.
 */
export function systemClock(): Clock {
  return new SystemClock();
}

class SystemClock implements Clock {
  readonly random: () => number = entropicRandom();
  /** Timers that have not fired, by their number. */
  readonly #timers = new Map<number, ReturnType<typeof setTimeout>>();
  readonly #schedule: (callback: () => void) => void = scheduler();
  /** Scheduled callbacks that have not run, in order. */
  readonly #scheduled: (() => void)[] = [];
  #isRunning = false;
  /** When the first callback of the current burst was scheduled. */
  #burstSince = 0;
  /** Number of the newest timer. */
  #lastTimer = 0;

  now(): number {
    return performance.now();
  }

  wallNow(): number {
    return Date.now();
  }

  setTimer(callback: () => void, delayMs: number): number {
    const timer = ++this.#lastTimer;
    const fire = () => {
      this.#timers.delete(timer);
      callback();
    };
    // Runtimes drop the fraction of a delay, so the timer would fire early.
    const delay = Math.min(Math.ceil(Math.max(delayMs, 0)), MAX_TIMER_MS);
    this.#timers.set(timer, setTimeout(fire, delay));
    return timer;
  }

  clearTimer(timer: number): void {
    const handle = this.#timers.get(timer);
    if (handle === undefined) return;
    this.#timers.delete(timer);
    clearTimeout(handle);
  }

  schedule(callback: () => void): void {
    this.#scheduled.push(callback);
    const now = this.now();
    if (!this.#isRunning) this.#burstSince = now;
    if (now - this.#burstSince < MAX_BURST_MS) this.#schedule(this.#runNext);
    else {
      this.#burstSince = now;
      setTimeout(this.#runNext, 0);
    }
  }

  readonly #runNext = (): void => {
    this.#isRunning = true;
    try {
      this.#scheduled.shift()?.();
    } finally {
      this.#isRunning = false;
    }
  };
}

/**
 * Returns a generator that is seeded with the runtime's entropy. Members that
 * start at the same instant must not draw the same timeouts (H16).
 */
export function entropicRandom(): () => number {
  const seed = crypto.getRandomValues(new Uint32Array(3));
  return seededRandom(seed[0] ?? 0, seed[1] ?? 0, seed[2] ?? 0);
}

/**
 * Returns a generator (sfc32) of numbers in [0, 1). Equal seeds give equal
 * numbers on every runtime, because it calculates with 32-bit integers (H137).
 */
export function seededRandom(
  seedA: number,
  seedB: number = 0,
  seedC: number = 0,
): () => number {
  let [a, b, c, counter] = [seedA | 0, seedB | 0, seedC | 0, 1];
  const next = () => {
    const sum = (((a + b) | 0) + counter) | 0;
    counter = (counter + 1) | 0;
    a = b ^ (b >>> 9);
    b = (c + (c << 3)) | 0;
    c = ((c << 21) | (c >>> 11)) + sum | 0;
    return (sum >>> 0) / 4_294_967_296;
  };
  // Mix the seed into the state, so that similar seeds give different numbers.
  for (let round = 0; round < 12; round++) next();
  return next;
}

/**
 * Returns a random safe integer of at least 1. It is unique for practical
 * purposes, even among processes.
 */
export function uniqueInteger(random: () => number): number {
  const high = Math.floor(random() * 2 ** 21);
  return high * 2 ** 32 + Math.floor(random() * 2 ** 32) || 1;
}

/**
 * Returns the first request number of a member. The numbers of different runs
 * hardly ever overlap, so a response to an earlier run matches no request (H96).
 */
export function requestNumberBase(
  source: { readonly random: () => number },
): number {
  return Math.floor(source.random() * 2 ** 32) * 2 ** 20;
}

/** Options of {@linkcode Ticker}. */
export interface TickerOptions {
  readonly clock: Clock;
  readonly tickMs: number;
  /** Gets the number of milliseconds by which the tick is late. */
  readonly onTick: (lateMs: number) => void;
}

/**
 * Calls `onTick` at fixed intervals. Skips missed ticks instead of catching up.
 * After a long delay, the ticker first lets the host read the network.
 * Otherwise, the host could consider a member silent although its messages wait
 * in a socket buffer (H116).
 */
export class Ticker {
  readonly #options: TickerOptions;
  /** Time from which the fixed intervals are counted. */
  readonly #origin: number;
  /** Time of the next tick. Only valid while the timer runs. */
  #nextAt = 0;
  #timer: number | null = null;
  /**
   * True while a late tick is postponed, so that the host can first read the
   * network.
   */
  #drained = false;

  constructor(options: TickerOptions) {
    this.#options = options;
    const { clock, tickMs } = options;
    // The random offset makes hosts that start together tick at different times
    // (H16).
    this.#origin = clock.now() + clock.random() * tickMs;
  }

  /** Starts the ticks, unless they are running. */
  start(): void {
    if (this.#timer === null) this.#arm(this.#options.clock.now());
  }

  /** Stops the ticks. */
  stop(): void {
    if (this.#timer === null) return;
    this.#options.clock.clearTimer(this.#timer);
    this.#timer = null;
    this.#drained = false;
  }

  #arm(now: number): void {
    const { tickMs } = this.#options;
    const passed = Math.floor((now - this.#origin) / tickMs);
    this.#nextAt = this.#origin + (passed + 1) * tickMs;
    this.#wait(this.#nextAt - now);
  }

  #wait(delayMs: number): void {
    // A clock that rounds down would never get past the last fraction of a
    // millisecond: it would fire timers of 0 ms forever (H119).
    const wholeMs = Math.ceil(delayMs);
    this.#timer = this.#options.clock.setTimer(() => this.#fire(), wholeMs);
  }

  #fire(): void {
    const { clock, onTick, tickMs } = this.#options;
    const now = clock.now();
    if (now < this.#nextAt) {
      this.#wait(this.#nextAt - now);
      return;
    }
    if (now - this.#nextAt > tickMs && !this.#drained) {
      this.#drained = true;
      this.#wait(1);
      return;
    }
    this.#drained = false;
    const lateMs = now - this.#nextAt;
    this.#arm(now);
    onTick(lateMs);
  }
}

/**
 * Within a window, the monotonic clock and the wall clock may drift apart by
 * this many milliseconds. The value is below the safety margin of a lease,
 * which is 40 ms with the default options.
 */
const MAX_PARTING_MS = 20;
/**
 * Length of a window in milliseconds. At the start of each window, the
 * comparison of the clocks begins again. A window is longer than a lease with
 * the default options. It is so short that gradual corrections of the wall
 * clock stay below `MAX_PARTING_MS`.
 */
const WINDOW_MS = 1_000;

/**
 * Compares the monotonic clock with the wall clock. The monotonic clock stops
 * while a machine is suspended, so a lease may have expired unnoticed (H117).
 * The wall clock can be set at any time (H118). So a difference does not prove
 * that the machine was suspended, but the lease can no longer be trusted.
 */
export class LeaseGuard {
  /** Start of the window on the monotonic clock. */
  #since: number;
  /** Wall clock minus monotonic clock at the start of the window. */
  #offset: number;

  constructor(now: number, wall: number) {
    this.#since = now;
    this.#offset = wall - now;
  }

  /**
   * Returns true if both clocks have advanced by about the same time since the
   * start of the window.
   */
  look(now: number, wall: number): boolean {
    const offset = wall - now;
    const agree = Math.abs(offset - this.#offset) <= MAX_PARTING_MS;
    if (!agree || now - this.#since >= WINDOW_MS) {
      this.#since = now;
      this.#offset = offset;
    }
    return agree;
  }
}
