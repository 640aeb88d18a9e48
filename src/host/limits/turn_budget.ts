/**
 * The shared time budget for all work that grows with callers or data (H110).
 *
 * Raft shares its thread with handlers, feeds and HTTP. Separate budgets would
 * add up, so every such work item checks this one before it begins. Raft's own
 * messages and ticks bypass the budget, and so wait for one long item at most.
 *
 * The budget only *admits* items. Keeping each item short is the job of its
 * source, such as the time limit of a handler or the size limit of an input.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";

/** After this much work, no item begins until the next event loop iteration. */
export const TURN_MS = 10;
/** Limits `#creditMs`, in ticks. */
const MAX_CREDIT_TICKS = 5;
/** A cooldown lasts a multiple of this, during which the sockets are served. */
const COOLDOWN_STEP_MS = 5;
/**
 * Maximum number of `resume` calls per turn. The time budget cannot limit them,
 * because their continuations have not run yet.
 */
export const MAX_RESUMED_PER_TURN = 64;

/** A source of work, such as a member's proposals. Only its identity matters. */
export type WorkQueue = object;

/** Admits work, taking turns among the queues when time is short. */
export class TurnBudget {
  readonly #clock: Clock;
  readonly #tickMs: number;
  readonly #requestTurn: () => void;
  /** End of the open window. Outside turns, a turn is requested to close it. */
  #endsAt = Infinity;
  /** `undefined` between turns. */
  #turnStartedAt: number | undefined;
  #heartbeatTicks = 1;
  /** The ticks that must run before the cooldown may end. */
  #cooldownTicks = 0;
  #cooldownBeganAt = 0;
  /**
   * How much longer the last cooldown took than it would have with ticks on
   * time. The next window lasts at least this long, to make up for it.
   */
  #creditMs = 0;
  #cooldownTimer: number | undefined;
  /** Queues that were refused since the turn began. */
  #refused = new Set<WorkQueue>();
  /**
   * Queues that go before all others, so that none starves. A guaranteed item per
   * queue would instead let a turn last as long as all their slowest items.
   */
  #owed = new Set<WorkQueue>();
  /** The queue that was admitted last. It may use the rest of the window. */
  #current: WorkQueue | undefined;
  /** Starts the deferred calls of {@linkcode run}, oldest first. */
  readonly #jobs = new Map<WorkQueue, (() => void)[]>();
  /** The queue of {@linkcode resume}, with its number of items in this turn. */
  readonly #resumed = { count: 0 };
  #isClosed = false;

  constructor(clock: Clock, tickMs: number, requestTurn: () => void) {
    this.#clock = clock;
    this.#tickMs = tickMs;
    this.#requestTurn = requestTurn;
  }

  /** True if an admitted queue may begin another item. Has no side effects. */
  get hasTime(): boolean {
    return this.#clock.now() < this.#endsAt;
  }

  /** True if this turn must not request the next one, because a timer will. */
  get isCoolingDown(): boolean {
    return this.#cooldownTimer !== undefined &&
      this.#turnStartedAt !== undefined;
  }

  /**
   * Returns true if the queue may run one item now, and further ones while
   * {@linkcode hasTime}. A refused queue must ask again in the next turn, or it
   * loses its place.
   */
  admit(queue: WorkQueue): boolean {
    if (this.#isClosed) return true;
    const now = this.#clock.now();
    const isNext = this.#owed.size === 0 || this.#owed.has(queue) ||
      queue === this.#current;
    const isFull = queue === this.#resumed &&
      this.#resumed.count >= MAX_RESUMED_PER_TURN;
    // Only a turn proves that the event loop has advanced.
    if (this.#turnStartedAt === undefined) this.#requestTurn();
    if (
      !isNext || isFull || now >= this.#endsAt ||
      this.#cooldownTimer !== undefined
    ) {
      this.#refused.add(queue);
      return false;
    }
    this.#owed.delete(queue);
    this.#current = queue;
    if (this.#endsAt === Infinity) {
      // Match Raft's own share, to keep up with thousands of busy groups.
      const raftMs = now - (this.#turnStartedAt ?? now);
      this.#endsAt = now + Math.max(TURN_MS, raftMs, this.#creditMs);
      this.#creditMs = 0;
    }
    return true;
  }

  /** Lets a queue go before those that are owed a turn. */
  prefer(queue: WorkQueue): void {
    this.#current = queue;
  }

  /**
   * Runs synchronous work now, or queues it for a later turn.
   * It takes a callback instead of returning a permit, because all waiters
   * would see time left before the first one has begun. The work runs in the
   * caller's asynchronous context.
   */
  async run<T>(work: () => T, queue: WorkQueue = this): Promise<Awaited<T>> {
    if (!this.#jobs.has(queue) && this.admit(queue)) return await work();
    const jobs = this.#jobs.getOrInsert(queue, []);
    // A callback would lose the caller's `AsyncLocalStorage` context.
    await new Promise<void>((start) => jobs.push(start));
    let result: T;
    try {
      result = work();
    } finally {
      jobs.shift();
      if (jobs.length === 0) this.#jobs.delete(queue);
      if (jobs.length > 0 && this.admit(queue)) jobs[0]?.();
      else this.#startJob();
    }
    return await result;
  }

  /**
   * Like {@linkcode run}, for one of many readers that a single change can wake.
   * Most of a reader's cost comes after `work`, such as a write to a socket, so
   * only a few continue per turn. A long continuation should check `hasTime`.
   *
   * @param weight How many ordinary readers the continuation counts as.
   */
  resume<T>(work: () => T, weight = 1): Promise<Awaited<T>> {
    return this.run(() => {
      this.#resumed.count += weight;
      return work();
    }, this.#resumed);
  }

  /** Makes each cooldown long enough for a heartbeat that takes several ticks. */
  allowForHeartbeats(heartbeatTicks: number): void {
    this.#heartbeatTicks = Math.max(this.#heartbeatTicks, heartbeatTicks);
  }

  /** Called when a tick has reached all members. */
  ticked(beganAt: number, isCrowded: boolean): void {
    if (this.#cooldownTicks === 0 || beganAt < this.#cooldownBeganAt) return;
    this.#cooldownTicks--;
    if (!isCrowded) return;
    // With many groups and little CPU time, every window ends in a long cooldown.
    // Calls would make no progress unless the windows grew too.
    const dueAt = this.#cooldownBeganAt + this.#heartbeatTicks * this.#tickMs;
    const maxMs = MAX_CREDIT_TICKS * this.#tickMs;
    this.#creditMs = Math.min(this.#clock.now() - dueAt, maxMs);
  }

  /**
   * @param isTicking False if all members are quiesced, so that there are no
   * ticks.
   */
  startTurn(now: number, isTicking: boolean): void {
    if (now - this.#endsAt > this.#tickMs) {
      this.#cooldownTicks = this.#heartbeatTicks;
      this.#cooldownBeganAt = now;
      this.#coolDown();
    }
    if (!isTicking) this.#cooldownTicks = 0;
    this.#turnStartedAt = now;
    this.#endsAt = Infinity;
    this.#current = undefined;
    this.#resumed.count = 0;
    if (this.#refused.size === 0 && this.#owed.size === 0) return;
    const stillOwed = [...this.#owed].filter((queue) =>
      this.#refused.has(queue)
    );
    this.#owed = stillOwed.length > 0 ? new Set(stillOwed) : this.#refused;
    this.#refused = new Set();
  }

  endTurn(): void {
    // A window stays open for the jobs, and a spent one for other continuations.
    const hasJob = this.#startJob();
    const isSpent = this.#endsAt !== Infinity && !this.hasTime;
    const hasMore = this.#refused.size > 0 || this.#resumed.count > 0;
    if (hasJob || isSpent || hasMore) this.#requestTurn();
    else this.#endsAt = Infinity;
    this.#turnStartedAt = undefined;
  }

  /** Admits all waiting and future work, because there will be no more turns. */
  close(): void {
    this.#isClosed = true;
    this.#endsAt = Infinity;
    if (this.#cooldownTimer !== undefined) {
      this.#clock.clearTimer(this.#cooldownTimer);
    }
    this.#startJob();
  }

  /** Starts at most one job, which starts the next when its work is done. */
  #startJob(): boolean {
    for (const [queue, [start]] of this.#jobs) {
      if (!this.admit(queue)) continue;
      start?.();
      return true;
    }
    return false;
  }

  /**
   * After an item that was longer than a tick, only Raft runs until heartbeats are
   * out. Turns can precede timers, so the next item might otherwise come first.
   */
  #coolDown(): void {
    this.#cooldownTimer = this.#clock.setTimer(() => {
      if (this.#cooldownTicks > 0) this.#coolDown();
      else this.#cooldownTimer = undefined;
      this.#requestTurn();
    }, COOLDOWN_STEP_MS);
  }
}
