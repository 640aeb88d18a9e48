/** The example job queue, with workers that acknowledge some of their claims. */
import * as fc from "fast-check";
import { newQueue } from "../../../../examples/job_queue/machine.ts";
import { Deployment } from "./deployment.ts";
import type { Journal } from "./journal.ts";
import { type Action, actionsOn, Service } from "./service.ts";

interface Job {
  readonly id: number;
  attemptsLeft: number;
  claim?: { readonly token: string; readonly until: number };
}

export class Queue extends Service {
  readonly site: Deployment<typeof newQueue>;
  model = { jobs: [] as Job[], done: 0, alerts: new Set<string>() };

  constructor(journal: Journal) {
    super();
    this.site = new Deployment<typeof newQueue>(journal, {
      expose: () => ["add", "claim", "ack", "stats"],
      work: (member) =>
        member.work({ alert: (text) => void this.model.alerts.add(text) }),
    });
  }

  start(): Promise<void> {
    return this.site.start(newQueue);
  }

  #jobs(status: "ready" | "claimed" | "dead"): Job[] {
    return this.model.jobs.filter(({ attemptsLeft, claim }) =>
      claim && claim.until > this.site.now
        ? status === "claimed"
        : status === (attemptsLeft > 0 ? "ready" : "dead")
    );
  }

  async add(bytes: number, maxAttempts: number): Promise<boolean> {
    // The queue refuses an empty job.
    const input = { body: "x".repeat(bytes || 1), maxAttempts };
    const { value: id } = await this.site
      .insert("producer", (it, options) => it.add(input, options));
    if (id) this.model.jobs.push({ id, attemptsLeft: maxAttempts });
    return id !== undefined;
  }

  async claim(visibilityMs: number): Promise<Job | undefined> {
    const { site } = this;
    await site.advance(0);
    const [job] = this.#jobs("ready");
    const { code, value } = await site
      .update("worker", (it, options) => it.claim({ visibilityMs }, options));
    if (code) return undefined;
    site.journal.equal("a claim gets the oldest job", value?.id, job?.id);
    if (!job || !value) return undefined;
    job.attemptsLeft--;
    job.claim = { token: value.token, until: site.now + visibilityMs };
    return job;
  }

  async ack(job: Job | undefined): Promise<void> {
    if (!job?.claim) return;
    const { model, site } = this;
    const input = { id: job.id, token: job.claim.token };
    await site.advance(0);
    const { code } = await site
      .command("worker", (it, options) => it.ack(input, options), ["lost"]);
    const expected = job.claim.until > site.now ? undefined : "lost";
    site.journal.equal("a claim lasts until its timeout", code, expected);
    if (code) return;
    model.jobs = model.jobs.filter((it) => it !== job);
    model.done++;
  }

  async audit(): Promise<void> {
    const { site } = this;
    await site.advance(0);
    const stats = await site.query("worker", (it) => it.stats());
    site.journal.reach("dead letter", stats.dead > 0);
    site.journal.equal("the queue matches its model", stats, {
      ready: this.#jobs("ready").length,
      claimed: this.#jobs("claimed").length,
      dead: this.#jobs("dead").length,
      done: this.model.done,
    });
  }

  async drain(): Promise<unknown[]> {
    this.site.journal.reach("full queue drained", this.site.isFull);
    for (let job; (job = await this.claim(1_000));) await this.ack(job);
    const unreported = this.#jobs("dead")
      .filter(({ id }) => !this.model.alerts.has(`Job ${id} is a dead letter`));
    return [...this.#jobs("ready"), ...this.#jobs("claimed"), ...unreported];
  }
}

const action = actionsOn<Queue>();

export const QUEUE_ACTIONS: Record<string, Action<Queue>> = {
  add: action(
    40,
    { bytes: fc.nat(1_000), attempts: fc.integer({ min: 1, max: 3 }) },
    (it, { attempts, bytes }) => it.add(bytes, attempts),
  ),
  fill: action(2, { drains: fc.boolean() }, async (it, { drains }) => {
    while (await it.add(3_000, 3)) {
      const { bytes, isExhausted, journal } = it.site;
      journal.check("2: new work cannot use the reserve", !isExhausted, bytes);
      if (isExhausted) return;
    }
    if (drains) await it.drain();
  }),
  claim: action(
    50,
    { ms: fc.constantFrom(1_000, 30_000, 600_000) },
    (it, { ms }) => it.claim(ms),
  ),
  ack: action(
    40,
    { age: fc.nat(2) },
    (it, { age }) =>
      it.ack(it.model.jobs.filter((job) => job.claim).at(-1 - age)),
  ),
};
