/**
 * Pauses and periodic calls.
 *
 * @module
 */
import { addOnAbort, removeOnAbort } from "./aborts.ts";
import { systemClock, type TimerClock } from "./clock.ts";

interface TimerOptions {
  readonly clock?: TimerClock | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** Resolves after `ms` milliseconds, or as soon as the signal aborts. */
export function sleep(
  ms: number,
  { clock = systemClock(), signal }: TimerOptions = {},
): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      clock.clearTimer(timer);
      if (signal !== undefined) removeOnAbort(signal, end);
      resolve();
    };
    const timer = clock.setTimer(end, ms);
    if (signal?.aborted === true) end();
    else if (signal !== undefined) addOnAbort(signal, end);
  });
}

/** Settles like `work`, or rejects after `ms` or when the signal aborts. */
export function within<T>(
  work: Promise<T>,
  ms: number,
  { clock = systemClock(), signal }: TimerOptions = {},
  timeoutError = (): Error =>
    new Error(`No response for ${Math.round(ms) / 1000} s`),
): Promise<T> {
  return new Promise((resolve, reject) => {
    const expire = () => fail(timeoutError());
    const timer = ms < Infinity ? clock.setTimer(expire, ms) : undefined;
    const abort = () => fail(signal?.reason);
    const end = () => {
      if (timer !== undefined) clock.clearTimer(timer);
      if (signal !== undefined) removeOnAbort(signal, abort);
    };
    const fail = (reason: unknown) => {
      end();
      reject(reason);
    };
    work.then((value) => {
      end();
      resolve(value);
    }, fail);
    if (signal?.aborted === true) abort();
    else if (signal !== undefined) addOnAbort(signal, abort);
  });
}

/** Options of {@linkcode Ticker}. */
export interface TickerOptions {
  readonly clock: TimerClock;
  readonly tickMs: number;
  /**
   * Runs at a fixed rate, offset by this fraction of `tickMs`, so that a late
   * tick shortens the next interval. A random phase desynchronizes hosts that
   * start together (H16).
   *
   * Without a phase, two ticks are always at least `tickMs` apart.
   */
  readonly phase?: number;
  /** Receives how late the tick is, in milliseconds. */
  readonly onTick: (lateMs: number) => void;
}

/**
 * Calls `onTick` periodically. Unlike `setInterval`, it skips missed ticks.
 *
 * After a stall, a fixed-rate ticker first yields to network I/O. Otherwise a
 * peer could seem silent while its messages sit in a socket buffer (H116).
 */
export class Ticker {
  readonly #options: TickerOptions;
  /** Time from which ticks with a fixed rate are counted. */
  readonly #epoch: number | undefined;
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
    const { clock, phase, tickMs } = options;
    if (phase !== undefined) this.#epoch = clock.now() + phase * tickMs;
  }

  /** Starts ticking, unless the ticker is already running. */
  start(): this {
    if (this.#timer === null) this.#arm(this.#options.clock.now());
    return this;
  }

  stop(): void {
    if (this.#timer === null) return;
    this.#options.clock.clearTimer(this.#timer);
    this.#timer = null;
    this.#drained = false;
  }

  #arm(now: number): void {
    const { tickMs } = this.#options;
    const epoch = this.#epoch ?? now;
    const passed = Math.floor((now - epoch) / tickMs);
    this.#nextAt = epoch + (passed + 1) * tickMs;
    this.#wait(this.#epoch === undefined ? tickMs : this.#nextAt - now);
  }

  #wait(delayMs: number): void {
    // Round up. A clock that rounds down would turn a sub-millisecond remainder
    // into an endless series of 0 ms timers (H119).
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
    const hasStalled = this.#epoch !== undefined && now - this.#nextAt > tickMs;
    if (hasStalled && !this.#drained) {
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
