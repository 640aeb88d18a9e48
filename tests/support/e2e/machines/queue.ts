/**
 * A job queue with a table, a timer, events and a refusal. It runs in processes,
 * in a worker thread and in workerd.
 *
 * @module
 */
import * as z from "zod";
import {
  type DefinedMachine,
  defineMachine,
  HandlerError,
  Table,
} from "../../../../mod.ts";

/** Proves that its owner has claimed a job. */
export interface Claim {
  readonly id: number;
  readonly token: string;
}

/** A job that a worker has claimed. */
export interface Claimed extends Claim {
  readonly tags: Set<string>;
}

/** What has happened to a job, and in which term. */
export interface QueueEvent {
  readonly type: "added" | "claimed" | "expired" | "done";
  readonly id: number;
  readonly term: number;
}

interface Job {
  tags: Set<string>;
  claim?: { token: string; timer: string };
}

/** The type that an exported machine needs. */
export type Queue = DefinedMachine<
  {
    add(tags: Set<string> | string[]): number;
    claim(visibleInMs: number): Claimed | null;
    ack(claim: Claim): void;
    touch(): void;
  },
  { tags(): Map<number, Set<string>> },
  QueueEvent
>;

/** `expire` checks no token, so a timer that fired twice would show. */
export const newQueue: () => Queue = defineMachine({
  state: { jobs: new Table<number, Job>(), ready: new Table<number, true>() },
  event: z.object({
    type: z.enum(["added", "claimed", "expired", "done"]),
    id: z.int(),
    term: z.int(),
  }),
  commands: {
    add: {
      input: z.set(z.string()).or(z.array(z.string())),
      run({ jobs, ready }, tags, { emit, id, term }) {
        jobs.set(id, { tags: new Set(tags) });
        ready.set(id, true);
        emit({ type: "added", id, term });
        return id;
      },
    },
    claim: {
      input: z.int(),
      run({ jobs, ready }, visibleInMs, { after, emit, term }) {
        const [id = 0] = ready.keys({ limit: 1 });
        const job = jobs.get(id);
        if (job === undefined) return null;
        const token = crypto.randomUUID();
        job.claim = { token, timer: after(visibleInMs, "expire", id) };
        ready.delete(id);
        emit({ type: "claimed", id, term });
        return { id, token, tags: job.tags };
      },
    },
    expire: {
      input: z.int(),
      run({ jobs, ready }, id, { emit, term }) {
        delete jobs.get(id)?.claim;
        ready.set(id, true);
        emit({ type: "expired", id, term });
      },
    },
    ack: {
      input: z.object({ id: z.int(), token: z.string() }),
      run({ jobs }, { id, token }, { cancel, emit, term }) {
        const claim = jobs.get(id)?.claim;
        jobs.delete(id);
        if (claim?.token !== token) throw new HandlerError("lost", "Too late");
        cancel(claim.timer);
        emit({ type: "done", id, term });
      },
    },
    touch: { run() {} },
  },
  queries: {
    tags: ({ jobs }) => new Map([...jobs].map(([id, job]) => [id, job.tags])),
  },
});
