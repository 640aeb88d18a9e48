/**
 * One process of a simulated host, and the clocks of its server.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import type { SimRandom } from "../base/prng.ts";
import type { VirtualTime } from "../base/virtual_time.ts";

export interface ProcessParts {
  readonly host: number;
  /**
   * Incremented whenever a host's process starts or ends.
   */
  readonly generation: number;
  readonly time: VirtualTime;
  /** Outlives the process. */
  readonly clock: SimClock;
  readonly random: SimRandom;
  /** Maximum delay of a scheduled callback. */
  readonly turnMs: number;
  /** Maximum delay of a timer. */
  readonly jitterMs: number;
  /** See `ClockOptions.roundsDown`. */
  readonly roundsDown: boolean;
}

/** A callback that arrived while the process was paused. */
interface DeferredCallback {
  readonly run: () => void;
  readonly cause: Cause;
}

/** Why a callback runs: a timer is due, or data has arrived. */
type Cause = "timer" | "arrival";

/**
 * A simulated process, through which all of a host's code runs. Once killed, it
 * runs no callbacks and settles no promises.
 */
export class SimProcess implements Clock {
  readonly #parts: ProcessParts;
  readonly #timers = new Set<number>();
  #lastTimer = 0;
  /**
   * Time of the latest scheduled callback, which keeps callbacks in FIFO order.
   */
  #lastTurnAt = 0;
  #extraMs = 0;
  isOver = false;
  /**
   * Callbacks that arrived while the process was paused; `undefined` while it
   * runs.
   */
  #waiting: DeferredCallback[] | undefined;

  constructor(parts: ProcessParts) {
    this.#parts = parts;
  }

  get generation(): number {
    return this.#parts.generation;
  }

  /** Whether the process is paused, as after SIGSTOP. */
  get isStopped(): boolean {
    return this.#waiting !== undefined;
  }

  /** Changes with every new timer. `undefined` while a timer is pending. */
  get idleVersion(): number | undefined {
    return this.#timers.size === 0 ? this.#lastTimer : undefined;
  }

  now(): number {
    const { clock, time } = this.#parts;
    const extraMs = this.#extraMs;
    this.#extraMs = 0;
    return clock.mono(time.now) + extraMs;
  }

  /**
   * Simulates `ms` of CPU time. Virtual time advances only between events, so
   * this affects just the next clock reading.
   */
  spendCpuTime(ms: number): void {
    this.#extraMs = ms;
  }

  wallNow(): number {
    const { clock, time } = this.#parts;
    return clock.wall(time.now);
  }

  random(): number {
    return this.#parts.random.float();
  }

  schedule(callback: () => void): void {
    const { host, random, time, turnMs } = this.#parts;
    const at = Math.max(this.#lastTurnAt, time.now + random.below(turnMs + 1));
    this.#lastTurnAt = at;
    time.later(
      at - time.now,
      { type: "turn", host },
      () => this.enter(callback),
    );
  }

  /** A timer may fire late, but never a whole millisecond early. */
  setTimer(callback: () => void, delayMs: number): number {
    const timer = ++this.#lastTimer;
    this.#timers.add(timer);
    // The clock shows whole milliseconds.
    const round = this.#parts.roundsDown ? Math.floor : Math.ceil;
    const dueAt = round(this.now() + Math.max(0, delayMs));
    this.#plan(timer, dueAt, callback);
    return timer;
  }

  clearTimer(timer: number): void {
    this.#timers.delete(timer);
  }

  /** Runs a callback in the process, or defers it until the process resumes. */
  enter(run: () => void, cause: Cause = "arrival"): void {
    if (this.isOver) return;
    if (this.#waiting === undefined) run();
    else this.#waiting.push({ run, cause });
  }

  /**
   * Starts an asynchronous call in the process. The promise never settles if
   * the process ends first.
   */
  run<T>(work: () => Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      this.enter(() => {
        work().then(resolve, reject);
      });
    });
  }

  /**
   * Returns a promise that settles like `work`. It never settles if the process
   * ends first.
   */
  outside<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      work.then(
        (value) => this.enter(() => resolve(value)),
        (error) => this.enter(() => reject(error)),
      );
    });
  }

  kill(): void {
    this.isOver = true;
    this.#waiting = undefined;
    this.#timers.clear();
  }

  stop(): void {
    this.#waiting ??= [];
  }

  /**
   * Resumes the process and runs the deferred callbacks. Returns true if there
   * were any.
   */
  resume(): boolean {
    const waiting = this.#waiting ?? [];
    this.#waiting = undefined;
    const { host, random, time } = this.#parts;
    // After a pause, some runtimes run due timers first. Others run I/O
    // callbacks first (H116).
    const first = random.chance(0.5) ? "timer" : "arrival";
    const ordered = [
      ...waiting.filter(({ cause }) => cause === first),
      ...waiting.filter(({ cause }) => cause !== first),
    ];
    for (const { run } of ordered) {
      time.later(0, { type: "resumed", host }, () => this.enter(run));
    }
    return waiting.length > 0;
  }

  #plan(timer: number, dueAt: number, callback: () => void): void {
    const { clock, host, jitterMs, random, time } = this.#parts;
    const lateMs = this.#parts.roundsDown ? 0 : random.below(jitterMs + 1);
    const delay = clock.toVirtualTime(dueAt, time.now) - time.now + lateMs;
    time.later(delay, { type: "timer", host }, () => {
      this.enter(() => {
        if (!this.#timers.has(timer)) return;
        // If the server was suspended, its clock has not reached the due time
        // yet.
        if (this.now() < dueAt) return this.#plan(timer, dueAt, callback);
        this.#timers.delete(timer);
        callback();
      }, "timer");
    });
  }
}

/** The clocks of a host, in whole milliseconds. */
export class SimClock {
  /** Speed in thousandths, so that readings have no floating-point error. */
  readonly ratePermille: number;
  /** Total virtual time of past suspensions. */
  #suspendedMs = 0;
  /** Start of the current suspension. */
  #suspendedSince: number | undefined;
  #wallOffsetMs = 0;

  /** Creates clocks that show 0 at virtual time 0. */
  constructor(rate: number) {
    this.ratePermille = Math.round(rate * 1000);
  }

  /** The monotonic clock at virtual time `now`. It never decreases. */
  mono(now: number): number {
    const awakeUntil = this.#suspendedSince ?? now;
    const awakeMs = awakeUntil - this.#suspendedMs;
    return Math.floor(awakeMs * this.ratePermille / 1000);
  }

  /** The wall clock at virtual time `now`. It may jump in both directions. */
  wall(now: number): number {
    return Math.floor(now * this.ratePermille / 1000) + this.#wallOffsetMs;
  }

  /**
   * The first virtual time, not before `now`, at which the monotonic clock
   * shows `mono`. Assumes that the server is not suspended.
   */
  toVirtualTime(mono: number, now: number): number {
    const awakeMs = Math.ceil(mono * 1000 / this.ratePermille);
    return Math.max(now, awakeMs + this.#suspendedMs);
  }

  /** Suspends the server. Its monotonic clock stops. */
  suspend(now: number): void {
    this.#suspendedSince ??= now;
  }

  wake(now: number): void {
    if (this.#suspendedSince === undefined) return;
    this.#suspendedMs += now - this.#suspendedSince;
    this.#suspendedSince = undefined;
  }

  step(byMs: number): void {
    this.#wallOffsetMs += byMs;
  }
}
