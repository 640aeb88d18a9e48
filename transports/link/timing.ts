/**
 * Timers, pauses and deadlines of connections.
 *
 * @module
 */

/**
 * Slowest speed at which a large frame still arrives. On a slower connection,
 * both hosts give up before the end of the frame.
 */
export const LEAST_BYTES_PER_MS = 50;

/** The timer type of any clock. */
type Timer = number | ReturnType<typeof setTimeout>;

/** The part of a host's `Clock` that connections use. */
export interface LinkClock {
  /** Returns the monotonic time in milliseconds. */
  now(): number;
  /** Calls `callback` once, after at least `delayMs` milliseconds. */
  setTimer(callback: () => void, delayMs: number): Timer;
  /** Cancels a timer. Has no effect if the timer has fired. */
  clearTimer(timer: Timer): void;
}

/** The clock of the runtime. */
export const runtimeClock: LinkClock = {
  now: () => performance.now(),
  // Runtimes drop the fraction of a delay, so the timer would fire early.
  setTimer: (callback, delayMs) => setTimeout(callback, Math.ceil(delayMs)),
  clearTimer: (timer) => clearTimeout(timer),
};

/**
 * Calculates growing pauses with jitter. After `reset`, they start at the
 * minimum again.
 */
export class Backoff {
  readonly #minMs: number;
  readonly #maxMs: number;
  readonly #random: () => number;
  /** Upper limit of the latest pause. 0 after `reset`. */
  #ceilingMs = 0;

  /**
   * Creates pauses from `minMs` to `maxMs`. `random` is uniform in `[0, 1)`.
   */
  constructor(
    range: { readonly minMs: number; readonly maxMs: number },
    random: () => number,
  ) {
    this.#minMs = range.minMs;
    this.#maxMs = range.maxMs;
    this.#random = random;
  }

  /**
   * Returns the next pause in milliseconds. It is between half of the upper
   * limit and the upper limit.
   */
  next(): number {
    // The old value is at most `#maxMs`, so doubling cannot overflow (H120).
    this.#ceilingMs = Math.min(
      this.#maxMs,
      Math.max(this.#minMs, 2 * this.#ceilingMs),
    );
    return this.#ceilingMs * (0.5 + 0.5 * this.#random());
  }

  /** Starts again with the shortest pause. Call this after a success (H33). */
  reset(): void {
    this.#ceilingMs = 0;
  }
}

/** A pause that {@linkcode Pause.cut} can end early. */
export class Pause {
  readonly #clock: LinkClock;
  #timer: Timer | undefined;
  #finish: (() => void) | undefined;

  /** Does not start a pause yet. Call {@linkcode wait} for that. */
  constructor(clock: LinkClock) {
    this.#clock = clock;
  }

  /**
   * Resolves after `ms` milliseconds, or as soon as {@linkcode cut} is called.
   * Only one pause can run at a time.
   */
  wait(ms: number): Promise<void> {
    return new Promise((resolve) => {
      this.#finish = resolve;
      this.#timer = this.#clock.setTimer(() => this.cut(), ms);
    });
  }

  /** Ends the current pause, if there is one. */
  cut(): void {
    if (this.#timer !== undefined) this.#clock.clearTimer(this.#timer);
    this.#finish?.();
    this.#finish = undefined;
  }
}

/**
 * Calls `run` every `ms` milliseconds. After a late call, the next one still
 * comes `ms` milliseconds later.
 */
export class Ticker {
  readonly #clock: LinkClock;
  #timer: Timer | undefined;

  /** Starts the timer. The first call comes after `ms`. */
  constructor(clock: LinkClock, ms: number, run: () => void) {
    this.#clock = clock;
    // `setInterval` would catch up in a burst after a stall (H116).
    const arm = () => {
      this.#timer = clock.setTimer(() => {
        arm();
        run();
      }, ms);
    };
    arm();
  }

  /** Stops the calls. */
  stop(): void {
    if (this.#timer !== undefined) this.#clock.clearTimer(this.#timer);
  }
}

/**
 * Runs `task` with a signal that is aborted after `ms` or together with
 * `outer`. The task must end when the signal is aborted. The returned promise
 * settles only when the task has ended.
 */
export async function withDeadline<T>(
  { clock, ms, outer }: {
    readonly clock: LinkClock;
    readonly ms: number;
    readonly outer: AbortSignal;
  },
  task: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const abort = () => controller.abort(outer.reason);
  const timer = clock.setTimer(() => {
    controller.abort(new Error(`Cannot connect: timed out after ${ms} ms`));
  }, ms);
  outer.addEventListener("abort", abort);
  if (outer.aborted) abort();
  try {
    return await task(controller.signal);
  } catch (error) {
    throw controller.signal.aborted ? controller.signal.reason : error;
  } finally {
    clock.clearTimer(timer);
    outer.removeEventListener("abort", abort);
  }
}

/**
 * Handles the errors of promises that no caller awaits. All such promises of a
 * transport must be passed to this class.
 */
export class Tasks {
  readonly #running = new Set<Promise<void>>();
  readonly #failed: (error: unknown) => void;

  /** Creates the object. Errors of tasks go to `failed` (H125). */
  constructor(failed: (error: unknown) => void) {
    this.#failed = failed;
  }

  /** Takes over a promise. */
  run(task: Promise<void>): void {
    const guarded = task.catch(this.#failed).finally(() => {
      this.#running.delete(guarded);
    });
    this.#running.add(guarded);
  }

  /** Resolves when no task is running. */
  async settle(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running);
  }
}
