/**
 * Distinguishes a hung state machine from a slow one (H20).
 *
 * @module
 */
import type { LogIndex } from "../../core/types.ts";
import type { Applier } from "./applier.ts";
import type { MemberParts } from "./parts.ts";

/**
 * Minimum stall limit of `apply`, in multiples of `stallTicks`. It exceeds the
 * disk's limit, because `apply` runs user code for many commands.
 */
const MIN_STALL_FACTOR = 5;
/** Maximum stall limit, however slow earlier calls were. */
export const MAX_STALL_FACTOR = 60;
/** A call is stalled after this multiple of its expected duration. */
const MARGIN = 3;
/** Decay of the recorded durations, per tick with progress. */
const DECAY = 0.9;
/** `explain()` reports a call that has been running for this many milliseconds. */
const SLOW_CALL_MS = 1_000;

/**
 * Measures the asynchronous calls of `apply` and `restore`. It counts ticks
 * instead of milliseconds, so that a pause of the process does not count.
 */
export class MachineWatch {
  readonly #parts: MemberParts;
  readonly #applier: Applier<unknown>;
  /** The machine's applied index at the last tick. */
  #appliedIndex: LogIndex = -1;
  /** Whole ticks for which the current call has been running. */
  #ticks = 0;
  /** Number of entries in the current call; 0 for a restore. */
  #count = 0;
  /** Duration of the slowest recent `apply`. */
  #callTicks = 0;
  /** Highest recent duration per entry. */
  #entryTicks = 0;

  constructor(parts: MemberParts, applier: Applier<unknown>) {
    this.#parts = parts;
    this.#applier = applier;
  }

  /** True while the watch needs ticks, even if the group is quiesced. */
  get isWatching(): boolean {
    return this.#ticks > 0 || this.#parts.runner.pending !== undefined;
  }

  /**
   * True if `apply` takes far longer than usual. A restore is never stalled: it
   * may take any time, and the member does not campaign meanwhile anyway.
   */
  get isStalled(): boolean {
    const { stallTicks } = this.#parts.settings.core;
    if (stallTicks === 0 || this.#count === 0) return false;
    const usual = Math.max(this.#callTicks, this.#entryTicks * this.#count);
    const limit = Math.max(MIN_STALL_FACTOR * stallTicks, MARGIN * usual);
    return this.#ticks >= Math.min(limit, MAX_STALL_FACTOR * stallTicks);
  }

  tick(): void {
    const { appliedIndex, pending } = this.#parts.runner;
    if (appliedIndex !== this.#appliedIndex) this.#recordDuration(appliedIndex);
    else if (pending !== undefined) {
      this.#ticks++;
      this.#count = this.#applier.runningCount;
    } else this.#ticks = this.#count = 0; // A rebuild ends at the same index.
  }

  /** Describes a slow call. Returns `null` if there is none. */
  describe(): string | null {
    const { id } = this.#parts.settings;
    const ms = this.#ticks * this.#parts.engine.tickMs;
    if (this.#parts.runner.pending === undefined) return null;
    if (ms < SLOW_CALL_MS && !this.isStalled) return null;
    const method = this.#count === 0 ? "restore" : "apply";
    const wait =
      `the state machine of member ${id} has not returned from ${method} for ${
        (ms / 1_000).toFixed(1)
      } s`;
    return this.isStalled
      ? `${wait}: check what it is waiting for, or restart the member`
      : wait;
  }

  /** Remembers how long the finished call took. */
  #recordDuration(appliedIndex: LogIndex): void {
    const count = this.#count;
    this.#callTicks *= DECAY;
    this.#entryTicks *= DECAY;
    if (count > 0) {
      this.#callTicks = Math.max(this.#callTicks, this.#ticks);
      this.#entryTicks = Math.max(this.#entryTicks, this.#ticks / count);
    }
    this.#appliedIndex = appliedIndex;
    this.#ticks = 0;
    this.#count = 0;
  }
}
