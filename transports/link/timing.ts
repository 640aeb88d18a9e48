/**
 * The backoff of connections, and the limits on their handshakes and silences.
 *
 * @module
 */
import { joinSignals } from "../../src/util/aborts.ts";
import { isInstance } from "../../src/util/realm.ts";
import type { TimerClock } from "../../src/util/clock.ts";
import { Ticker } from "../../src/util/timers.ts";
import { type ByteChannel, DialError, type RefusalCode } from "./channel.ts";
import type { Frame, FrameReader } from "./frame_reader.ts";
import type { LinkConfig } from "./options.ts";

type BackoffConfig = Pick<
  LinkConfig,
  "minBackoffMs" | "maxBackoffMs" | "random"
>;

/** Exponential backoff with jitter. */
export class Backoff {
  readonly #config: BackoffConfig;
  /** Upper limit of the latest pause. 0 after `reset`. */
  #ceilingMs = 0;

  constructor(config: BackoffConfig) {
    this.#config = config;
  }

  /** Returns the next pause: 50 to 100 % of the current ceiling. */
  next(): number {
    const { maxBackoffMs, minBackoffMs, random } = this.#config;
    // The old value is at most the maximum, so doubling cannot overflow (H120).
    this.#ceilingMs = Math.min(
      maxBackoffMs,
      Math.max(minBackoffMs, 2 * this.#ceilingMs),
    );
    return this.#ceilingMs * (0.5 + 0.5 * random());
  }

  /** Starts again with the shortest pause. Call this after a success (H33). */
  reset(): void {
    this.#ceilingMs = 0;
  }
}

/**
 * Runs `task` with a signal that is aborted after `ms` or together with
 * `outer`. The task must end when the signal is aborted. The returned promise
 * settles only when the task has ended.
 */
export async function withDeadline<T>(
  { clock, ms, outer }: {
    readonly clock: TimerClock;
    readonly ms: number;
    readonly outer: AbortSignal;
  },
  task: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const { abort, release, signal } = joinSignals(outer);
  const timer = clock.setTimer(() => {
    const reason = `timed out after ${ms} ms`;
    abort(new DialError(reason, { refused: false }));
  }, ms);
  try {
    return await task(signal);
  } catch (error) {
    const { aborted, reason } = signal;
    // Keep an error that wraps the abort reason, because it has more detail.
    const isWrapped = isInstance(error, Error) && error.cause === reason;
    throw aborted && !isWrapped ? reason : error;
  } finally {
    clock.clearTimer(timer);
    release();
  }
}

/** Destroys a channel if a frame is expected, but no data arrives in time. */
export class Watchdog {
  readonly #ticker: Ticker;
  #silentTicks = 0;
  /** True while a frame is expected. */
  #isWaiting = false;

  /** @param maxTicks The longest silence, in multiples of `keepaliveMs`. */
  constructor(
    channel: ByteChannel,
    config: LinkConfig,
    maxTicks = 2 * config.maxMissedPings,
  ) {
    this.#ticker = new Ticker({
      clock: config.clock,
      tickMs: config.keepaliveMs,
      onTick: () => {
        if (!this.#isWaiting) return;
        if (++this.#silentTicks > maxTicks) channel.destroy();
      },
    }).start();
  }

  /** Waits for the next frame. */
  async next(reader: FrameReader): Promise<Frame | null> {
    this.#isWaiting = true;
    try {
      for (;;) {
        // Time out on silence, not per frame: on a slow network, a single frame
        // may take longer than the timeout.
        this.#silentTicks = 0;
        const frame = reader.poll();
        if (frame !== undefined) return frame;
        if (!await reader.fill()) return null;
      }
    } finally {
      this.#isWaiting = false;
    }
  }

  stop(): void {
    this.#ticker.stop();
  }
}

/** Limits for connections that have not completed a handshake. */
export type HandshakeLimits = Pick<
  LinkConfig,
  "clock" | "handshakeTimeoutMs" | "maxHalfOpen" | "random"
>;

/**
 * Limits the number and duration of handshakes, so that silent connections
 * cannot lock out legitimate peers.
 */
export class Handshakes<T> {
  readonly #limits: HandshakeLimits;
  readonly #drop: (connection: T, code: RefusalCode) => void;
  /** The timer of each connection. */
  readonly #timers = new Map<T, number>();

  /** Calls `drop` for each connection that exceeds a limit. */
  constructor(
    limits: HandshakeLimits,
    drop: (connection: T, code: RefusalCode) => void,
  ) {
    this.#limits = limits;
    this.#drop = drop;
  }

  /**
   * Adds a connection. If there are too many, drops one at random. Dropping the
   * oldest one instead would always hit distant peers, whose handshakes take
   * longer.
   */
  start(connection: T): void {
    const { clock, handshakeTimeoutMs, maxHalfOpen, random } = this.#limits;
    const running = this.running();
    if (running.length >= maxHalfOpen) {
      const victim = running[Math.floor(random() * running.length)];
      if (victim !== undefined) this.#end(victim, "tooManyConnections");
    }
    const timer = clock.setTimer(
      () => this.#end(connection, "handshakeTimeout"),
      handshakeTimeoutMs,
    );
    this.#timers.set(connection, timer);
  }

  /**
   * Removes a connection. Returns `false` if its handshake has already ended.
   */
  finish(connection: T): boolean {
    const timer = this.#timers.get(connection);
    if (timer !== undefined) this.#limits.clock.clearTimer(timer);
    return this.#timers.delete(connection);
  }

  /** Returns the connections that have not completed their handshake. */
  running(): T[] {
    return [...this.#timers.keys()];
  }

  #end(connection: T, code: RefusalCode): void {
    this.finish(connection);
    this.#drop(connection, code);
  }
}
