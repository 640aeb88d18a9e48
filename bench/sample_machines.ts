/**
 * The machines of the library's benchmarks, and what their callers do.
 *
 * @module
 */
import { defineMachine, Table } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import * as z from "zod";
import type { Place, Served } from "./member_process.ts";

export const SAMPLES = ["counter", "rows", "queue"] as const;
export type Sample = typeof SAMPLES[number];

/** `go/raft.go` writes the same keys in the same order. */
const KEYS = 10_000;
const KEY_STRIDE = 7_919;
/** Number of jobs that wait in the queue all the time. */
const BACKLOG = 10_000;
const BODY = "b".repeat(64);
const VISIBLE_IN_MS = 30_000;

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
});

// The log holds a command's changes, so only stored bytes are replicated.
const newRows = defineMachine({
  state: { rows: new Table<number, Uint8Array>() },
  commands: {
    put: {
      input: z.tuple([z.int(), z.instanceof(Uint8Array)]),
      run: (state, [key, value]) => void state.rows.set(key, value),
    },
  },
});

const Add = z.object({ body: z.string() });
const Claim = z.object({ visibleInMs: z.int() });
const Receipt = z.object({ id: z.int(), token: z.string() });

interface Job {
  readonly body: string;
  readonly addedAt: number;
  token: string | null;
  timer: string | null;
}

const newQueue = defineMachine({
  state: {
    jobs: new Table<number, Job>(),
    ready: new Table<number, true>(),
    done: 0,
  },
  event: z.object({ type: z.enum(["added", "done"]), id: z.int() }),
  commands: {
    add: {
      input: Add,
      run(state, { body }, ctx) {
        const id = ctx.id;
        const addedAt = Date.now();
        state.jobs.set(id, { body, addedAt, token: null, timer: null });
        state.ready.set(id, true);
        ctx.emit({ type: "added", id });
        return id;
      },
    },
    claim: {
      input: Claim,
      run(state, { visibleInMs }, ctx) {
        const [id = 0] = state.ready.first() ?? [];
        const job = state.jobs.get(id);
        if (job === undefined) return null;
        const token = job.token = crypto.randomUUID();
        state.ready.delete(id);
        job.timer = ctx.after(visibleInMs, "expire", { id, token });
        return { id, token, body: job.body };
      },
    },
    expire: {
      input: Receipt,
      run(state, { id, token }) {
        if (state.jobs.get(id)?.token === token) state.ready.set(id, true);
      },
    },
    ack: {
      input: Receipt,
      run(state, { id, token }, ctx) {
        const job = state.jobs.get(id);
        if (job?.token !== token || job.timer === null) return false;
        if (!ctx.cancel(job.timer)) return false;
        state.jobs.delete(id);
        state.done++;
        ctx.emit({ type: "done", id });
        return true;
      },
    },
  },
});

interface Workload {
  readonly member: Served["member"];
  /** Runs once, before the warm-up. */
  readonly prepare?: () => Promise<unknown>;
  /** Returns a function that makes a caller's next call. */
  readonly newCaller: () => () => Promise<unknown>;
}

/** Starts a member with each sample. */
export const START_SAMPLE: Readonly<
  Record<Sample, (place: Place, valueBytes: number) => Promise<Workload>>
> = {
  async counter(place) {
    const member = await startMember({ ...place, machine: newCounter() });
    return { member, newCaller: () => () => member.commands.add(1) };
  },

  async rows(place, valueBytes) {
    const member = await startMember({ ...place, machine: newRows() });
    let count = 0;
    const put = () => {
      const key = ++count * KEY_STRIDE % KEYS;
      // The value differs from the stored one, so that no write can be skipped.
      const value = new Uint8Array(valueBytes).fill(count % 251);
      return member.commands.put([key, value]);
    };
    return { member, newCaller: () => put };
  },

  async queue(place) {
    const member = await startMember({ ...place, machine: newQueue() });
    const { commands } = member;
    const add = () => commands.add({ body: BODY });
    async function* work(): AsyncGenerator<void> {
      for (;;) {
        await add();
        yield;
        const job = await commands.claim({ visibleInMs: VISIBLE_IN_MS });
        yield;
        if (!job || !await commands.ack({ id: job.id, token: job.token })) {
          throw new Error("Cannot measure: the queue has lost a job");
        }
        yield;
      }
    }
    return {
      member,
      prepare: async () => {
        for (let added = 0; added < BACKLOG; added += 200) {
          await Promise.all(Array.from({ length: 200 }, add));
        }
      },
      newCaller: () => {
        const calls = work();
        return () => calls.next();
      },
    };
  },
};
