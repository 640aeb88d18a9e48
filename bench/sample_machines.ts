/**
 * A counter and a job queue, each with `defineMachine` and as a class. Both forms
 * check the same inputs, return the same results and emit the same events.
 *
 * @module
 */
import {
  type CommittedCommand,
  defineMachine,
  type DueCommands,
  type SnapshotSource,
  type StateMachine,
  Table,
} from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import * as z from "zod";
import type { Place, Served } from "./member_process.ts";
import { rate } from "./stats.ts";

/** The sample machines. */
export const SAMPLES = ["counter", "queue"] as const;
/** How a machine is written and called. */
export const FORMS = ["class", "class, session", "defineMachine"] as const;

/** Selects what a member runs. */
export interface SampleSetup {
  readonly sample: typeof SAMPLES[number];
  readonly form: typeof FORMS[number];
}

const CALLERS = 256;
/** Number of jobs that wait in the queue all the time. */
const BACKLOG = 10_000;
const BODY = "b".repeat(64);
const VISIBLE_IN_MS = 30_000;

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
});

class Counter implements StateMachine<number, number, null, number> {
  readonly command = z.int();
  #total = 0;

  apply(entries: readonly CommittedCommand<number>[]): number[] {
    return entries.map(({ command }) => this.#total += command);
  }

  query(): number {
    return this.#total;
  }

  snapshot(): SnapshotSource {
    return jsonSnapshot(this.#total);
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.#total = JSON.parse(await textOf(chunks));
  }
}

const Add = z.object({ body: z.string() });
const Claim = z.object({ visibleInMs: z.int() });
const Receipt = z.object({ id: z.int(), token: z.string() });
type Receipt = z.infer<typeof Receipt>;

interface Job {
  readonly body: string;
  readonly addedAt: number;
  token: string | null;
}

const newQueue = defineMachine({
  state: {
    jobs: new Table<number, Job & { timer: string | null }>(),
    ready: new Table<number, true>(),
    done: 0,
  },
  event: z.object({ type: z.enum(["added", "done"]), id: z.int() }),
  commands: {
    add: {
      input: Add,
      run(state, { body }, { emit, index: id }) {
        const addedAt = Date.now();
        state.jobs.set(id, { body, addedAt, token: null, timer: null });
        state.ready.set(id, true);
        emit({ type: "added", id });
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

/** A class is deterministic, so the caller supplies the time and the token. */
const QueueCommand = z.discriminatedUnion("type", [
  Add.extend({ type: z.literal("add"), now: z.int() }),
  Claim.extend({ type: z.literal("claim"), token: z.string() }),
  Receipt.extend({ type: z.literal("expire") }),
  Receipt.extend({ type: z.literal("ack") }),
]);
type QueueCommand = z.infer<typeof QueueCommand>;
type QueueResult = number | boolean | Receipt & { body: string } | null;

class Queue implements StateMachine<QueueCommand, QueueResult, null, number> {
  readonly command = QueueCommand;
  #jobs = new Map<number, Job>();
  #ready: number[] = [];
  /** All claims have the same timeout, so the first one expires first. */
  #claims = new Map<number, { token: string; dueAt: number }>();
  #done = 0;

  apply(entries: readonly CommittedCommand<QueueCommand>[]): QueueResult[] {
    return entries.map(({ command, index }) => this.#run(command, index));
  }

  eventsOf(command: QueueCommand): QueueCommand[] {
    return command.type === "add" || command.type === "ack" ? [command] : [];
  }

  dueCommands(now: number): DueCommands<QueueCommand> {
    const commands: QueueCommand[] = [];
    for (const [id, { dueAt, token }] of this.#claims) {
      const leftMs = dueAt - Date.now();
      if (leftMs > 0) return { commands, nextAt: now + leftMs };
      commands.push({ type: "expire", id, token });
    }
    return { commands };
  }

  query(): number {
    return this.#done;
  }

  snapshot(): SnapshotSource {
    const state = [[...this.#jobs], this.#ready, [...this.#claims], this.#done];
    return jsonSnapshot(state);
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const [jobs, ready, claims, done] = JSON.parse(await textOf(chunks));
    this.#jobs = new Map(jobs);
    this.#ready = ready;
    this.#claims = new Map(claims);
    this.#done = done;
  }

  #run(command: QueueCommand, index: number): QueueResult {
    if (command.type === "add") {
      const { body, now } = command;
      this.#jobs.set(index, { body, addedAt: now, token: null });
      this.#ready.push(index);
      return index;
    }
    if (command.type === "claim") {
      const { token, visibleInMs } = command;
      const id = this.#ready.shift() ?? 0;
      const job = this.#jobs.get(id);
      if (job === undefined) return null;
      job.token = token;
      this.#claims.set(id, { token, dueAt: Date.now() + visibleInMs });
      return { id, token, body: job.body };
    }
    const { id, token, type } = command;
    if (this.#claims.get(id)?.token !== token) return false;
    this.#claims.delete(id);
    if (type === "expire") this.#ready.push(id);
    else {
      this.#jobs.delete(id);
      this.#done++;
    }
    return true;
  }
}

/** Returns a snapshot with one chunk of JSON. */
export function jsonSnapshot(state: unknown): SnapshotSource {
  const bytes = new TextEncoder().encode(JSON.stringify(state));
  return {
    async *chunks() {
      yield bytes;
    },
  };
}

/** Returns the text of a snapshot. */
export async function textOf(
  chunks: AsyncIterable<Uint8Array>,
): Promise<string> {
  const decoder = new TextDecoder();
  let text = "";
  for await (const chunk of chunks) {
    text += decoder.decode(chunk, { stream: true });
  }
  return text;
}

/** What the callers of a member do. */
interface Workload {
  readonly member: Served["member"];
  /** Runs once, before the first measurement. */
  readonly prepare?: () => Promise<unknown>;
  /** Each caller repeats this. */
  readonly work: () => Promise<unknown>;
  /** Number of commands in `work`. */
  readonly commands: number;
}

/** The calls of a queue in either form. */
interface QueueCalls {
  add(input: z.infer<typeof Add>): Promise<unknown>;
  claim(input: z.infer<typeof Claim>): Promise<QueueResult>;
  ack(input: Receipt): Promise<QueueResult>;
}

/** Starts a member whose action `load` returns its commands per second. */
export async function startSample(
  place: Place,
  { form, sample }: SampleSetup,
): Promise<Served> {
  const start = sample === "counter" ? startCounter : startQueue;
  const { commands, member, prepare, work } = await start(place, form);
  return {
    member,
    actions: {
      prepare: async () => void await prepare?.(),
      load: async (seconds) =>
        commands * await rate(work, CALLERS, z.number().parse(seconds)),
    },
  };
}

async function startCounter(
  place: Place,
  form: SampleSetup["form"],
): Promise<Workload> {
  if (form === "defineMachine") {
    const member = await startMember({ ...place, machine: newCounter() });
    return { member, work: () => member.commands.add(1), commands: 1 };
  }
  const member = await startMember({ ...place, machine: new Counter() });
  const caller = form === "class" ? member : member.session();
  return { member, work: () => caller.propose(1), commands: 1 };
}

async function startQueue(
  place: Place,
  form: SampleSetup["form"],
): Promise<Workload> {
  if (form === "defineMachine") {
    const member = await startMember({ ...place, machine: newQueue() });
    return queueWorkload(member, member.commands);
  }
  const member = await startMember({ ...place, machine: new Queue() });
  const caller = form === "class" ? member : member.session();
  const call = async (command: QueueCommand) =>
    (await caller.propose(command)).result;
  return queueWorkload(member, {
    add: ({ body }) => call({ type: "add", body, now: Date.now() }),
    claim: ({ visibleInMs }) =>
      call({ type: "claim", visibleInMs, token: crypto.randomUUID() }),
    ack: ({ id, token }) => call({ type: "ack", id, token }),
  });
}

function queueWorkload(member: Served["member"], queue: QueueCalls): Workload {
  const add = () => queue.add({ body: BODY });
  const work = async () => {
    await add();
    const job = await queue.claim({ visibleInMs: VISIBLE_IN_MS });
    const isDone = typeof job === "object" && job !== null &&
      await queue.ack({ id: job.id, token: job.token });
    if (!isDone) throw new Error("Cannot measure: the queue has lost a job");
  };
  const prepare = () => Promise.all(Array.from({ length: BACKLOG }, add));
  return { member, prepare, work, commands: 3 };
}
