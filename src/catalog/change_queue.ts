/**
 * Admission control for creations and deletions. Requesting one is cheap, so an
 * overload would otherwise pile up in the background until no call finishes in
 * time.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";
import type { Clock } from "../util/clock.ts";
import { noop, withResolvers } from "../util/tasks.ts";
import { within } from "../util/timers.ts";

/** Changes that one host runs at a time. */
export const MAX_CHANGES = 32;
/** Changes that all hosts together run at a time. Each is work for every host. */
const MAX_CLUSTER_CHANGES = 3 * MAX_CHANGES;
/** The time that a busy cluster is allowed for `MAX_CLUSTER_CHANGES`. */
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

interface Turn {
  readonly name: string;
  readonly begin: () => void;
}

/** Runs a few changes at a time, and queues only those that can finish in time. */
export class ChangeQueue {
  readonly #clock: Clock;
  readonly #countHosts: () => number;
  readonly #running = new Set<Turn>();
  /** The changes that wait for a slot, oldest first. */
  readonly #waiting = new Set<Turn>();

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
    // Concurrent calls for one name cause the work only once.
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
    const turn = { name, begin };
    const leave = () => {
      this.#waiting.delete(turn);
      this.#running.delete(turn);
      this.#advance();
    };
    this.#waiting.add(turn);
    this.#advance();
    try {
      // Without a wait, begin at once, or a later call for the name would overtake.
      if (this.#waiting.has(turn)) {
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
    for (const turn of this.#waiting) {
      if (this.#running.size >= this.#slots) return;
      this.#waiting.delete(turn);
      this.#running.add(turn);
      turn.begin();
    }
  }
}
