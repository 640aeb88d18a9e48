/** The office's timers and tasks: a task answers only for its own faults. */
import type { TaskContext } from "@balsa/raft";
import { type Deployment, MAX_ENTRY_BYTES } from "./deployment.ts";
import { compute, sleep } from "./event_loop.ts";
import {
  canRun,
  CONCURRENCY,
  type JOB_NAMES,
  type NewOffice,
} from "./office_machine.ts";
import { MINUTE_MS } from "./service.ts";

/** What the function of a task does. */
export const BEHAVIORS = [
  "succeeds",
  "throwsTwice",
  "hangsOnce",
  "outlastsThreeLeaders",
  "waitsBriefly",
  "computes",
  "returnsMuch",
  "returnsTooMuch",
  "returnsInvalid",
] as const;

export interface Order {
  readonly tenant: string;
  readonly name: typeof JOB_NAMES[number];
  readonly behavior: typeof BEHAVIORS[number];
  readonly ms: number;
}

export interface Job extends Order {
  readonly dueAt: number;
  readonly crashesBefore: number;
  readonly interruptionsBefore: number;
  timer?: string;
  key?: string;
  calls: number;
  failures: number;
  /** When the last call began or timed out. */
  activeAt: number;
  isCancelling?: boolean;
}

/** The part of the office that this module uses. */
interface Office {
  readonly site: Deployment<NewOffice>;
  readonly model: { readonly jobs: Map<number, Job> };
  readonly releases: { isRetiring(name: string): boolean };
}

function isTask({ name }: Job): boolean {
  return name === "send" || name === "fax";
}

function hasBadResult(job: Job): boolean {
  return isTask(job) &&
    ["returnsTooMuch", "returnsInvalid"].includes(job.behavior);
}

export class Jobs {
  /** Makes all functions succeed. */
  isFixed = false;
  /** When a member last had a release without each name. */
  readonly #unsupportedAt = new Map<string, number>();
  readonly #office: Office;
  readonly #running = new Set<{ job: Job; readonly name: string }>();
  #computingTurn = -1;

  constructor(office: Office) {
    this.#office = office;
  }

  async schedule(order: Order): Promise<void> {
    const { model: { jobs }, releases, site } = this.#office;
    const { ms, name, tenant } = order;
    if (releases.isRetiring(name)) return;
    const id = site.nextSerial();
    const job: Job = {
      ...order,
      dueAt: site.now + ms,
      crashesBefore: site.crashes,
      interruptionsBefore: site.interruptions,
      calls: 0,
      failures: 0,
      activeAt: -Infinity,
    };
    jobs.set(id, job);
    const { value } = await site.insert(
      tenant,
      (it, options) => it.schedule({ id, ms, name }, options),
      ["undeclared"],
    );
    if (value === undefined) jobs.delete(id);
    else job.timer = value;
  }

  async cancelNewest(): Promise<void> {
    const { model: { jobs }, site } = this.#office;
    const [id = 0, job] = [...jobs].at(-1) ?? [];
    if (job === undefined) return;
    job.isCancelling = true;
    const { value } = await site
      .command(
        job.tenant,
        (it, options) => it.cancel(job.timer ?? "", options),
      );
    const holds = value || job.dueAt <= site.now;
    site.journal.check("a waiting job can be cancelled", holds, job);
    site.journal.reach("job cancelled", value);
    if (value) jobs.delete(id);
  }

  async perform(
    member: number,
    input: { tenant: string; id: number },
    context: TaskContext,
  ): Promise<typeof input & { text: string; isValid: boolean }> {
    const { model, site } = this.#office;
    const job = model.jobs.get(input.id);
    const result = { ...input, text: "", isValid: true };
    site.journal.note(`  member ${member} performs`, input.id, context.attempt);
    // The leader may apply a cancellation after the caller's member.
    if (job === undefined) return result;
    this.#checkAttempt(job, context);
    const behavior = this.isFixed ? "succeeds" : job.behavior;
    site.journal.count(`task that ${behavior}`);
    job.calls++;
    job.activeAt = site.now;
    if (behavior === "throwsTwice" && job.failures < 2) {
      job.failures++;
      throw new Error("The receiver is down");
    }
    const hangs = { hangsOnce: 1, outlastsThreeLeaders: 3 }[behavior as string];
    if (job.calls <= (hangs ?? 0) && job.failures === 0) {
      await this.#hang(job, context.signal);
    } else if (behavior === "waitsBriefly") {
      await this.#waitBriefly(job, member, context.signal);
    } else if (behavior === "computes") {
      const turn = compute(150);
      const isAlone = turn !== this.#computingTurn;
      site.journal.check("1: busy tasks take turns", isAlone, input);
      this.#computingTurn = turn;
    }
    if (!this.isFixed && hasBadResult(job)) job.failures++;
    const bytes = { returnsMuch: 3_500, returnsTooMuch: MAX_ENTRY_BYTES };
    const text = "x".repeat(Reflect.get(bytes, behavior) ?? 0);
    return { ...result, text, isValid: behavior !== "returnsInvalid" };
  }

  #checkAttempt(job: Job, { attempt, key }: TaskContext): void {
    const { crashes, interruptions, isFull, journal, now } = this.#office.site;
    // A crash may count an attempt that never ran, and a stop may lose a failed one.
    const most = 1 + job.failures + crashes - job.crashesBefore;
    const least = 1 + job.failures - (interruptions - job.interruptionsBefore);
    const details = { attempt, least, most, job };
    const rule = job.calls === 0
      ? "1: waiting adds no attempt"
      : "1: only failures and crashes add attempts";
    journal.check(rule, attempt <= most, details);
    journal.check("1: a failure adds an attempt", attempt >= least, details);
    journal.check("no job runs early", now >= job.dueAt, job);
    journal.equal("a task keeps its key", key, job.key ??= key);
    journal.reach("task retried", attempt > 1);
    journal.reach("task in a full store", isFull);
  }

  async #hang(job: Job, signal: AbortSignal): Promise<never> {
    const { site } = this.#office;
    const run = { job, name: job.name };
    this.#running.add(run);
    if (!signal.aborted) {
      await new Promise((resolve) => signal.addEventListener("abort", resolve));
    }
    this.#running.delete(run);
    const isTimeout = signal.reason.name === "TimeoutError";
    site.journal.reach(isTimeout ? "task timed out" : "task interrupted");
    if (isTimeout) job.failures++;
    job.activeAt = site.now;
    throw signal.reason;
  }

  async #waitBriefly(job: Job, member: number, signal: AbortSignal) {
    const { site } = this.#office;
    const run = { job, name: job.name };
    let wasCut = false;
    signal.addEventListener("abort", () => {
      wasCut = site.shuttingDown === member && !job.isCancelling;
      if (signal.reason.name === "TimeoutError") job.failures++;
    });
    this.#running.add(run);
    await sleep(200);
    this.#running.delete(run);
    site.journal.check("1: a shutdown waits for tasks", !wasCut, job);
    const isStopping = site.shuttingDown === member;
    site.journal.reach("task finished during a shutdown", isStopping);
  }

  /** Notes the jobs that the release of some member cannot run. */
  noteReleases(): void {
    const { model, site } = this.#office;
    for (const { dueAt, name } of model.jobs.values()) {
      const unable = [...site.releases.values()]
        .filter(({ has }) => !canRun(has, name));
      if (unable.length > 0) this.#unsupportedAt.set(name, site.now);
      site.journal.reach(
        "task pending under a release without it",
        name === "fax" && unable.length === 3 && dueAt <= site.now,
      );
    }
  }

  /** Takes the receipts of finished jobs. Any other job needs a reason to wait. */
  async collect(): Promise<void> {
    const { model: { jobs }, site } = this.#office;
    const { journal } = site;
    await site.advance(0);
    this.noteReleases();
    const late = [...jobs].filter(([, job]) => !this.#mayWait(job));
    const { value = [] } = await site
      .command("operator", (it, options) => it.collect(undefined, options));
    for (const { at, count, id } of value) {
      const job = jobs.get(id);
      journal.check("a job reports once", jobs.delete(id) && count === 1, id);
      if (job === undefined) continue;
      journal.check("no job runs early", at >= job.dueAt, job);
      journal.check(
        "a report follows a call",
        !isTask(job) || job.calls > 0,
        id,
      );
    }
    for (const [id, job] of late) {
      const rule = site.isFull
        ? "2: jobs go on in a full store"
        : "1: a job waits only for its own faults";
      journal.check(rule, !jobs.has(id), { id, now: site.now, ...job });
    }
  }

  #mayWait(job: Job): boolean {
    const { site } = this.#office;
    const isRecent = (time = -Infinity) => site.now <= time + MINUTE_MS;
    const running = [...this.#running].filter((it) => it.name === job.name);
    // Suspects start a second apart, and keep their slots meanwhile.
    const suspects = [...this.#office.model.jobs.values()].filter((it) =>
      it.name === job.name && it.calls >= 2 && this.#crashesOf(it) >= 2 &&
      !running.some((run) => run.job === it)
    );
    const slots = running.length + (running.length > 0 ? suspects.length : 0);
    return job.dueAt > site.now || isRecent(site.exhaustedAt) ||
      isRecent(this.#unsupportedAt.get(job.name)) ||
      slots >= CONCURRENCY ||
      job.calls > 0 && hasBadResult(job) ||
      job.behavior !== "succeeds" && isRecent(job.activeAt) ||
      // It is a suspect, or three of its name are quarantined, which pauses the others.
      this.#crashesOf(job) >= 2 ||
      [...this.#office.model.jobs.values()]
        .filter((it) => it.name === job.name && this.#crashesOf(it) >= 3)
        .length >= 3;
  }

  #crashesOf(job: Job): number {
    return this.#office.site.crashes - job.crashesBefore;
  }
}
