/**
 * Admission control for a queue of calls. Under sustained overload, a queue grows
 * until every call reaches its front with no time left, and all work is wasted.
 * An appended command cannot be taken back, so the excess is refused on arrival.
 *
 * By Little's law, a new call will wait for the queue's length divided by its
 * throughput. But batching makes throughput rise with the load, so it shows the
 * capacity only behind a *standing queue*. As in CoDel, a queue is standing once
 * no new call has got through it for a whole interval.
 *
 * A call counts until it has run, even if its caller has given up.
 *
 * @module
 */
import { type ProposalOutcome, RaftError } from "../../contracts/errors.ts";
import type { Clock } from "../../util/clock.ts";

export const INTERVALS_PER_TIMEOUT = 16;
/** Shorter intervals would mistake ordinary latency for a standing queue. */
export const MIN_TIMEOUT_MS = 1_000;
/**
 * Maximum expected wait, as a fraction of a call's timeout. It is well below
 * two thirds, the time left to renew a lease whose TTL equals the timeout.
 */
const MAX_WAIT_RATIO = 0.5;
/** The measured throughput says nothing about a much longer queue. */
const MAX_GROWTH = 2;
/** Decay of the earlier intervals' weight after each new interval. */
const DECAY = 0.85;

/** The ticket of the library's own calls, which are never shed. */
export const EXEMPT = 0;

interface Throughput {
  ms: number;
  served: number;
}

class Interval implements Throughput {
  readonly startedAt: number;
  /** Calls with a higher ticket have arrived during the interval. */
  readonly lastTicket: number;
  /** The number of waiting calls at its start. */
  readonly backlog: number;
  ms = 0;
  served = 0;
  /** True if its time is up, and it only waits for progress. */
  isOverdue = false;
  hasExpired = false;
  hasRefused = false;

  constructor(startedAt: number, lastTicket: number, backlog: number) {
    this.startedAt = startedAt;
    this.lastTicket = lastTicket;
    this.backlog = backlog;
  }
}

/** Returns the error for a call that would wait too long for its timeout. */
export function refuseLongWait(
  { count, leftMs, waitMs }: Record<"count" | "leftMs" | "waitMs", number>,
  action: string,
  outcome?: ProposalOutcome,
): RaftError | null {
  if (waitMs <= Math.max(0, leftMs) * MAX_WAIT_RATIO) return null;
  const [wait, timeout] = [waitMs, leftMs].map(Math.round);
  return new RaftError(
    "overloaded",
    `${action}: ${count} waiting calls need about ${wait} ms, which is too long for a timeout of ${timeout} ms`,
    { outcome },
  );
}

export class LoadShedder {
  protected readonly clock: Pick<Clock, "now">;
  protected readonly timeoutMs: number;
  protected readonly countWaiting: () => number;
  #lastTicket = EXEMPT;
  #lastDeadline = 0;
  #hasProgressed = false;
  #isShedding = false;
  /** True if the last sample found no waiting call. */
  #wasEmpty = false;
  #interval: Interval | undefined;
  /**
   * The first interval of a standing queue. It may have been a mere stall, so it
   * counts only while the second one is overdue too.
   */
  #first: Throughput | undefined;
  /** Decaying sums of the later intervals. */
  #sums: Throughput | undefined;

  constructor(
    clock: Pick<Clock, "now">,
    timeoutMs: number,
    countWaiting: () => number,
  ) {
    this.clock = clock;
    this.timeoutMs = timeoutMs;
    this.countWaiting = countWaiting;
  }

  /** Returns the error for a new call that is likely to miss its deadline. */
  check(
    deadline: number,
    action: string,
    outcome?: ProposalOutcome,
  ): RaftError | null {
    const interval = this.#interval;
    if (this.#first === undefined || interval === undefined) return null;
    const now = this.clock.now();
    const leftMs = deadline - now;
    const maxCount = this.#isShedding
      ? Infinity
      : MAX_GROWTH * interval.backlog;
    const count = Math.min(this.countWaiting(), maxCount);
    const idleMs = count > 0 ? 0 : this.#idleMs(now);
    const isOver = idleMs * INTERVALS_PER_TIMEOUT > leftMs;
    if (isOver || this.#hasEnded(now)) this.reset();
    const rate = this.#sums ?? (interval.isOverdue ? this.#first : undefined);
    if (rate === undefined) return null;
    const waitMs = count * rate.ms / Math.max(rate.served, 1);
    if (waitMs <= leftMs * MAX_WAIT_RATIO) return null;
    // Callers that wait for their results keep the queue at a constant length.
    this.#isShedding ||= count > interval.backlog || interval.hasExpired;
    if (!this.#isShedding) return null;
    interval.hasRefused = true;
    return refuseLongWait({ count, leftMs, waitMs }, action, outcome);
  }

  /** Returns the ticket of a call that joins the queue. */
  admit(deadline: number): number {
    this.#lastDeadline = deadline;
    return ++this.#lastTicket;
  }

  served(ticket: number): void {
    const interval = this.#interval;
    if (interval === undefined) return;
    interval.served++;
    this.progressed();
    const wasQuick = ticket > interval.lastTicket && !interval.isOverdue;
    const isDrained = ticket === this.#lastTicket && !interval.hasRefused;
    if (wasQuick || isDrained) this.reset();
  }

  expired(): void {
    if (this.#interval !== undefined) this.#interval.hasExpired = true;
  }

  /** Records that work was done, even if its callers have given up. */
  progressed(): void {
    this.#hasProgressed = true;
  }

  /** Must run regularly while calls wait, so that they need not read the clock. */
  sample(now: number): void {
    const hasProgressed = this.#hasProgressed;
    this.#hasProgressed = false;
    const count = this.countWaiting();
    // Not every call passes through `check`, and an idle member stops sampling.
    if (this.#hasEnded(now)) this.reset();
    this.#wasEmpty = count === 0;
    if (count === 0) {
      // A standing queue may still be full of work whose callers have given up.
      if (this.#first === undefined) this.reset();
      return;
    }
    const interval = this.#interval ??= new Interval(
      now,
      this.#lastTicket,
      count,
    );
    const { hasExpired, served, startedAt } = interval;
    const ms = now - startedAt;
    interval.ms = ms;
    // Any caller can set the last deadline, so its influence is bounded.
    const askedMs = Math.max(this.#lastDeadline - startedAt, MIN_TIMEOUT_MS);
    if (ms * INTERVALS_PER_TIMEOUT <= Math.min(askedMs, this.timeoutMs)) {
      return;
    }
    interval.isOverdue = true;
    if (!hasProgressed || served === 0 && !hasExpired) return;
    if (this.#first === undefined) this.#first = interval;
    else {
      const sums = this.#sums ??= { ms: 0, served: 0 };
      sums.ms = sums.ms * DECAY + ms;
      sums.served = sums.served * DECAY + served;
    }
    this.#interval = new Interval(now, this.#lastTicket, count);
  }

  reset(): void {
    this.#interval = this.#first = this.#sums = undefined;
    this.#isShedding = false;
  }

  #hasEnded(now: number): boolean {
    return this.#wasEmpty &&
      this.#idleMs(now) * INTERVALS_PER_TIMEOUT > this.timeoutMs;
  }

  /** Returns the time since the last sample that found a waiting call. */
  #idleMs(now: number): number {
    const { ms = 0, startedAt = now } = this.#interval ?? {};
    return now - startedAt - ms;
  }
}
