/**
 * Admission control for creations and deletions. Requesting a change is much
 * cheaper than carrying it out, so under overload, changes would pile up in the
 * background until no call finishes in time.
 *
 * Concurrent changes slow each other down, by an amount that depends on the
 * servers and their load. So a burst begins with a few changes, and their
 * duration decides how many may follow, as in TCP's slow start.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";

/** Maximum number of changes that one host runs at a time. */
export const MAX_CHANGES = 32;
/**
 * Maximum number of changes that all hosts together run at a time. Every host
 * has to carry out every change.
 */
const MAX_CLUSTER_CHANGES = 3 * MAX_CHANGES;
/**
 * Assumed time to finish one full batch of changes. A call is refused at once if
 * the batches ahead of it would exceed its timeout.
 */
const ROUND_MS = 4_000;
/** Pessimistic time per concurrent change, until one has been measured. */
const INITIAL_CHANGE_MS = 400;
/** Multiplies a change's expected duration before it is compared with its deadline. */
const SAFETY_FACTOR = 2;
/** This many changes may always run concurrently, regardless of the estimate. */
const FEW_CHANGES = 4;
/** The fraction of its timeout that a call may spend in the queue. */
const MAX_WAIT_RATIO = 0.9;
/** A change that takes longer gives up its slot, so that it cannot block others. */
const STUCK_MS = 10_000;

/** The part of a call that decides whether it may wait. */
export interface QueuedCall {
  /** Prefix of the call's error messages. */
  readonly action: string;
  readonly deadline: number;
  readonly signal: AbortSignal | undefined;
}

interface QueuedChange {
  readonly name: string;
  readonly deadline: number;
  readonly isRestore: boolean;
  readonly begin: () => void;
  readonly refuse: () => void;
}

/** Runs a few changes at a time, and queues only those that can finish in time. */
export class ChangeQueue {
  readonly #clock: Clock;
  readonly #countHosts: () => number;
  readonly #running = new Set<QueuedChange>();
  /** The changes that wait for a slot, oldest first. */
  readonly #waiting = new Set<QueuedChange>();
  /** How long the latest change took, and how many ran when it began. */
  #latest: { readonly ms: number; readonly count: number } | undefined;

  constructor(clock: Clock, countHosts: () => number) {
    this.#clock = clock;
    this.#countHosts = countHosts;
  }

  /**
   * @throws {RaftError} `overloaded`, without calling `change`: at once if the
   * queue is too long for the deadline, or later if too little time is left.
   */
  async run<T>(
    name: string,
    { action, deadline, signal }: QueuedCall,
    change: () => Promise<T>,
    { isRestore = false } = {},
  ): Promise<T> {
    // A call for a name that is already being changed adds no work, so it needs
    // no slot.
    if ([...this.#running].some((one) => one.name === name)) {
      return await change();
    }
    const clock = this.#clock;
    const overloaded = () =>
      new RaftError(
        "overloaded",
        `${action}: too many other groups are being created or deleted. Retry later, or allow a longer timeout`,
        { outcome: "notAppended" },
      );
    const ahead = this.#running.size + this.#waiting.size;
    const leftMs = Math.max(0, deadline - clock.now());
    const rounds = Math.max(1, Math.floor(leftMs / ROUND_MS));
    if (ahead >= rounds * this.#slots) throw overloaded();
    if (this.#busyCount + this.#waiting.size <= FEW_CHANGES) {
      this.#latest = undefined;
    }
    const { promise: begun, reject, resolve: begin } = Promise.withResolvers<
      void
    >();
    const refuse = () => reject(overloaded());
    const queued = { name, deadline, isRestore, begin, refuse };
    const leave = () => {
      this.#waiting.delete(queued);
      this.#running.delete(queued);
      this.#advance();
    };
    this.#waiting.add(queued);
    this.#advance();
    try {
      // If a slot is free, begin without an `await`. Otherwise, a later call
      // for the same name would overtake this call.
      if (!this.#running.has(queued)) {
        const waitMs = leftMs * MAX_WAIT_RATIO;
        await within(begun, waitMs, { clock, signal }, overloaded);
      }
      const begunAt = clock.now();
      const count = this.#busyCount;
      const done = change();
      within(done.catch(noop), STUCK_MS, { clock }).catch(leave);
      return await done.finally(() => {
        if (isRestore || !this.#running.has(queued)) return;
        this.#latest = { ms: clock.now() - begunAt, count };
      });
    } finally {
      leave();
    }
  }

  get #slots(): number {
    const share = Math.ceil(MAX_CLUSTER_CHANGES / this.#countHosts());
    return Math.min(MAX_CHANGES, share);
  }

  /** A restore mostly waits for its backup, so it says nothing about the load. */
  get #busyCount(): number {
    return [...this.#running].filter(({ isRestore }) => !isRestore).length;
  }

  #advance(): void {
    for (const queued of this.#waiting) {
      const leftMs = queued.deadline - this.#clock.now();
      const isTooLate = leftMs < (this.#latest?.ms ?? -Infinity);
      if (!isTooLate && !this.#hasRoom(leftMs)) return;
      this.#waiting.delete(queued);
      if (isTooLate) queued.refuse();
      else {
        this.#running.add(queued);
        queued.begin();
      }
    }
  }

  /** Returns true if one more change is expected to finish within `leftMs`. */
  #hasRoom(leftMs: number): boolean {
    if (this.#running.size >= this.#slots) return false;
    const busy = this.#busyCount;
    const { ms, count } = this.#latest ?? { ms: INITIAL_CHANGE_MS, count: 1 };
    // Raising the measured concurrency by one is low risk, so it needs no margin.
    const margin = this.#latest && busy <= count ? 1 : SAFETY_FACTOR;
    return busy < FEW_CHANGES || margin * (busy + 1) * ms / count <= leftMs;
  }
}
