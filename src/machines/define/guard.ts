/**
 * Stops user code that never returns. This is the last resort behind
 * `TimeBudget`, which ends a call at a safe point: a stop can hit any line, and
 * so can damage the application's objects and libraries.
 *
 * The watchdog measures wall time, but a call fails only for its CPU time. One that
 * a paused or starved process could not finish runs again, with twice the time.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import type { Problem } from "../../contracts/problems.ts";
import { EXPECTS_WATCHDOG, getWatchdog, type Watchdog } from "./watchdog.ts";

/** A short election timeout must not make stops common. */
const MIN_BUDGET_MS = 250;
/** The limit, as a multiple of the time budget. It is long enough for an election. */
const FULL_LIMIT = 4;
/**
 * The limit once a member, or possibly its predecessor, has been frozen. It is
 * below the election timeout, so that a call cannot depose leader after leader.
 */
const REDUCED_LIMIT = 1.5;
/**
 * For this long after a stop, calls with the same name get only a moment.
 * Otherwise, a burst of them would hold up all other calls for minutes.
 */
const PROBATION_MS = 10_000;
const PROBATION_LIMIT_MS = 20;
/**
 * A call that gets less than this share of a CPU in its fourth attempt or later
 * is not starved, but waits for something, as in `Atomics.wait`.
 */
const BLOCKED_SHARE = 0.005;
const MIN_BLOCKED_ATTEMPTS = 4;

/** The guard of one machine. */
export class Guard {
  /** See `MachineInternals.limitCallTime`. `Infinity` turns the guard off. */
  budgetMs = Infinity;
  /** True while the leader executes a request that its predecessor may have had. */
  isInherited = false;
  /** The simulator replaces it. */
  watchdog: Watchdog | null = getWatchdog();
  /** The name of the running call. */
  running: string | undefined;
  /** Called after each stop. */
  onStop: (() => void) | undefined;
  readonly #onInterrupted: () => void;
  /** By name: the number of stops, and the end of the probation. */
  readonly #stopped = new Map<string, { count: number; until: number }>();
  #lastProbationEndsAt = -Infinity;
  #isActive = false;

  /** @param onInterrupted Does the work of the `finally` blocks that were skipped. */
  constructor(onInterrupted: () => void) {
    this.#onInterrupted = onInterrupted;
  }

  /**
   * Runs one call. `work` may be interrupted at any point, and then run again.
   *
   * @param undo Discards what interrupted work has changed. Inside other guarded
   * work, only the outermost `undo` is called.
   * @throws {RaftError} `tooSlow` if the call was stopped.
   */
  run<T>(name: string, work: () => T, undo?: () => void): T {
    if (this.#isActive) return this.#runAs(name, work);
    const until = this.#stopped.get(name)?.until;
    const isOnProbation = until !== undefined && performance.now() < until;
    let result: T | undefined;
    const call = () => void (result = this.#runAs(name, work));
    const error = this.#watch(call, undo, isOnProbation);
    if (error !== undefined) throw error;
    return result as T;
  }

  /**
   * Lets all calls of {@linkcode run} in `work` share one watchdog, which costs
   * more than a small call. They must begin within a few milliseconds. After an
   * interruption, `work` may be called again, and must resume with the same call.
   *
   * @returns The error for the running call, if that was stopped.
   */
  share(work: () => void, undo?: () => void): RaftError | undefined {
    // During a probation, the limit depends on the call.
    const isShared = !this.#isActive && (this.#stopped.size === 0 ||
      performance.now() >= this.#lastProbationEndsAt);
    return isShared ? this.#watch(work, undo) : void work();
  }

  /** A stop stays listed until the restart, since nothing else repairs its damage. */
  *problems(): Generator<Problem, void> {
    if (this.watchdog === null && EXPECTS_WATCHDOG) {
      yield {
        code: "handlersUnguarded",
        message:
          "this runtime cannot stop a handler that never returns, because it lacks process.getBuiltinModule. Upgrade it, for example to Node 20.16",
      };
    }
    for (const [subject, { count }] of this.#stopped) {
      yield {
        code: "handlerStopped",
        subject,
        message:
          `${subject} did not return and was stopped (${count} in all). The state is intact, but a stop can damage other objects of the process. Fix the code, and restart this member`,
      };
    }
  }

  #runAs<T>(name: string, work: () => T): T {
    const outer = this.running;
    this.running = outer ?? name;
    try {
      return work();
    } finally {
      this.running = outer;
    }
  }

  #watch(
    work: () => void,
    undo: (() => void) | undefined,
    isOnProbation = false,
  ): RaftError | undefined {
    const { watchdog } = this;
    if (watchdog === null || this.budgetMs === Infinity) return void work();
    const budgetMs = Math.max(MIN_BUDGET_MS, this.budgetMs);
    const isReduced = this.isInherited || this.#stopped.size > 0;
    const allowedCpuMs = isOnProbation ? PROBATION_LIMIT_MS / 2 : budgetMs;
    let limitMs = isOnProbation
      ? PROBATION_LIMIT_MS
      : budgetMs * (isReduced ? REDUCED_LIMIT : FULL_LIMIT);
    for (let attempt = 1;; attempt++, limitMs *= 2) {
      let cpuMs: number | void;
      this.#isActive = true;
      try {
        cpuMs = watchdog(work, limitMs);
      } finally {
        this.#isActive = false;
      }
      if (cpuMs === undefined) return undefined;
      const name = this.running;
      this.running = undefined;
      this.#onInterrupted();
      undo?.();
      const isBlocked = attempt >= MIN_BLOCKED_ATTEMPTS &&
        cpuMs < limitMs * BLOCKED_SHARE;
      if (name !== undefined && (cpuMs >= allowedCpuMs || isBlocked)) {
        return this.#recordStop(name, limitMs, isOnProbation);
      }
    }
  }

  #recordStop(name: string, ms: number, isOnProbation: boolean): RaftError {
    const record = this.#stopped.get(name) ?? { count: 0, until: 0 };
    record.count++;
    // If a probation renewed itself, ordinary slow calls would keep it up forever.
    if (!isOnProbation) {
      record.until = performance.now() + PROBATION_MS;
      this.#lastProbationEndsAt = record.until;
    }
    this.#stopped.set(name, record);
    this.onStop?.();
    return new RaftError(
      "tooSlow",
      `Cannot finish ${name}: it was stopped after ${ms} ms${
        isOnProbation ? ", because an earlier call did not return" : ""
      }. Look for an endless loop or a slow regular expression`,
    );
  }
}
