/**
 * Manages the fork on which a leader executes requests, if the machine
 * has `MachineInternals.fork`.
 *
 * An effect is correct only after exactly the entries that its fork has seen. By
 * Log Matching, every log that contains the effect also contains the leader's
 * entries before it. So it is enough that the fork mirrors the leader's log:
 *
 * 1. The leader forks only when it has applied its whole log.
 * 2. A fork is used in one term only.
 * 3. If the core refuses executed requests, the fork is dropped.
 * 4. If the log grows while a chunk is partly executed, the fork is dropped.
 *
 * Requests run in slices of time, between which the leader sends its heartbeats.
 * Otherwise, many slow requests would cost it the leadership before their effects
 * commit, and then every later leader too.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { RawNode } from "../../core/raw_node.ts";
import type { MachineRunner } from "../../rsm/machine_runner.ts";
import type { Chunk, Speculation } from "../../rsm/speculation.ts";
import { unfitError } from "../../rsm/versions.ts";
import type { Clock } from "../../util/clock.ts";
import type { Upgrades } from "./upgrades.ts";

/** Time budget of a slice. A running request is never interrupted. */
export const SLICE_MS = 10;

type Runner = Pick<
  MachineRunner<unknown, unknown, unknown, unknown>,
  "appliedIndex" | "canFork" | "checks" | "fork" | "pending" | "versions"
>;

/** Turns the requests that reach a leader into the entries that it appends. */
export class Executor {
  readonly #core: RawNode;
  readonly #runner: Runner;
  readonly #upgrades: Pick<Upgrades, "isHolding">;
  readonly #maxEntryBytes: number;
  readonly #clock: Pick<Clock, "now">;
  #speculation: Speculation<unknown> | undefined;
  /** The chunk of {@linkcode submitAll} that the next slice continues. */
  #paused: Chunk | undefined;
  /** `undefined` until the first request of the slice. */
  #sliceEndsAt: number | undefined;
  #isSliceOver = false;

  constructor(
    core: RawNode,
    runner: Runner,
    upgrades: Pick<Upgrades, "isHolding">,
    maxEntryBytes: number,
    clock: Pick<Clock, "now">,
  ) {
    this.#clock = clock;
    this.#upgrades = upgrades;
    this.#core = core;
    this.#runner = runner;
    this.#maxEntryBytes = maxEntryBytes;
  }

  /** True if requests must be executed before the core gets them. */
  get isActive(): boolean {
    return this.#runner.canFork && this.#core.role === "leader";
  }

  /**
   * True if requests must wait for the machine to catch up, for an upgrade's
   * handover, or for the next slice.
   */
  get isWaiting(): boolean {
    if (!this.isActive) return false;
    if (this.#isSliceOver) return true;
    const { appliedIndex, pending } = this.#runner;
    if (pending !== undefined || this.#upgrades.isHolding) return true;
    return !this.#hasFork && appliedIndex < this.#core.lastIndex;
  }

  /** True while a chunk is partly executed. No other chunk may begin then. */
  get isPaused(): boolean {
    return this.#paused !== undefined && this.#hasFork;
  }

  startSlice(): void {
    this.#sliceEndsAt = undefined;
    this.#isSliceOver = false;
  }

  /**
   * Executes a non-empty prefix of `requests`, and passes its entries to
   * `append`. Requires {@linkcode isWaiting} and {@linkcode isPaused} to be
   * false.
   *
   * @param append Passes the entries to the core, which may refuse them.
   */
  submitSome<T>(
    requests: readonly Uint8Array[],
    append: (entries: readonly Uint8Array[]) => T,
  ): T {
    if (!this.isActive) return append(requests);
    return this.#append(this.#execute(requests), append);
  }

  /**
   * Calls `append` with the entries for all `requests`. If the slice ends first,
   * returns false, and the next call must pass the same requests. Only allowed
   * while {@linkcode isWaiting} is false.
   */
  submitAll(
    requests: readonly Uint8Array[],
    append: (entries: readonly Uint8Array[]) => void,
  ): boolean {
    if (!this.isActive) {
      append(requests);
      return true;
    }
    const wasPaused = this.isPaused;
    const chunk = this.#execute(requests);
    const isComplete = chunk.entries.length === requests.length;
    this.#paused = isComplete ? undefined : chunk;
    if (isComplete) this.#append(chunk, append);
    // Let the leader's own waiting requests run before the next chunk.
    if (wasPaused) this.#isSliceOver = true;
    return isComplete;
  }

  /** Drops the fork of an earlier leadership. */
  dropOutdated(): void {
    if (!this.#hasFork) this.drop();
  }

  drop(): void {
    this.#speculation = undefined;
    this.#paused = undefined;
  }

  /** Executes requests until the slice is over. */
  #execute(requests: readonly Uint8Array[]): Chunk {
    const { lastIndex, term } = this.#core;
    this.dropOutdated();
    const speculation = this.#speculation ??= this.#runner.fork(term);
    const chunk = this.#paused ?? {
      first: { index: lastIndex + 1, term },
      maxEntryBytes: this.#maxEntryBytes,
      entries: [],
      bytes: 0,
    };
    const refusal = this.#runner.checks?.isSuspect
      ? suspectLeader()
      : unfitError(
        "execute the command on the leader",
        this.#runner.versions,
      );
    const endsAt = this.#sliceEndsAt ??= this.#clock.now() + SLICE_MS;
    for (const request of requests.slice(chunk.entries.length)) {
      speculation.execute(request, chunk, refusal);
      if (this.#clock.now() >= endsAt) this.#isSliceOver = true;
      if (this.#isSliceOver) break;
    }
    return chunk;
  }

  #append<T>(
    { entries, first }: Chunk,
    append: (entries: readonly Uint8Array[]) => T,
  ): T {
    const result = append(entries);
    const isRefused = this.#core.lastIndex < first.index;
    if (isRefused || !this.#speculation?.isInSync) this.drop();
    return result;
  }

  get #hasFork(): boolean {
    const { lastIndex, role, term } = this.#core;
    if (this.#paused !== undefined) {
      const isDisplaced = this.#paused.first.index <= lastIndex;
      if (isDisplaced || this.#runner.checks?.isSuspect) return false;
    }
    return role === "leader" && this.#speculation?.term === term;
  }
}

/** Effects computed from a diverged state would corrupt the healthy members. */
function suspectLeader(): RaftError {
  return new RaftError(
    "rechecking",
    "Cannot execute the command: the leader's state is not confirmed",
  );
}
