/**
 * Waits for `authorize` to decide on the calls of a request. The calls are
 * served in batches as their decisions arrive. Failing the whole request
 * because of one slow call would discard decisions, which `authorize` would
 * have to repeat just when it is busy.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { type CallDecision, isAdmitted } from "./admitted_calls.ts";
import { type Result, type SentCall, TIMEOUT_MS } from "../protocol.ts";

/** The calls of a request that are served together. */
export interface DecidedCalls {
  readonly positions: readonly number[];
  /**
   * The decisions by position, with `null` for calls that are not in
   * `positions`.
   */
  readonly admissions: readonly CallDecision[];
  readonly isLast: boolean;
  /** The position of the first call that `authorize` has not decided, if any. */
  readonly undecidedAt?: number | undefined;
}

interface DecisionOptions {
  readonly clock: Clock;
  readonly progress: AuthorizeProgress;
  readonly calls: readonly (SentCall<unknown> | null)[];
  /** After this time, the undecided calls fail. */
  readonly timeoutMs: number;
  /** False if the response must have all results at once. */
  readonly isStreamable: boolean;
  /** True if no call may be served before an earlier one. */
  readonly isOrdered: boolean;
}

/** How long a decided call waits for others, which are cheaper to serve together. */
const MAX_LAG_MS = 50;
/** How often a client hears that its calls are advancing in a queue. */
const HEARTBEAT_MS = 500;
/**
 * How long a queue in `authorize` may seem stalled before it counts as hung. It
 * may be serving other members meanwhile.
 */
const MAX_STALL_MS = 3_000;
/** Requests that arrive within this time count as simultaneous. */
const SLOT_MS = 100;

const EXPIRED: Result = {
  error: {
    code: "timeout",
    message: "Cannot run the call: its authorization has expired",
  },
};
const UNDECIDED: Result = {
  error: {
    code: "unreachable",
    message:
      "Cannot authorize the call in time: authorize hangs for it, or for an earlier command",
  },
};
const STILL_QUEUED: Result = {
  error: {
    code: "timeout",
    message: "Cannot authorize the call in time: authorize is slow or busy",
  },
};

/**
 * Distinguishes a queued call from a hung one: a call is queued if earlier calls are
 * still being decided. Another member can serve a hung call, but resending a queued
 * one would only lengthen the queue.
 */
export class AuthorizeProgress {
  /** The time of the last decision, by the slot in which its request arrived. */
  readonly #decidedAt = new Map<number, number>();

  record(arrivedAt: number, now: number): void {
    this.#decidedAt.set(Math.floor(arrivedAt / SLOT_MS), now);
    for (const [slot, at] of this.#decidedAt) {
      if (now - at < TIMEOUT_MS) return;
      this.#decidedAt.delete(slot);
    }
  }

  /** Returns when a call that arrived no later than `arrivedAt` was last decided. */
  advancedAt(arrivedAt: number): number {
    let latest = -Infinity;
    for (const [slot, at] of this.#decidedAt) {
      if (slot * SLOT_MS <= arrivedAt) latest = Math.max(latest, at);
    }
    return latest;
  }
}

/** The decisions on the calls of one request. */
export class PendingDecisions {
  readonly #options: DecisionOptions;
  readonly #arrivedAt: number;
  readonly #undecided = new Set<number>();
  /**
   * The decisions that `take` has not returned yet. A promise no longer waits
   * for `authorize`, only for the Raft group and the host's budget.
   */
  #decided = new Map<number, CallDecision | Promise<CallDecision>>();
  /** Since when a decided call could be served. */
  #readyAt: number | undefined;
  #undecidedAt: number | undefined;
  #wake = noop;

  constructor(options: DecisionOptions) {
    this.#options = options;
    this.#arrivedAt = options.clock.now();
    options.calls.forEach((call, at) => call && this.#undecided.add(at));
  }

  /** @param tookMs How long `authorize` took to answer, or 0 if it has failed. */
  decide(at: number, admission: Promise<CallDecision>, tookMs: number): void {
    const { clock, progress } = this.#options;
    const now = clock.now();
    // A quick answer has not waited in a queue.
    if (tookMs >= MAX_LAG_MS) progress.record(this.#arrivedAt, now);
    if (!this.#undecided.delete(at)) return;
    this.#decided.set(at, admission);
    const isFirst = this.#readyAt === undefined && at < this.#readyEnd;
    if (isFirst) this.#readyAt = now;
    if (isFirst || this.#undecided.size === 0) this.#wake();
  }

  /** Resolves with the next batch. An empty batch serves as a heartbeat. */
  async take(): Promise<DecidedCalls> {
    if (this.#undecided.size > 0) await this.#waitForBatch();
    const isLast = this.#undecided.size === 0;
    const end = this.#readyEnd;
    const decided = [...this.#decided];
    const ready = new Map(decided.filter(([at]) => at < end));
    this.#decided = new Map(decided.filter(([at]) => at >= end));
    this.#readyAt = undefined;
    const [undecidedAt = this.#undecidedAt] = this.#undecided;
    const admissions = await Promise.all(
      this.#options.calls.map((_, at) => ready.get(at) ?? null),
    );
    return { positions: [...ready.keys()], admissions, isLast, undecidedAt };
  }

  /**
   * Yields `first`, and then each later batch on demand. If the caller reads
   * too slowly, its admissions expire, because its access may have been revoked
   * meanwhile.
   */
  async *batches(first: DecidedCalls): AsyncGenerator<DecidedCalls, void> {
    const { clock, timeoutMs } = this.#options;
    for (let batch = first;; batch = await this.take()) {
      const isExpired =
        clock.now() > this.#arrivedAt + timeoutMs + MAX_STALL_MS;
      yield isExpired
        ? {
          ...batch,
          admissions: batch.admissions.map((call) =>
            isAdmitted(call) ? EXPIRED : call
          ),
        }
        : batch;
      if (batch.isLast) return;
    }
  }

  /** The decided calls before this position may be served. */
  get #readyEnd(): number {
    const [at = Infinity] = this.#options.isOrdered ? this.#undecided : [];
    return at;
  }

  async #waitForBatch(): Promise<void> {
    const { clock, isStreamable, progress, timeoutMs } = this.#options;
    const deadline = this.#arrivedAt + timeoutMs;
    const since = clock.now();
    const isAdvancing = (now: number) =>
      now - progress.advancedAt(this.#arrivedAt) < MAX_STALL_MS;
    for (let now = since; this.#undecided.size > 0; now = clock.now()) {
      let wakeAt = deadline;
      if (isStreamable && this.#readyAt !== undefined) {
        const dueAt = Math.max(this.#readyAt, since) + MAX_LAG_MS;
        if (now >= dueAt) return;
        wakeAt = Math.min(wakeAt, dueAt);
      } else if (isStreamable) {
        const isDue = now - since >= HEARTBEAT_MS;
        if (isDue && isAdvancing(now)) return;
        wakeAt = Math.min(wakeAt, now + HEARTBEAT_MS);
      }
      if (now >= deadline) {
        return this.decideRest(isAdvancing(now) ? STILL_QUEUED : UNDECIDED);
      }
      let timer: number | undefined;
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
        if (wakeAt === Infinity) return;
        timer = clock.setTimer(resolve, Math.ceil(wakeAt - now));
      });
      if (timer !== undefined) clock.clearTimer(timer);
    }
  }

  /** Gives all undecided calls the same decision. */
  decideRest(admission: CallDecision): void {
    [this.#undecidedAt] = this.#undecided;
    // Commands behind an undecided one must not overtake it, so they fail too.
    for (const at of this.#decided.keys()) {
      if (at > this.#readyEnd) this.#decided.set(at, admission);
    }
    for (const at of this.#undecided) this.#decided.set(at, admission);
    this.#undecided.clear();
    this.#wake();
  }
}
