/**
 * Stops user code that never returns. This is the last resort behind
 * `WorkBudget`, which ends a call at a safe point: an interruption can hit any line,
 * and so can damage the application's objects and libraries.
 *
 * A complete group can afford one frozen member, so most calls run unguarded. The
 * guard is on where a call may already have frozen a member.
 *
 * The watchdog measures wall time, but a call fails only for its CPU time. One that
 * a paused or starved process could not finish runs again, with twice the time.
 *
 * @module
 */
import { RaftError } from "../../../contracts/errors.ts";
import type { CallLimits } from "../../../contracts/machine_internals.ts";
import type { Problem } from "../../../contracts/problems.ts";
import { isInspectorOpen } from "./inspector.ts";
import { EXPECTS_WATCHDOG, getWatchdog, type Watchdog } from "./watchdog.ts";

/** The limits are multiples of the election timeout, or of this if it is longer. */
export const MIN_ELECTION_MS = 1_000;
/** The limit of `WorkBudget`, which gets its chance before an interruption. */
export const BACKSTOP = 0.7;
/** An interrupted call that has used less CPU time was only starved. */
const ALLOWED_CPU = 0.5;
/** The limit while the group can afford an election. */
const FULL_LIMIT = 2;
/**
 * The limit once a call may have frozen this member or another one. It is
 * below the election timeout, so that a call cannot depose leader after leader.
 */
const REDUCED_LIMIT = 0.75;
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

export interface GuardOptions {
  /**
   * Discards what interrupted work has changed. Inside other guarded work, only
   * the outermost `undo` is called.
   */
  readonly undo?: () => void;
  /** True for code that several members run, and that could freeze them all. */
  readonly isRequired?: boolean;
}

export const REQUIRED: GuardOptions = { isRequired: true };

/** The guard of one machine. */
export class Guard {
  /** Without limits, the guard is off. */
  limits: CallLimits | undefined;
  /** True while the leader executes a request that its predecessor may have had. */
  isInherited = false;
  /** The simulator replaces it. */
  watchdog: Watchdog | null = getWatchdog();
  /** The name of the running call. */
  running: string | undefined;
  /** Called after each interruption. */
  onInterrupted: (() => void) | undefined;
  readonly #save: () => () => void;
  /** By name: the interruptions for which the call was not at fault. */
  readonly #repeated = new Map<string, number>();
  /** By name: the number of stops, and the end of the probation. */
  readonly #stopped = new Map<string, { count: number; until: number }>();
  #lastProbationEndsAt = -Infinity;
  #isActive = false;
  #hasCheckedInspector = false;
  #hasLoggedInspector = false;

  /**
   * @param save Called before guarded work. Returns a function that does the work
   * of the `finally` blocks that an interruption skips.
   */
  constructor(save: () => () => void) {
    this.#save = save;
  }

  /** The limit of `WorkBudget` on the wall clock. */
  get backstopMs(): number {
    return Math.round(BACKSTOP * this.#electionMs);
  }

  /** Returns true if no time limit applies, because a call may be at a breakpoint. */
  isSuspended(): boolean {
    this.#hasCheckedInspector = true;
    if (!isInspectorOpen()) return false;
    if (!this.#hasLoggedInspector) this.limits?.logInspector();
    return this.#hasLoggedInspector = true;
  }

  /**
   * Runs one call. `work` may be interrupted at any point, and then run again.
   *
   * @throws {RaftError} `tooSlow` if the call was stopped.
   */
  run<T>(name: string, work: () => T, options?: GuardOptions): T {
    if (this.#isActive) return this.#runAs(name, work);
    if (!this.#isNeeded(options)) return work();
    const until = this.#stopped.get(name)?.until;
    const isOnProbation = until !== undefined && performance.now() < until;
    let result: T | undefined;
    const call = () => void (result = this.#runAs(name, work));
    const error = this.#watch(call, options, isOnProbation);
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
  share(work: () => void, options?: GuardOptions): RaftError | undefined {
    // During a probation, the limit depends on the call.
    const isShared = !this.#isActive && this.#isNeeded(options) &&
      (this.#stopped.size === 0 ||
        performance.now() >= this.#lastProbationEndsAt);
    return isShared ? this.#watch(work, options) : void work();
  }

  /** An interruption stays listed, since only a restart repairs its damage. */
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
    for (const [subject, count] of this.#repeated) {
      // On a busy host, an endless loop is interrupted before it is found guilty.
      if (this.#stopped.has(subject)) continue;
      yield {
        code: "handlerInterrupted",
        subject,
        message:
          `${subject} was interrupted and ran again (${count} in all), because the process was paused or starved. Objects outside the state, such as a cache that it was filling, may be damaged. Restart this member`,
      };
    }
  }

  get #electionMs(): number {
    return Math.max(MIN_ELECTION_MS, this.limits?.electionMs ?? Infinity);
  }

  /** True if a call may already have frozen a member. */
  get #isAtRisk(): boolean {
    return this.isInherited || this.#stopped.size > 0 ||
      this.limits?.lacksVoter() === true;
  }

  #isNeeded(options: GuardOptions | undefined): boolean {
    if (this.limits === undefined) return false;
    // The first call logs an open inspector, even if no limit ever applies.
    if (!this.#hasCheckedInspector) this.isSuspended();
    return (options?.isRequired || this.limits.alwaysGuard ||
      this.#isAtRisk) &&
      !this.isSuspended();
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
    options: GuardOptions | undefined,
    isOnProbation = false,
  ): RaftError | undefined {
    const { watchdog } = this;
    if (watchdog === null) return void work();
    const allowedCpuMs = isOnProbation
      ? PROBATION_LIMIT_MS / 2
      : ALLOWED_CPU * this.#electionMs;
    let limitMs = isOnProbation ? PROBATION_LIMIT_MS : this.#electionMs *
      (this.#isAtRisk ? REDUCED_LIMIT : FULL_LIMIT);
    const restore = this.#save();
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
      restore();
      options?.undo?.();
      this.onInterrupted?.();
      const isBlocked = attempt >= MIN_BLOCKED_ATTEMPTS &&
        cpuMs < limitMs * BLOCKED_SHARE;
      if (name !== undefined && (cpuMs >= allowedCpuMs || isBlocked)) {
        return this.#recordStop(name, limitMs, isOnProbation);
      }
      const subject = name ?? "a batch of calls";
      this.#repeated.set(subject, (this.#repeated.get(subject) ?? 0) + 1);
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
    return new RaftError(
      "tooSlow",
      `Cannot finish ${name}: it was stopped after ${ms} ms${
        isOnProbation ? ", because an earlier call did not return" : ""
      }. Look for an endless loop or a slow regular expression`,
    );
  }
}
