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

const JOB = z.object({
  id: z.int(),
  body: z.string(),
  maxAttempts: z.int(),
  attempts: z.int(),
  status: z.enum(["ready", "claimed", "dead"]),
  claim: z.object({ token: z.string(), timer: z.string() }).optional(),
});

export type Job = z.infer<typeof JOB>;
/** A claimed job. Only the worker with the token can acknowledge it. */
export type Claim = Job & { token: string };

export const newQueue = defineMachine({
  state: {
    // Ids increase, so the first row with each status is its oldest job.
    jobs: new Table({
      key: z.int(),
      row: JOB,
      indexes: { byStatus: { on: ["status", "id"] } },
    }),
    done: 0,
  },
  event: z.object({
    type: z.enum(["added", "claimed", "expired", "done", "dead"]),
    id: z.int(),
  }),
  tasks: { alert: { input: z.string() } },
  commands: {
    add: {
      input: z.strictObject({
        body: z.string().max(65_536).regex(/\S/, "must not be empty"),
        maxAttempts: z.int().min(1).default(3),
      }),
      run({ jobs }, input, ctx) {
        const id = ctx.id;
        jobs.set(id, { ...input, id, attempts: 0, status: "ready" });
        ctx.emit({ type: "added", id });
        return id;
      },
    },
    claim: {
      input: z.strictObject({
        visibilityMs: z.int().min(1).max(DAY_MS).default(30_000),
      }),
      run({ jobs }, { visibilityMs }, ctx) {
        const [job] = jobs.index("byStatus").values({ prefix: ["ready"] });
        if (job === undefined) return null;
        job.attempts++;
        job.status = "claimed";
        const timer = ctx.after(visibilityMs, "expire", job.id);
        job.claim = { token: crypto.randomUUID(), timer };
        ctx.emit({ type: "claimed", id: job.id });
        return { ...job, token: job.claim.token };
      },
    },
    ack: {
      // A worker may pass its whole claim, which z.object would refuse.
      input: z.looseObject({ id: z.int(), token: z.string() }),
      run(state, { id, token }, ctx) {
        const claim = state.jobs.get(id)?.claim;
        if (claim?.token !== token) {
          throw new HandlerError("lost", `The claim on job ${id} has ended`);
        }
        ctx.cancel(claim.timer);
        state.jobs.delete(id);
        state.done++;
        ctx.emit({ type: "done", id });
      },
    },
    // The timer of a claim runs this command.
    expire: {
      input: z.int(),
      run({ jobs }, id, ctx) {
        const job = jobs.get(id);
        if (job?.claim === undefined) return;
        delete job.claim;
        const isDead = job.attempts >= job.maxAttempts;
        job.status = isDead ? "dead" : "ready";
        if (isDead) ctx.after(0, "alert", `Job ${id} is a dead letter`);
        ctx.emit({ type: isDead ? "dead" : "expired", id });
      },
    },
  },
  queries: {
    stats: ({ done, jobs }) => ({
      ready: jobs.index("byStatus").count({ prefix: ["ready"] }),
      claimed: jobs.index("byStatus").count({ prefix: ["claimed"] }),
      dead: jobs.index("byStatus").count({ prefix: ["dead"] }),
      done,
    }),
    list: {
      input: z.strictObject({
        status: JOB.shape.status.exclude(["claimed"]), // Those hold tokens.
        after: z.string().optional(), // The `next` of the previous page
        limit: z.int().min(1).max(100).default(100),
      }),
      run: ({ jobs }, { after, limit, status }) =>
        jobs.index("byStatus")
          .page({ prefix: [status], after, limit, allowPartial: true }),
    },
    cursor: (_state, _input, { cursor }) => cursor, // For readers of the feed
  },
});
