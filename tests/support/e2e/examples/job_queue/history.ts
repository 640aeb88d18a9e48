/**
 * The history of the clients of a job queue, and the check whether it is
 * linearizable.
 *
 * Every job has a unique body and a single attempt. When the queue has run empty,
 * each job that it ever had was therefore either handed to a client or is a dead
 * letter. This reveals which operations with an unknown outcome took effect, so
 * that the search does not have to try them, and they cannot hide a lost job.
 *
 * @module
 */
import type { Job } from "../../../../../examples/job_queue/machine.ts";
import {
  checkLinearizable,
  type SequentialModel,
  type TimedOperation,
} from "../../../simulator/linearizability.ts";

export type Stats = Record<"ready" | "claimed" | "done" | "dead", number>;

/** What identifies a job. */
export type SeenJob = Pick<Job, "id" | "body">;

/** An operation. Without `result`, its outcome is unknown. */
export type Call =
  | { readonly type: "add"; readonly body: string; result?: number }
  | { readonly type: "claim"; result?: SeenJob | null }
  | { readonly type: "ack"; readonly id: number; result?: boolean }
  | { readonly type: "stats"; result?: Stats };

type Recorded = Call & { readonly invokedAt: number; returnedAt: number };

/** The number of jobs that were ever added, and how many of them were claimed. */
interface Counts {
  readonly added: number;
  readonly claimed: number;
}

/** An operation with its result. `rank` is the position of a job in the queue. */
type Effect =
  | { readonly type: "add" | "claim"; readonly rank: number }
  | { readonly type: "empty" }
  | { readonly type: "stats"; readonly counts: Counts };

/** An operation that has begun. */
export interface Begun {
  /** Records that the operation has returned. Set its `result` before the check. */
  returned(): void;
  /** Records that the operation certainly has no effect. */
  failed(): void;
}

/** Records the operations of all clients on one deployment. */
export class QueueHistory {
  readonly #calls = new Map<Call, { invokedAt: number; returnedAt: number }>();
  /** The jobs that the deployment has from a backup, oldest first. */
  readonly #restored: readonly SeenJob[];
  readonly #initial: Counts;
  #clock = 0;

  /** @param claimed How many of the restored jobs were already claimed. */
  constructor(restored: readonly SeenJob[] = [], claimed = 0) {
    this.#restored = restored;
    this.#initial = { added: restored.length, claimed };
  }

  /** All operations, except those that certainly have no effect. */
  get calls(): Recorded[] {
    return [...this.#calls].map(([call, times]) => ({ ...call, ...times }));
  }

  /** Records that an operation begins. */
  begin(call: Call): Begun {
    const times = { invokedAt: ++this.#clock, returnedAt: Infinity };
    this.#calls.set(call, times);
    return {
      returned: () => times.returnedAt = ++this.#clock,
      failed: () => this.#calls.delete(call),
    };
  }

  /**
   * Returns the violations of a history that ends with an empty queue.
   *
   * @param dead The dead letters at the end.
   */
  check(dead: readonly SeenJob[]): string[] {
    const { calls } = this;
    const jobs = this.#jobs(dead);
    const violations = [
      ...checkJobs(calls, jobs, this.#restored),
      ...checkAcks(calls, jobs.slice(this.#initial.claimed), dead),
    ];
    if (violations.length > 0) return violations;
    const verdict = checkLinearizable(
      effectsOf(calls, jobs, this.#initial.claimed),
      { initial: this.#initial, step, key: JSON.stringify },
    );
    return verdict === "linearizable" ? [] : [`the history is ${verdict}`];
  }

  /** Returns the history of a deployment that has these numbers from a backup. */
  restore(
    dead: readonly SeenJob[],
    stats: Stats,
  ): QueueHistory {
    const { added, claimed } = countsOf(stats);
    return new QueueHistory(this.#jobs(dead).slice(0, added), claimed);
  }

  /** Returns all jobs that the queue ever had, oldest first. */
  #jobs(dead: readonly SeenJob[]): SeenJob[] {
    const seen = [
      ...this.#restored.slice(0, this.#initial.claimed),
      ...claimedJobs(this.calls),
      ...dead,
    ].map(({ id, body }) => [`${id} ${body}`, { id, body }] as const);
    return [...new Map(seen).values()].sort((a, b) => a.id - b.id);
  }
}

function claimedJobs(calls: readonly Call[]): SeenJob[] {
  return calls.flatMap((call) => call.type === "claim" && call.result || []);
}

function countsOf(stats: Stats): Counts {
  const claimed = stats.claimed + stats.done + stats.dead;
  return { added: claimed + stats.ready, claimed };
}

/** Finds jobs that were lost, duplicated or invented. */
function checkJobs(
  calls: readonly Call[],
  jobs: readonly SeenJob[],
  restored: readonly SeenJob[],
): string[] {
  const added = new Map<string, number | undefined>([
    ...restored.map(({ body, id }) => [body, id] as const),
    ...calls.filter((call) => call.type === "add")
      .map(({ body, result }) => [body, result] as const),
  ]);
  const violations: string[] = [];
  for (const { body, id } of jobs) {
    const expected = added.get(body) ?? id;
    if (added.delete(body) && expected === id) continue;
    violations.push(`job ${id} with the body ${body} was not added as such`);
  }
  for (const [body, id] of added) {
    if (id !== undefined) violations.push(`job ${id} (${body}) was lost`);
  }
  return violations;
}

/**
 * A job must be a dead letter if and only if no acknowledgement took effect.
 */
function checkAcks(
  calls: readonly Call[],
  jobs: readonly SeenJob[],
  dead: readonly SeenJob[],
): string[] {
  const acks = new Map(
    calls.filter((call) => call.type === "ack").map((it) => [it.id, it.result]),
  );
  const deadIds = new Set(dead.map(({ id }) => id));
  return jobs.flatMap(({ id }) => {
    const isAcked = acks.has(id) ? acks.get(id) : false;
    if (isAcked !== deadIds.has(id)) return [];
    return isAcked
      ? `job ${id} was acknowledged, but is a dead letter`
      : `job ${id} is done without an acknowledgement`;
  });
}

/** Returns the operations that took effect, each with its result. */
function effectsOf(
  calls: readonly Recorded[],
  jobs: readonly SeenJob[],
  firstRank: number,
): TimedOperation<Effect, void>[] {
  const ranks = new Map(jobs.map(({ body }, rank) => [body, rank]));
  const received = new Set(claimedJobs(calls).map(({ body }) => body));
  // These jobs went to claims with an unknown outcome. Such a claim may take
  // effect at any later time, so the earliest ones explain the most.
  const unreceived = jobs.slice(firstRank)
    .filter(({ body }) => !received.has(body));
  const effectOf = (call: Call): Effect | undefined => {
    if (call.type === "ack") return undefined;
    if (call.type === "stats") {
      return call.result && { type: "stats", counts: countsOf(call.result) };
    }
    if (call.result === null) return { type: "empty" };
    const job = call.type === "add" ? call : call.result ?? unreceived.shift();
    const rank = job && ranks.get(job.body);
    return rank === undefined ? undefined : { type: call.type, rank };
  };
  return calls.flatMap((call) => {
    const input = effectOf(call);
    const { invokedAt, returnedAt } = call;
    return input ? { input, output: undefined, invokedAt, returnedAt } : [];
  });
}

const step: SequentialModel<Counts, Effect, void>["step"] = (state, effect) => {
  const { added, claimed } = state;
  switch (effect.type) {
    case "add":
      return effect.rank === added ? { added: added + 1, claimed } : undefined;
    case "claim":
      return effect.rank === claimed && claimed < added
        ? { added, claimed: claimed + 1 }
        : undefined;
    case "empty":
      return added === claimed ? state : undefined;
    case "stats":
      return effect.counts.added === added && effect.counts.claimed === claimed
        ? state
        : undefined;
  }
};
