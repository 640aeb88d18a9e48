/**
 * Manages the fork on which a leader executes requests, if the machine
 * has `EffectHooks`.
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
 * Requests run within the turn's budget, so the leader keeps sending heartbeats.
 * Otherwise, many slow requests would cost it the leadership before their
 * effects commit, and the same would happen to every later leader.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { EntryChunk, Speculation } from "../../rsm/speculation.ts";
import { incompatibleError } from "../../rsm/versions.ts";
import type { WorkQueue } from "../limits/turn_budget.ts";
import type { MemberParts } from "./parts.ts";
import type { Upgrades } from "./upgrades.ts";

/** Turns the requests that reach a leader into the entries that it appends. */
export class Executor {
  readonly #parts: MemberParts;
  readonly #upgrades: Upgrades;
  #speculation: Speculation<unknown> | undefined;
  /** The chunk that {@linkcode submitAll} resumes in the next turn. */
  #paused: EntryChunk | undefined;

  constructor(parts: MemberParts, upgrades: Upgrades) {
    this.#parts = parts;
    this.#upgrades = upgrades;
  }

  /** True if requests must be executed before the core gets them. */
  get isActive(): boolean {
    return this.#parts.runner.canFork && this.#parts.core.role === "leader";
  }

  /**
   * True if requests must wait for the machine to catch up, or for an upgrade's
   * handover.
   */
  get isWaiting(): boolean {
    if (!this.isActive) return false;
    const { appliedIndex, pending } = this.#parts.runner;
    if (pending !== undefined || this.#upgrades.isHolding) return true;
    return !this.#hasFork && appliedIndex < this.#parts.core.lastIndex;
  }

  /** True while a chunk is partly executed. No other chunk may begin then. */
  get isPaused(): boolean {
    return this.#paused !== undefined && this.#hasFork;
  }

  /** The session table at the end of the log, if this member has executed that. */
  get sessions(): Speculation<unknown>["sessions"] | undefined {
    return this.#hasFork ? this.#speculation?.sessions : undefined;
  }

  /** Must precede each submission. False if it has to wait for another turn. */
  admit(queue: WorkQueue): boolean {
    return !this.isActive || this.#parts.engine.budget.admit(queue);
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
   * Calls `append` with the entries for all `requests`. If the budget ends first,
   * returns false, and the next call must pass the same requests. Requires
   * {@linkcode isActive} to be true, and {@linkcode isWaiting} to be false.
   */
  submitAll(
    requests: readonly Uint8Array[],
    append: (entries: readonly Uint8Array[]) => void,
  ): boolean {
    const chunk = this.#execute(requests);
    const isComplete = chunk.entries.length === requests.length;
    this.#paused = isComplete ? undefined : chunk;
    if (isComplete) this.#append(chunk, append);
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

  /** Executes requests until the turn's budget is spent. */
  #execute(requests: readonly Uint8Array[]): EntryChunk {
    const { core: { lastIndex, term }, engine, runner, settings } = this.#parts;
    this.dropOutdated();
    const speculation = this.#speculation ??= runner.fork(term);
    const chunk = this.#paused ?? {
      first: { index: lastIndex + 1, term },
      maxEntryBytes: settings.core.maxEntryBytes,
      entries: [],
      bytes: 0,
    };
    const refusal = runner.checks?.isSuspect
      ? suspectLeader()
      : incompatibleError("execute the command on the leader", runner.versions);
    for (const request of requests.slice(chunk.entries.length)) {
      speculation.execute(request, chunk, refusal);
      if (!engine.budget.hasTime) break;
    }
    return chunk;
  }

  #append<T>(
    { entries, first }: EntryChunk,
    append: (entries: readonly Uint8Array[]) => T,
  ): T {
    const result = append(entries);
    const isRefused = this.#parts.core.lastIndex < first.index;
    if (isRefused || !this.#speculation?.isInSync) this.drop();
    return result;
  }

  get #hasFork(): boolean {
    const { lastIndex, role, term } = this.#parts.core;
    if (this.#paused !== undefined) {
      const isDisplaced = this.#paused.first.index <= lastIndex;
      if (isDisplaced || this.#parts.runner.checks?.isSuspect) return false;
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
