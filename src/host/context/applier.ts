/**
 * Passes the committed entries of one member to its state machine.
 *
 * @module
 */
import type { Entry } from "../../core/types.ts";
import type { ApplyOutcome, MachineRunner } from "../../rsm/machine_runner.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";
import { isInstance } from "../../util/realm.ts";
import { TURN_MS } from "../limits/turn_budget.ts";
import { MAX_SETTLED_PER_TURN } from "../engine/turn_loop.ts";

/**
 * Target duration of a slice. The slice size at least halves after a slower slice,
 * and doubles after a much faster one.
 */
const SLICE_BUDGET_MS = 2;
/**
 * Bounds memory: a slice's results, each possibly megabytes, are held at once.
 */
const MAX_SLICE_COUNT = 256;
/** Slice size after an idle period, when earlier timings are unreliable. */
const FIRST_SLICE_COUNT = 64;
/**
 * Slices are also limited by size, because one entry can hold thousands of
 * values or writes.
 */
const MAX_SLICE_BYTES = 128 << 10;

type Runner<R> = Pick<MachineRunner<unknown, R, unknown, unknown>, "apply">;

/**
 * Queues committed entries and applies them in small slices, so that one group
 * cannot starve the others (H110).
 */
export class Applier<R> {
  readonly #runner: Runner<R>;
  readonly #clock: Clock;
  /** Non-empty batches in the order in which the core returned them. */
  #batches: (readonly Entry[])[] = [];
  /** How many entries of the first batch the machine has already received. */
  #taken = 0;
  /** The running asynchronous apply. No other apply starts before it ends. */
  #running: Promise<void> | null = null;
  #runningCount = 0;
  /** True while a snapshot is replacing the machine's state. */
  #isHeld = false;
  #sliceCount = FIRST_SLICE_COUNT;

  constructor(runner: Runner<R>, clock: Clock) {
    this.#runner = runner;
    this.#clock = clock;
  }

  /** True if {@linkcode nextSlice} has entries to return. */
  get hasWork(): boolean {
    return this.isFree && this.#batches.length > 0;
  }

  /** True if neither an apply nor a snapshot is using the machine. */
  get isFree(): boolean {
    return this.#running === null && !this.#isHeld;
  }

  get isBusy(): boolean {
    return this.#running !== null;
  }

  /** Number of entries in the running asynchronous apply; 0 if none runs. */
  get runningCount(): number {
    return this.isBusy ? this.#runningCount : 0;
  }

  /**
   * Drops all queued entries, because a snapshot replaces them, and pauses
   * until {@linkcode release}. Resolves when no apply is running.
   */
  hold(): Promise<void> {
    this.#isHeld = true;
    this.#batches = [];
    this.#taken = 0;
    return this.#running ?? Promise.resolve();
  }

  /**
   * Resumes after the state was replaced. Entries queued since {@linkcode hold}
   * are applied to the new state.
   */
  release(): void {
    this.#isHeld = false;
  }

  /** Queues committed entries. They must directly follow the previous ones. */
  push(entries: readonly Entry[]): void {
    if (entries.length === 0) return;
    if (this.#batches.length === 0) {
      this.#sliceCount = Math.min(this.#sliceCount, FIRST_SLICE_COUNT);
    }
    this.#batches.push(entries);
  }

  /**
   * If this returns a promise, the applier pauses until {@linkcode finished} is
   * called.
   */
  apply(
    entries: readonly Entry[],
  ): readonly ApplyOutcome<R>[] | Promise<readonly ApplyOutcome<R>[]> {
    const startedAt = this.#clock.now();
    const outcomes = this.#runner.apply(entries);
    if (isInstance(outcomes, Promise)) this.pauseFor(outcomes, entries.length);
    else this.#adapt(entries.length, this.#clock.now() - startedAt);
    return outcomes;
  }

  /** Treats `work` as an asynchronous apply of `count` entries. */
  pauseFor(work: Promise<unknown>, count: number): void {
    this.#runningCount = count;
    this.#running = work.then(noop, noop);
  }

  /** Called in the turn that handles the outcomes of an asynchronous apply. */
  finished(): void {
    this.#running = null;
  }

  /** Dequeues the next slice, a smaller one if callers await the results. */
  nextSlice(hasCallers: boolean): readonly Entry[] {
    const maxCount = Math.min(
      this.#sliceCount,
      hasCallers ? MAX_SETTLED_PER_TURN : Infinity,
    );
    const first = this.#batches[0] ?? [];
    const from = this.#taken;
    const end = Math.min(first.length, from + maxCount);
    const through = endOfSlice(first, from, end);
    if (through === first.length) {
      this.#batches.shift();
      this.#taken = 0;
    } else {
      this.#taken = through;
    }
    const whole = from === 0 && through === first.length;
    return whole ? first : first.slice(from, through);
  }

  #adapt(count: number, elapsedMs: number): void {
    // Timing only a few entries is unreliable, unless they overran a whole
    // turn.
    const isSmall = count < Math.min(this.#sliceCount, 16);
    if (isSmall && elapsedMs <= TURN_MS) return;
    if (elapsedMs > SLICE_BUDGET_MS) {
      const perTurn = Math.floor(count * TURN_MS / elapsedMs);
      this.#sliceCount = Math.max(1, Math.min(this.#sliceCount >> 1, perTurn));
    } else if (elapsedMs < SLICE_BUDGET_MS / 4) {
      this.#sliceCount = Math.min(MAX_SLICE_COUNT, this.#sliceCount * 2);
    }
  }
}

/** Returns the end of a slice, in the range (`from`, `end`]. */
function endOfSlice(
  entries: readonly Entry[],
  from: number,
  end: number,
): number {
  let at = from;
  for (let bytes = 0; at < end && bytes < MAX_SLICE_BYTES; at++) {
    const entry = entries[at];
    if (entry?.type === "command") bytes += entry.data.length;
  }
  return at;
}
