/**
 * Tracks a member's pending writes and transactions, and handles their timeouts,
 * aborts and load shedding.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";
import { LoadShedder } from "../host/limits/load_shedder.ts";
import { withOutcome } from "../host/writes/proposal_errors.ts";
import { addOnAbort, removeOnAbort } from "../util/aborts.ts";
import type { SqliteGroup } from "./coordinator.ts";
import { DeadlockGuard } from "./deadlock_guard.ts";
import { closedError } from "./files.ts";
import type { ReaderSettings } from "./reader.ts";
import type { SqlOutcome } from "./sql_error.ts";
import type { Statement } from "./statements.ts";
import type { TransactionOptions } from "./types.ts";

/** Lets running work detect that its caller has given up. */
export interface Caller {
  /** Rejects when the caller has given up. */
  readonly promise: Promise<unknown>;
  /** Throws if the caller has given up, or its deadline has passed. */
  check(): void;
  /** Like `check`. If the caller gives up later, the outcome is unknown. */
  beginCommit(): void;
}

/** Statements for one transaction, or a function that uses the scratch copy. */
type Work = readonly Statement[] | ((caller: Caller) => unknown);

interface WriteCallOptions extends TransactionOptions {
  /** True if the call needs a round to itself. */
  readonly needsOwnRound?: boolean;
}

export interface WriteCall extends Caller {
  readonly work: Work;
  readonly options: WriteCallOptions;
  readonly deadline: number;
  readonly ticket: number;
  settle(outcome: SqlOutcome): void;
}

export const ACTION = "Cannot write to the database";
export const MAX_CALLS = 65_536;

export class WriteQueue {
  /** The unsettled calls, oldest first. */
  readonly calls: Set<WriteCall> = new Set();
  readonly readOnlyCalls: Set<WriteCall> = new Set();
  /** The calls that the thread may commit, and that have no outcome yet. */
  committing: readonly WriteCall[] = [];
  /** The calls that the current round has run. */
  readonly outcomes: Map<WriteCall, SqlOutcome> = new Map();
  /** The forwarded batch. The leader may run it until we get our next receipt. */
  forwarded: { readonly id: number; readonly calls: WriteCall[] } | undefined;
  /** Set once no further call is admitted. */
  refusal: RaftError | undefined;
  readonly #group: SqliteGroup;
  readonly #settings: ReaderSettings;
  readonly #shedder: LoadShedder;
  readonly #deadlocks = new DeadlockGuard<WriteCall>((blocked, why) =>
    this.fail(blocked, notWritten("timeout", why))
  );

  constructor(group: SqliteGroup, settings: ReaderSettings) {
    const { clock, timeoutMs } = this.#settings = settings;
    this.#group = group;
    this.#shedder = new LoadShedder(clock, timeoutMs, () => this.calls.size);
    group.closed.then(() => this.failIfStopped());
  }

  add(work: Work, options: WriteCallOptions): Promise<unknown> {
    const { clock } = this.#settings;
    const { signal, timeoutMs = this.#settings.timeoutMs } = options;
    const deadline = clock.now() + timeoutMs;
    signal?.throwIfAborted();
    if (this.refusal !== undefined) throw this.refusal;
    if (this.calls.size >= MAX_CALLS) {
      throw notWritten("overloaded", `${MAX_CALLS} writes are already waiting`);
    }
    const refusal = this.#shedder.check(deadline, ACTION, "notAppended");
    if (refusal !== null) throw refusal;
    const ticket = this.#shedder.admit(deadline);
    const { promise, reject, resolve } = Promise.withResolvers();
    const abort = () => settle({ error: signal?.reason });
    const expire = () => {
      this.#shedder.expired();
      this.fail([call], this.timeoutError());
    };
    const timer = clock.setTimer(expire, timeoutMs);
    const settle = (outcome: SqlOutcome) => {
      if (!this.calls.delete(call)) return;
      this.readOnlyCalls.delete(call);
      clock.clearTimer(timer);
      if (signal !== undefined) removeOnAbort(signal, abort);
      if ("error" in outcome) reject(outcome.error);
      else resolve(outcome.value);
    };
    const check = () => {
      // The timer cannot fire while a callback blocks this thread.
      if (clock.now() > deadline) expire();
      if (!this.calls.has(call)) throw this.timeoutError();
    };
    const beginCommit = () => {
      check();
      if (!options.readOnly) this.committing = [call];
    };
    if (typeof work === "function") work = this.#deadlocks.watch(work);
    const caller = { promise, check, beginCommit };
    const call = { work, options, deadline, ticket, settle, ...caller };
    if (signal !== undefined) addOnAbort(signal, abort);
    this.calls.add(call);
    if (options.readOnly) this.readOnlyCalls.add(call);
    this.#deadlocks.add(call);
    return promise;
  }

  /** The writes that the current round has not run, oldest first. */
  waiting(): IteratorObject<WriteCall> {
    return this.calls.values()
      .filter((call) => !call.options.readOnly && !this.outcomes.has(call));
  }

  /** Refuses further calls, and resolves when the waiting ones have settled. */
  async drain(): Promise<void> {
    this.refusal ??= closedError();
    await Promise.allSettled(Array.from(this.calls, (call) => call.promise));
  }

  /** Lets the load shedder measure the queue. */
  sample(): void {
    if (this.#group.status().leader === null) this.#shedder.reset();
    this.#shedder.sample(this.#settings.clock.now());
  }

  deliver(call: WriteCall | undefined, outcome: SqlOutcome): void {
    if (!call || !this.calls.has(call)) return this.#shedder.progressed();
    this.#shedder.served(call.ticket);
    call.settle(outcome);
  }

  fail(calls: Iterable<WriteCall>, error: RaftError): void {
    for (const call of calls) {
      const isInDoubt = this.outcomes.has(call) ||
        this.committing.includes(call) ||
        this.forwarded?.calls.includes(call);
      const outcome = isInDoubt ? "unknown" : "notAppended";
      call.settle({ error: withOutcome(error, outcome) });
    }
  }

  /** If the member has stopped, fails all calls and returns true. */
  failIfStopped(): boolean {
    const { stopped } = this.#group.status();
    if (stopped === null) return false;
    this.refusal = notWritten(stopped.code, stopped.message);
    this.fail(this.calls, this.refusal);
    return true;
  }

  timeoutError(): RaftError {
    const { reasons } = this.#group.explain();
    const all = [
      "timeoutMs has passed",
      ...this.#deadlocks.reasons,
      ...reasons,
    ];
    return notWritten("timeout", all.join("; "));
  }
}

export function notWritten(code: RaftError["code"], why: string): RaftError {
  return new RaftError(code, `${ACTION}: ${why}`, { outcome: "notAppended" });
}
