/**
 * Performs the tasks of a defined machine on its leader.
 *
 * A task is a timer that names a function of `member.work` instead of a command.
 * The leader commits an attempt, calls the function, and then commits the outcome.
 * An attempt that a crash has cut short is therefore counted, and a task that keeps
 * crashing its process is set aside like a timer. Both requests are due commands,
 * which the host retries, and never forwards to another leader.
 *
 * @module
 */
import type { TaskHost } from "../../contracts/machine_internals.ts";
import type { NamedCall } from "../../contracts/named_calls.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { Term } from "../../core/types.ts";
import { MAX_INPUT_VALUES, SizeMeter } from "../../codec/value_size.ts";
import { addOnAbort } from "../../util/aborts.ts";
import { ATTEMPT, SETTLE } from "./calls.ts";
import type { Release, Task } from "./release.ts";
import type { Store } from "./store.ts";
import {
  abbreviate,
  isSetAside,
  readAttempts,
  readTimer,
  scheduledTimers,
  type Settlement,
} from "./timers.ts";
import { encodeBriefly } from "./values.ts";
import { runDetached } from "../../util/async_context.ts";

/** Together, these limit what the host hashes at each call of `dueCommands`. */
const MAX_SETTLEMENTS = 32;
const MAX_RESULT_BYTES = 64 << 10;
/** From this many unfinished attempts on, a task is suspected of causing them. */
const SUSPECT_ATTEMPTS = 2;
/**
 * Suspects start this far apart, so that only the culprit collects attempts. Once
 * set aside, one runs to its end before the next, in case the crash comes late.
 */
const STAGGER_MS = 1_000;
/** The time that a member gets to call `work` after its start. */
const ATTACH_MS = 10_000;
const LATE_MS = 300_000;

type Outcome = Omit<Settlement, "id" | "attempt">;

/** An attempt that this member has begun, until its outcome is applied. */
interface Run {
  readonly name: string;
  readonly attempt: number;
  /** No other suspect starts before this time on the clock of `dueCommands`. */
  readonly aloneUntil: number;
  readonly deadline: number;
  readonly controller: AbortController;
  outcome?: Outcome;
}

/** `waitMs` is `Infinity` if only an applied command can change the plan. */
interface Plan {
  readonly requests: NamedCall[];
  waitMs: number;
  /** True if no further suspect may start. */
  hasSuspect: boolean;
}

export class TaskRunner {
  readonly #release: Release;
  readonly #runs = new Map<string, Run>();
  #host: TaskHost | undefined;
  /** The term in which this member leads. */
  #term: Term | undefined;
  /** A leader that shuts down must begin no attempts in the rest of its term. */
  #endedTerm: Term | undefined;
  /** When this member was first seen without a worker, on the wall clock. */
  #unattendedSince: number | undefined;
  /** Lets tasks that end together share one call of `plan`. */
  #isCheckRequested = false;

  constructor(release: Release) {
    this.#release = release;
  }

  /** See `MachineInternals.isWorking`. */
  get isBusy(): boolean {
    return this.#runs.size > 0;
  }

  /** See `MachineInternals.work`. */
  async work(host: TaskHost): Promise<void> {
    if (this.#host) {
      throw new TypeError("Cannot run tasks: work() is already running");
    }
    this.#host = host;
    host.requestCheck();
    await host.whileLeading((signal, term) => {
      [this.#term, this.#endedTerm] = [term, undefined];
      addOnAbort(signal, () => {
        [this.#term, this.#endedTerm] = [undefined, term];
        for (const id of this.#runs.keys()) this.#drop(id, signal.reason);
      });
      host.requestCheck();
    }).finally(() => this.#host = this.#unattendedSince = undefined);
  }

  /** Starts the attempts that are committed, and returns the next requests. */
  plan(store: Store, now: number, term: Term): Plan {
    const plan: Plan = { requests: [], waitMs: Infinity, hasSuspect: false };
    this.#isCheckRequested = false;
    if (this.#host === undefined || term === this.#endedTerm) return plan;
    if (term === this.#term) this.#reviewRuns(store, now, plan);
    for (const [name, task] of this.#release.tasks) {
      const runs = [...this.#runs.values()].filter((run) => run.name === name);
      let free = task.concurrency - runs.length;
      for (const [dueAt, id] of scheduledTimers(store, name)) {
        if (free <= 0) break;
        if (this.#runs.has(id)) continue;
        if (dueAt > Date.now()) {
          plan.waitMs = Math.min(plan.waitMs, dueAt - Date.now());
          break;
        }
        const [count, attemptTerm] = readAttempts(store, id);
        const isBegun = attemptTerm === term;
        const isSuspect = count - Number(isBegun) >= SUSPECT_ATTEMPTS;
        if (isSuspect && plan.hasSuspect) continue;
        plan.hasSuspect ||= isSuspect;
        free--;
        plan.waitMs = Math.min(plan.waitMs, task.timeoutMs);
        // To a follower, a task is due until it is settled. The host then keeps
        // checking on the leader, whose failure a quiesced group might not notice.
        if (!isBegun || term !== this.#term) {
          plan.requests.push({ name: ATTEMPT, input: id });
          continue;
        }
        const [, input, failures = 0] = readTimer(store, dueAt, id);
        const [attempt, deadline] = [failures + count, now + task.timeoutMs];
        const aloneUntil = !isSuspect
          ? now
          : isSetAside(store, [name, dueAt, id])
          ? deadline
          : now + STAGGER_MS;
        if (isSuspect) plan.waitMs = Math.min(plan.waitMs, aloneUntil - now);
        const controller = new AbortController();
        const run = { name, attempt, aloneUntil, deadline, controller };
        this.#runs.set(id, run);
        void this.#perform(id, run, task, input);
      }
    }
    return plan;
  }

  *problems(store: Store): Generator<Problem, void> {
    const { tasks } = this.#release;
    const now = Date.now();
    if (tasks.size > 0 && this.#host === undefined) {
      if (now < (this.#unattendedSince ??= now) + ATTACH_MS) return;
      const message =
        "the machine has tasks, which will not run while this member leads: call member.work() on every member";
      yield { code: "noTaskWorker", message };
    }
    for (const name of tasks.keys()) {
      for (const [dueAt, id] of scheduledTimers(store, name)) {
        if (now < dueAt + LATE_MS) break;
        if (readAttempts(store, id)[0] > 0) continue;
        const message =
          `a task ${name} has been due for more than 5 minutes: raise its concurrency, or lower its timeoutMs`;
        yield { code: "taskLate", subject: name, message };
        break;
      }
    }
  }

  #reviewRuns(store: Store, now: number, plan: Plan): void {
    for (const [id, run] of this.#runs) {
      if (readAttempts(store, id)[1] !== this.#term) {
        this.#drop(id, new Error("The task was cancelled"));
        continue;
      }
      if (now < run.aloneUntil) {
        plan.hasSuspect = true;
        plan.waitMs = Math.min(plan.waitMs, run.aloneUntil - now);
      }
      if (run.outcome === undefined && now >= run.deadline) {
        const { timeoutMs } = this.#release.tasks.get(run.name) as Task;
        const error = `The task did not finish within ${timeoutMs} ms`;
        abort(run, new DOMException(error, "TimeoutError"));
        run.outcome = { error };
      }
      if (run.outcome === undefined) {
        plan.waitMs = Math.min(plan.waitMs, run.deadline - now);
      } else if (plan.requests.length < MAX_SETTLEMENTS) {
        const input = { id, attempt: run.attempt, ...run.outcome };
        plan.requests.push({ name: SETTLE, input });
      }
    }
  }

  #drop(id: string, reason: unknown): void {
    const run = this.#runs.get(id);
    if (run !== undefined && run.outcome === undefined) abort(run, reason);
    this.#runs.delete(id);
  }

  /** Never rejects. */
  async #perform(
    id: string,
    run: Run,
    task: Task,
    raw: unknown,
  ): Promise<void> {
    const host = this.#host as TaskHost;
    const { functions, group, maxEntryBytes } = host;
    const { attempt, controller: { signal }, name } = run;
    // The application's code must not run inside the host's turn.
    await Promise.resolve();
    let outcome: Outcome;
    try {
      const context = { attempt, key: `${id}@${group}`, signal };
      const result = await functions[name]?.(task.parse(raw), context);
      outcome = task.report === undefined
        ? {}
        : toOutcome(result, maxEntryBytes);
    } catch (error) {
      outcome = { error: describeFailure(error, maxEntryBytes) };
    }
    run.outcome ??= outcome;
    if (this.#runs.get(id) !== run || this.#isCheckRequested) return;
    this.#isCheckRequested = true;
    host.requestCheck();
  }
}

/** Deferred, because the listeners are the application's code. */
function abort({ controller }: Run, reason: unknown): void {
  Promise.resolve().then(() => runDetached(() => controller.abort(reason)));
}

function toOutcome(result: unknown, maxEntryBytes: number): Outcome {
  // An entry that does not fit would be proposed forever.
  const maxBytes = Math.min(MAX_RESULT_BYTES, Math.floor(maxEntryBytes / 4));
  try {
    const bytes = encodeBriefly(
      result,
      () => "the result",
      new SizeMeter(maxBytes, MAX_INPUT_VALUES),
    );
    return { result: new Uint8Array(bytes) };
  } catch (error) {
    return { error: describeFailure(error, maxEntryBytes), isBug: true };
  }
}

/**
 * The text is replicated and logged. Errors of `fetch` contain the URL, whose
 * user, path and query often hold a secret.
 */
function describeFailure(error: unknown, maxEntryBytes: number): string {
  return abbreviate(error, maxEntryBytes)
    .replace(/(:\/\/)(?:[^\s/]*@)?([^\s/?#"')]*)[^\s"')]*/g, "$1$2");
}
