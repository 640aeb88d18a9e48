/**
 * Performs the tasks of a defined machine on its leader.
 *
 * A task is a timer that names a function of `member.work` instead of a command.
 * The leader commits an attempt, calls the function, and then commits the outcome.
 * An attempt that a crash has cut short is therefore counted, and a task that keeps
 * crashing its process is set aside like a timer. Both requests are due commands,
 * which the host retries, and never forwards to another leader.
 *
 * A leader that leaves on purpose first *hands back* its attempts: it commits an
 * excuse for each, so that they do not count.
 *
 * @module
 */
import { decodeOwnCbor } from "../../../codec/cbor.ts";
import { MAX_INPUT_VALUES, SizeMeter } from "../../../codec/value_size.ts";
import type { TaskHost } from "../../../contracts/machine_internals.ts";
import type { NamedCall } from "../../../contracts/named_calls.ts";
import type { Problem } from "../../../contracts/problems.ts";
import type { Term } from "../../../core/types.ts";
import { addOnAbort } from "../../../util/aborts.ts";
import { runDetached } from "../../../util/async_context.ts";
import { ATTEMPT, SETTLE } from "../calls.ts";
import type { Release, Task } from "../releases/release.ts";
import type { Store } from "../store/store.ts";
import { encodeBriefly } from "../store/values.ts";
import {
  abbreviate,
  countCrashes,
  isSetAside,
  readAttempts,
  readTimer,
  scheduledTimers,
  type Settlement,
} from "../timers/timers.ts";

/** Together, these limit the results that the host hashes in `dueCommands`. */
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
/** Another group of the host may make room for a result, which wakes nobody. */
const ROOM_POLL_MS = 60_000;

type Outcome = Omit<Settlement, "id" | "attempt">;

/** An attempt that this member has begun, until its outcome is applied. */
interface Run {
  readonly name: string;
  readonly task: Task;
  readonly attempt: number;
  /** No other suspect starts before this time on the clock of `dueCommands`. */
  readonly aloneUntil: number;
  readonly controller: AbortController;
  /** False while the function waits for its turn, which its timeout excludes. */
  isStarted: boolean;
  deadline?: number;
  outcome?: Outcome;
}

/** `waitMs` is `Infinity` if only an applied command can change the plan. */
interface Plan {
  readonly requests: NamedCall[];
  waitMs: number;
  /** True if no further suspect may start. */
  hasSuspect: boolean;
  /** The tasks whose attempt is requested or committed, and has no excuse. */
  readonly open: Set<string>;
}

export class TaskRunner {
  readonly #release: Release;
  readonly #hasRoom: () => boolean;
  readonly #runs = new Map<string, Run>();
  #host: TaskHost | undefined;
  /** The latest term in which this member has worked. The signal ends the work. */
  #lead: { readonly term: Term; readonly signal: AbortSignal } | undefined;
  /** See {@linkcode Plan}. */
  #open: ReadonlySet<string> = new Set();
  /** The number of leadership transfers in progress. */
  #transfers = 0;
  /** The callers of {@linkcode drain}. */
  readonly #onDrained: (() => void)[] = [];
  /** Resolves when the latest function has been called. */
  #started = Promise.resolve();
  /** When this member was first seen without a worker, on the wall clock. */
  #unattendedSince: number | undefined;
  /** Lets tasks that start or end together share one call of `plan`. */
  #isCheckRequested = false;

  /** @param hasRoom Returns true if the store has room for a result. */
  constructor(release: Release, hasRoom: () => boolean) {
    this.#release = release;
    this.#hasRoom = hasRoom;
  }

  /** True from the start of a task until its outcome is applied. */
  get isBusy(): boolean {
    return this.#runs.size > 0;
  }

  /** See `MachineInternals.isWorking`. */
  get isWorking(): boolean {
    return this.#open.size > 0;
  }

  get #isLeaving(): boolean {
    return this.#transfers > 0 || this.#lead?.signal.aborted === true;
  }

  /** See `MachineInternals.work`. */
  async work(host: TaskHost): Promise<void> {
    if (this.#host) {
      throw new TypeError("Cannot run tasks: work() is already running");
    }
    this.#host = host;
    host.requestCheck();
    await host.whileLeading((signal, term) => {
      if (term !== this.#lead?.term) this.#runs.clear();
      this.#lead = { term, signal };
      addOnAbort(signal, () => {
        for (const [id, { outcome }] of this.#runs) {
          if (outcome === undefined) this.#drop(id, signal.reason);
        }
        host.requestCheck();
      });
      host.requestCheck();
    }).finally(() => this.#host = this.#unattendedSince = undefined);
  }

  /** See `MachineInternals.drainTasks`. */
  drain(): Promise<void> {
    return new Promise((resolve) => {
      this.#onDrained.push(resolve);
      if (!this.isWorking) resolve();
    });
  }

  /** See `MachineInternals.handBackTasks`. */
  handBack(until: Promise<void>): void {
    const count = (change: number) => {
      this.#transfers += change;
      this.#host?.requestCheck();
    };
    count(1);
    until.then(() => count(-1), () => count(-1));
  }

  /** Starts the attempts that are committed, and returns the next requests. */
  plan(store: Store, now: number, term: Term): Plan {
    const open = new Set<string>();
    const plan: Plan = {
      requests: [],
      waitMs: Infinity,
      hasSuspect: false,
      open,
    };
    this.#isCheckRequested = false;
    const isLeader = term === this.#lead?.term;
    if (isLeader) this.#reviewRuns(store, now, term, plan);
    else if (this.#lead?.signal.aborted) this.#runs.clear();
    for (const name of this.#release.tasks.keys()) {
      if (isLeader || this.#host) this.#fillSlots(store, name, now, term, plan);
    }
    if (!isLeader) open.clear();
    this.#open = open;
    if (open.size === 0) this.#onDrained.forEach((resolve) => resolve());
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
        const [count, , excuse] = readAttempts(store, id);
        if (count > 0 && excuse !== "storeFull") continue;
        if (count === 0 && now < dueAt + LATE_MS) break;
        const message = excuse
          ? `the result of a task ${name} waits for room in the store: delete data, add memory or raise limits.maxStateBytes`
          : `a task ${name} has been due for more than 5 minutes: raise its concurrency, or lower its timeoutMs`;
        yield { code: "taskLate", subject: name, message };
        break;
      }
    }
  }

  #fillSlots(
    store: Store,
    name: string,
    now: number,
    term: Term,
    plan: Plan,
  ): void {
    const task = this.#release.tasks.get(name) as Task;
    const runs = [...this.#runs.values()].filter((run) => run.name === name);
    const isLeader = term === this.#lead?.term;
    const mayBegin = !(isLeader && this.#isLeaving) &&
      this.#onDrained.length === 0;
    let free = task.concurrency - runs.length;
    for (const [dueAt, id] of scheduledTimers(store, name)) {
      if (this.#runs.has(id)) continue;
      if (free <= 0) return;
      if (dueAt > Date.now()) return wait(plan, dueAt - Date.now());
      const attempts = readAttempts(store, id);
      const [count, attemptTerm, excuse] = attempts;
      const isSuspect = mayBegin &&
        countCrashes(attempts, term) >= SUSPECT_ATTEMPTS;
      const isAside = isSuspect && isSetAside(store, [name, dueAt, id]);
      if (isSuspect && plan.hasSuspect) {
        // Keep the slot free: if a new task crashed now, the running suspect
        // would be blamed.
        if (!isAside) free--;
        continue;
      }
      plan.hasSuspect ||= isSuspect;
      free--;
      // To a follower, a task is due until it is settled. The host then keeps
      // checking on the leader, whose failure a quiesced group might not notice.
      wait(plan, task.timeoutMs);
      if (attemptTerm !== term || !isLeader) {
        // A request cannot be withdrawn, so repeat it until it can be handed back.
        if (mayBegin || this.#open.has(id)) request(plan, id);
        continue;
      }
      const [, input, failures = 0] = readTimer(store, dueAt, id);
      const attempt = failures + count;
      if (!mayBegin) {
        if (!excuse) request(plan, id, { attempt, excuse: "handedBack" });
        continue;
      }
      const aloneMs = isAside ? task.timeoutMs : isSuspect ? STAGGER_MS : 0;
      plan.open.add(id);
      this.#start(id, input, {
        name,
        task,
        attempt,
        aloneUntil: now + aloneMs,
        controller: new AbortController(),
        isStarted: false,
      });
    }
  }

  #reviewRuns(store: Store, now: number, term: Term, plan: Plan): void {
    for (const [id, run] of this.#runs) {
      const [, attemptTerm, excuse] = readAttempts(store, id);
      if (attemptTerm !== term) {
        this.#drop(id, new Error("The task was cancelled"));
        continue;
      }
      if (now < run.aloneUntil) {
        plan.hasSuspect = true;
        wait(plan, run.aloneUntil - now);
      }
      if (excuse === "storeFull" && run.outcome?.result && !this.#hasRoom()) {
        // The result keeps its slot, so that no further results pile up.
        wait(plan, ROOM_POLL_MS);
        continue;
      }
      if (run.isStarted && !run.outcome) this.#checkDeadline(run, now, plan);
      const { attempt, outcome } = run;
      if (outcome) request(plan, id, { attempt, ...outcome });
      else if (!this.#isLeaving) plan.open.add(id);
      else if (!excuse) request(plan, id, { attempt, excuse: "handedBack" });
    }
  }

  #checkDeadline(run: Run, now: number, plan: Plan): void {
    const { timeoutMs } = run.task;
    run.deadline ??= now + timeoutMs;
    if (now < run.deadline) return wait(plan, run.deadline - now);
    const error = `The task did not finish within ${timeoutMs} ms`;
    abort(run, new DOMException(error, "TimeoutError"));
    run.outcome = { error };
  }

  #drop(id: string, reason: unknown): void {
    const run = this.#runs.get(id);
    if (run !== undefined && run.outcome === undefined) abort(run, reason);
    this.#runs.delete(id);
  }

  /**
   * Calls the functions one by one, and outside the host's turn. Together, those
   * that compute for a while would hold up the heartbeats.
   */
  #start(id: string, input: unknown, run: Run): void {
    const host = this.#host as TaskHost;
    const review = () => {
      if (this.#runs.get(id) !== run || this.#isCheckRequested) return;
      this.#isCheckRequested = true;
      host.requestCheck();
    };
    const start = async () => {
      if (this.#runs.get(id) !== run) return;
      run.isStarted = true;
      review();
      const outcome = await this.#perform(host, id, input, run);
      run.outcome ??= outcome;
      review();
    };
    this.#runs.set(id, run);
    this.#started = this.#started.then(() => host.admit(() => void start()));
  }

  /** Never rejects. */
  async #perform(
    { functions, group, maxEntryBytes }: TaskHost,
    id: string,
    raw: unknown,
    { attempt, controller: { signal }, name, task }: Run,
  ): Promise<Outcome> {
    let fault: Outcome["fault"] = "input";
    let result: Outcome["result"];
    try {
      const input = task.parse(raw);
      fault = undefined;
      const context = { attempt, key: `${id}@${group}`, signal };
      const value = await functions[name]?.(input, context);
      if (task.report === undefined) return {};
      fault = "result";
      result = encodeResult(value, maxEntryBytes);
      fault = "report";
      this.#release.commands.get(task.report)?.parse(
        decodeOwnCbor(result.slice()),
      );
      return { result };
    } catch (error) {
      // A corrected schema can still take the result.
      if (fault === "report") return { result, fault };
      return { error: describeFailure(error, maxEntryBytes), fault };
    }
  }
}

function wait(plan: Plan, ms: number): void {
  plan.waitMs = Math.min(plan.waitMs, ms);
}

/** Requests an attempt, or its settlement if `end` is given. */
function request(plan: Plan, id: string, end?: Omit<Settlement, "id">): void {
  plan.open.add(id);
  if (end === undefined) plan.requests.push({ name: ATTEMPT, input: id });
  else if (end.excuse || plan.requests.length < MAX_SETTLEMENTS) {
    plan.requests.push({ name: SETTLE, input: { id, ...end } });
  }
}

/** Deferred, because the listeners are the application's code. */
function abort({ controller }: Run, reason: unknown): void {
  Promise.resolve().then(() => runDetached(() => controller.abort(reason)));
}

function encodeResult(result: unknown, maxEntryBytes: number) {
  // An entry that does not fit would be proposed forever.
  const maxBytes = Math.min(MAX_RESULT_BYTES, Math.floor(maxEntryBytes / 4));
  const meter = new SizeMeter(maxBytes, MAX_INPUT_VALUES);
  return new Uint8Array(encodeBriefly(result, () => "the result", meter));
}

/**
 * The text is replicated and logged. Errors of `fetch` contain the URL, whose
 * user, path and query often hold a secret.
 */
function describeFailure(error: unknown, maxEntryBytes: number): string {
  return abbreviate(error, maxEntryBytes)
    .replace(/(:\/\/)(?:[^\s/]*@)?([^\s/?#"')]*)[^\s"')]*/g, "$1$2");
}
