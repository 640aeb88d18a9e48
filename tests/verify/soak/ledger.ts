/**
 * Compares what the producers, the workers and the feed's reader have seen.
 * Every job has a unique body, which a worker or the dead letters reveal.
 *
 * @module
 */
import type { Job } from "../../../examples/job_queue/machine.ts";
import type { Stats } from "../../support/e2e/examples/job_queue/history.ts";

/** A call without a result: it may have taken effect, or it certainly has not. */
export type Failure = "unknown" | "refused";

/** What an empty queue reports. */
export interface Drained {
  readonly stats: Stats;
  readonly dead: readonly Job[];
}

const LIFE = /^added( claimed expired)* claimed (done|dead)$/;

/** Its checks yield the violations. */
export class Ledger {
  /** The id of the job with each body. */
  readonly adds = new Map<string, number | Failure>();
  readonly claims: Job[] = [];
  /** Each of these calls may have claimed a job that no worker has received. */
  unknownClaims = 0;
  readonly acks: { id: number; outcome: "ok" | "late" | Failure }[] = [];
  readonly events: { id: number; type: string }[] = [];
  /** The bodies of finished jobs that no idempotency key retains. */
  readonly erasable: string[] = [];
  /** The text of each alert that the receiver has accepted. */
  readonly alerts = new Set<string>();

  /** Returns the jobs that had this event, in the order of the feed. */
  ids(type: string): number[] {
    return this.events.filter((it) => it.type === type).map(({ id }) => id);
  }

  *checkJobs({ dead }: Drained): Iterable<string> {
    const jobs = Map.groupBy([...this.claims, ...dead], ({ body }) => body);
    for (const [body, result] of this.adds) {
      const ids = [...new Set(jobs.get(body)?.map(({ id }) => id))];
      if (ids.length > 1) yield `${body} was added twice: ${ids}`;
      else if (result !== "unknown" && result !== (ids[0] ?? "refused")) {
        yield `${body} had the result ${result}, but is ${ids[0] ?? "lost"}`;
      }
    }
    const attempts = new Set<string>();
    for (const job of this.claims) {
      const attempt = `attempt ${job.attempts} of job ${job.id}`;
      if (attempts.has(attempt)) yield `${attempt} went to two workers`;
      attempts.add(attempt);
    }
    const deadIds = new Set(dead.map(({ id }) => id));
    const acks = Map.groupBy(this.acks, ({ id }) => id);
    for (const id of new Set(this.claims.map(({ id }) => id))) {
      const ends: string[] = (acks.get(id) ?? []).map((it) => it.outcome);
      if (deadIds.has(id)) ends.push("dead");
      const { length } = ends.filter((it) => it === "ok" || it === "dead");
      if (length > 1) yield `job ${id} has ended twice: ${ends}`;
      if (length === 0 && !ends.includes("unknown")) yield `job ${id} is lost`;
    }
  }

  *checkFeed({ dead, stats }: Drained): Iterable<string> {
    const lives = Map.groupBy(this.events, ({ id }) => id);
    const seen = new Set([...this.claims, ...dead].map(({ id }) => id));
    for (const id of seen.union(lives)) {
      const life = (lives.get(id) ?? []).map(({ type }) => type).join(" ");
      if (!LIFE.test(life)) yield `job ${id} has the events "${life}"`;
      if (!seen.has(id)) yield `job ${id} is only in the feed`;
    }
    const surplus = this.ids("claimed").length - this.claims.length;
    if (surplus < 0 || surplus > this.unknownClaims) {
      yield `${surplus} claims reached no worker, expected 0 to ${this.unknownClaims}`;
    }
    for (const type of ["done", "dead"] as const) {
      const { length } = this.ids(type);
      if (length === stats[type]) continue;
      yield `${stats[type]} jobs are ${type}, but ${length} in the feed`;
    }
  }

  /** Tasks run at least once, so only missing and unfounded alerts are wrong. */
  *checkAlerts({ dead }: Drained): Iterable<string> {
    const due = new Set(dead.map(({ id }) => `Job ${id} is a dead letter`));
    for (const text of due.symmetricDifference(this.alerts)) {
      yield `"${text}" is ${due.has(text) ? "missing" : "unexpected"}`;
    }
  }

  /**
   * A backup must hold the state after some prefix of the feed.
   *
   * @param stats Those of the restored queue, before any worker has run.
   * @param jobs All its jobs that were not done.
   * @param minEvents The length of the feed before the backup began.
   */
  *checkBackup(
    stats: Stats,
    jobs: readonly Job[],
    minEvents: number,
  ): Iterable<string> {
    // Timers move jobs between these three, but cannot change the sum.
    const size = stats.ready + stats.claimed + stats.dead;
    const expected = new Set<number>();
    let done = 0;
    const isPrefix = this.events.some(({ id, type }, at) => {
      if (type === "added") expected.add(id);
      if (type === "done" && expected.delete(id)) done++;
      return at + 1 >= minEvents && done === stats.done &&
        expected.size === size;
    });
    if (!isPrefix) yield `no recent state had ${JSON.stringify(stats)}`;
    const found = new Set(jobs.map(({ id }) => id));
    for (const id of expected.symmetricDifference(found)) {
      yield `job ${id} is ${found.has(id) ? "unexpected" : "missing"}`;
    }
    for (const { body, id } of jobs) {
      const result = this.adds.get(body);
      if (result !== id && result !== "unknown") yield `job ${id} is ${body}`;
    }
  }
}
