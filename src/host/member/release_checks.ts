/**
 * Decides when a machine checks its release against the stored data.
 *
 * @module
 */
import { classifyRelease } from "../../contracts/envelopes.ts";
import type { LogIndex } from "../../core/types.ts";
import type { MemberContext } from "../context/context.ts";

/** Calls `MachineInternals.checkRelease`. */
export class ReleaseChecks {
  /** True if this turn should call {@linkcode runSlice}. */
  isDue = false;
  readonly #context: MemberContext;
  /** Earlier states are only replayed, and need not suit the release. */
  readonly #startIndex: LogIndex;
  readonly #onChange: () => void;

  constructor(context: MemberContext, onChange: () => void) {
    this.#onChange = onChange;
    this.#context = context;
    this.#startIndex = context.core.commitIndex;
  }

  get isChecking(): boolean {
    return this.#context.runner.versions?.checkedPercent !== undefined;
  }

  /** Such a member needs ticks, because another group may make room for it. */
  get isRefused(): boolean {
    return this.#context.runner.versions?.problem !== undefined;
  }

  /** Unlike {@linkcode isChecking}, includes a scan that only lists problems. */
  get #hasWork(): boolean {
    return this.isChecking ||
      this.#context.runner.internals.isScanning?.() === true;
  }

  /**
   * Grants one slice per turn. The turn's time budget would not end a series of
   * slices on Cloudflare, where the clock stands still while code runs.
   */
  startTurn(): void {
    this.isDue = this.#hasWork && this.#canRun;
  }

  /** Lets the machine repeat work that it has put off, or notice a larger quota. */
  tick(): void {
    const { own = 0, stored = 0 } = this.#context.runner.versions ?? {};
    if (stored > 0 && stored < own || this.isRefused) this.runSlice();
  }

  runSlice(): void {
    this.isDue = false;
    if (!this.#canRun) return;
    const { core, runner, settings } = this.#context;
    const before = classifyRelease(runner.versions);
    runner.checkRelease(settings.core.maxEntryBytes);
    this.#context.quota?.update();
    if (this.#hasWork) this.#context.wake();
    if (classifyRelease(runner.versions) === before) return;
    // The other members learn the result from this member's messages.
    if (core.quiesced) core.wake();
    this.#onChange();
  }

  get #canRun(): boolean {
    const { appliedIndex, pending } = this.#context.runner;
    return pending === undefined && appliedIndex >= this.#startIndex;
  }
}
