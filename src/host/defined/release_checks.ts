/**
 * Decides when a machine checks its release against the stored data.
 *
 * @module
 */
import { classifyRelease } from "../../contracts/envelopes.ts";
import type { LogIndex } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

/** Calls `DefinedHooks.checkRelease`. */
export class ReleaseChecks {
  /** True if this turn should call {@linkcode runSlice}. */
  isDue = false;
  readonly #context: MemberContext;
  /** The end of the replay of the member's own log. */
  readonly #startIndex: LogIndex;
  readonly #onChange: () => void;
  readonly #isCaughtUp: () => boolean;
  #hasBegun = false;
  /** False once a turn has found no work, until the machine runs again. */
  #mayHaveWork = true;

  constructor(
    context: MemberContext,
    isCaughtUp: () => boolean,
    onChange: () => void,
  ) {
    this.#isCaughtUp = isCaughtUp;
    this.#onChange = onChange;
    this.#context = context;
    this.#startIndex = context.core.commitIndex;
  }

  get isChecking(): boolean {
    return this.#context.runner.versions?.checkedPercent !== undefined;
  }

  /** Nothing wakes a member when another group has loaded or has made room. */
  get needsTicks(): boolean {
    return !this.#hasBegun && this.#hasWork ||
      this.#context.runner.versions?.problem !== undefined;
  }

  /** False if {@linkcode startTurn} may have something to do. */
  get isIdle(): boolean {
    return !this.#mayHaveWork;
  }

  /** For the simulator. */
  get hasUnmarkedWork(): boolean {
    return !this.#mayHaveWork && this.#hasWork && this.#mayRun();
  }

  /** Unlike {@linkcode isChecking}, includes a scan that only lists problems. */
  get #hasWork(): boolean {
    return this.isChecking ||
      this.#context.runner.internals.defined?.isScanning() === true;
  }

  /**
   * Grants one slice per turn. The turn's time budget would not end a series of
   * slices on Cloudflare, where the clock stands still while code runs.
   */
  startTurn(): void {
    if (!this.#mayHaveWork) return;
    this.#reportLoaded();
    this.#mayHaveWork = this.#hasWork;
    this.isDue = this.#mayHaveWork && this.#mayRun();
  }

  /**
   * Lets the machine repeat work that it has deferred, or notice a larger
   * quota.
   */
  tick(): void {
    this.#mayHaveWork ||= this.#hasWork;
    if (this.#context.runner.pending !== undefined) return;
    // A running check gets its slices from the turn's budget. Here, one slice for
    // each of 300 groups would block the thread for a second (H110).
    if (this.#hasWork && this.#mayRun()) return;
    const { own = 0, stored = 0 } = this.#context.runner.versions ?? {};
    if (stored > 0 && stored < own || this.needsTicks) this.runSlice();
  }

  /**
   * Also called after each apply. Reports the size of the state to the host, with
   * the room that the check has reserved.
   */
  runSlice(): void {
    this.isDue = false;
    this.#reportLoaded();
    const { core, quota, runner, settings } = this.#context;
    this.#mayHaveWork = true;
    if (!this.#mayRun()) return quota?.update();
    const before = classifyRelease(runner.versions);
    runner.checkRelease(settings.core.maxEntryBytes);
    quota?.update();
    this.#mayHaveWork = this.#hasWork;
    if (this.#mayHaveWork) this.#context.wake();
    if (classifyRelease(runner.versions) === before) return;
    // The other members learn the result from this member's messages.
    if (core.quiesced) core.wake();
    this.#onChange();
  }

  /** A snapshot restarts the check, and may be far behind the leader's log. */
  restored(): void {
    this.#hasBegun = false;
    this.#mayHaveWork = true;
  }

  #reportLoaded(): void {
    const { engine, quota, runner } = this.#context;
    if (runner.appliedIndex < this.#startIndex) return;
    if (engine.limits.memory.endLoading(runner)) quota?.update();
  }

  /**
   * A passed check is not repeated, so it waits for the current state and quota.
   * That cannot deadlock, because elections, replication and loading never wait
   * for a check.
   */
  #mayRun(): boolean {
    const { quota, runner } = this.#context;
    if (runner.pending !== undefined) return false;
    return this.#hasBegun ||= runner.appliedIndex >= this.#startIndex &&
      !quota?.isProvisional && this.#isCaughtUp();
  }
}
