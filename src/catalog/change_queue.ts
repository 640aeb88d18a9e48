/**
 * Admission control for creations and deletions. Requesting a change is much
 * cheaper than carrying it out, so under overload, changes would pile up in the
 * background until no call finishes in time.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";
import type { Clock } from "../util/clock.ts";
import { noop, withResolvers } from "../util/tasks.ts";
import { within } from "../util/timers.ts";

/** Maximum number of changes that one host runs at a time. */
export const MAX_CHANGES = 32;
/**
 * Maximum number of changes that all hosts together run at a time. Every host
 * has to carry out every change.
 */
const MAX_CLUSTER_CHANGES = 3 * MAX_CHANGES;
/**
 * Estimated time in which a busy cluster finishes `MAX_CLUSTER_CHANGES`
 * changes.
 */
const ROUND_MS = 4_000;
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
  readonly begin: () => void;
}

/** Runs a few changes at a time, and queues only those that can finish in time. */
export class ChangeQueue {
  readonly #clock: Clock;
  readonly #countHosts: () => number;
  readonly #running = new Set<QueuedChange>();
  /** The changes that wait for a slot, oldest first. */
  readonly #waiting = new Set<QueuedChange>();

  constructor(clock: Clock, countHosts: () => number) {
    this.#clock = clock;
    this.#countHosts = countHosts;
  }

  /**
   * @throws {RaftError} `overloaded`, without calling `change`: at once if the
   * queue is too long for the deadline, or later if the queue stalls.
   */
  async run<T>(
    name: string,
    { action, deadline, signal }: QueuedCall,
    change: () => Promise<T>,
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
    const waitMs = Math.floor(ahead / this.#slots) * ROUND_MS;
    const spareMs = Math.max(0, deadline - clock.now() - ROUND_MS);
    if (waitMs > spareMs) throw overloaded();
    const { promise: begun, resolve: begin } = withResolvers();
    const queued = { name, begin };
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
      if (this.#waiting.has(queued)) {
        await within(begun, spareMs, { clock, signal }, overloaded);
      }
      const done = change();
      within(done.catch(noop), STUCK_MS, { clock }).catch(leave);
      return await done;
    } finally {
      leave();
    }
  }

  get #slots(): number {
    const share = Math.ceil(MAX_CLUSTER_CHANGES / this.#countHosts());
    return Math.min(MAX_CHANGES, share);
  }

  #advance(): void {
    for (const queued of this.#waiting) {
      if (this.#running.size >= this.#slots) return;
      this.#waiting.delete(queued);
      this.#running.add(queued);
      queued.begin();
    }
  }
}
