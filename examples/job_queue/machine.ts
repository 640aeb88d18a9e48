/**
 * A job queue with a visibility timeout and dead letters. A worker claims a job
 * and acknowledges it when it is done. If the timeout passes first, the job goes
 * to the next worker, or to the dead letters after its last attempt.
 *
 * @module
 */
import { defineMachine, HandlerError, Table } from "@balsa/raft";
import * as z from "zod";

const DAY_MS = 86_400_000;
const PAGE_SIZE = 100;

const JOB = z.object({
  id: z.int(),
  body: z.string(),
  maxAttempts: z.int(),
  attempts: z.int(),
});

export type Job = z.infer<typeof JOB>;
/** A claimed job. Only the worker with the token can acknowledge it. */
export type Claim = Job & { token: string };

export const newQueue = defineMachine({
  state: {
    // Ids increase, so the first row is the oldest job.
    ready: new Table({ key: z.int(), row: JOB }),
    claimed: new Table({
      key: z.int(),
      row: z.object({ job: JOB, token: z.string(), timer: z.string() }),
    }),
    dead: new Table({ key: z.int(), row: JOB }),
    done: 0,
  },
  event: z.object({
    type: z.enum(["added", "claimed", "expired", "done", "dead"]),
    id: z.int(),
  }),
  commands: {
    add: {
      input: z.object({
        body: z.string().max(65_536),
        maxAttempts: z.int().min(1).default(3),
      }),
      run(state, input, ctx) {
        const id = ctx.id;
        state.ready.set(id, { ...input, id, attempts: 0 });
        ctx.emit({ type: "added", id });
        return id;
      },
    },
    claim: {
      input: z.object({
        visibilityMs: z.int().min(1).max(DAY_MS).default(30_000),
      }),
      run(state, { visibilityMs }, ctx) {
        const oldest = state.ready.first();
        if (oldest === undefined) return null;
        const [id, job] = oldest;
        job.attempts++;
        const token = crypto.randomUUID();
        const timer = ctx.after(visibilityMs, "expire", id);
        state.ready.delete(id);
        state.claimed.set(id, { job, token, timer });
        ctx.emit({ type: "claimed", id });
        return { ...job, token };
      },
    },
    ack: {
      input: z.object({ id: z.int(), token: z.string() }),
      run(state, { id, token }, ctx) {
        const claim = state.claimed.get(id);
        if (claim?.token !== token) {
          throw new HandlerError("lost", `The claim on job ${id} has ended`);
        }
        ctx.cancel(claim.timer);
        state.claimed.delete(id);
        state.done++;
        ctx.emit({ type: "done", id });
      },
    },
    // The timer of a claim runs this command.
    expire: {
      input: z.int(),
      run(state, id, ctx) {
        const job = state.claimed.get(id)?.job;
        if (job === undefined) return;
        state.claimed.delete(id);
        const isDead = job.attempts >= job.maxAttempts;
        (isDead ? state.dead : state.ready).set(id, job);
        ctx.emit({ type: isDead ? "dead" : "expired", id });
      },
    },
  },
  queries: {
    stats: ({ claimed, dead, done, ready }, _, { cursor }) => ({
      cursor,
      ready: ready.size,
      claimed: claimed.size,
      done,
      dead: dead.size,
    }),
    deadLetters: {
      input: z.int().optional(),
      run: ({ dead }, after) => [...dead.values({ after, limit: PAGE_SIZE })],
    },
  },
});
