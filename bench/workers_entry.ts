/**
 * The process of a subject of `workers.ts`, and its worker threads.
 *
 * @module
 */
import { strictEqual } from "node:assert";
import { join } from "node:path";
import process from "node:process";
import { isMainThread, Worker } from "node:worker_threads";
import { defineMachine, type GroupOf, RaftHost, Table } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { runWorker, WorkerHost } from "@balsa/raft/workers";
import * as z from "zod";
import { freePorts } from "../tests/support/ports.ts";
import { type LoadFigures, measureCalls } from "./load.ts";
import { serveActions } from "./member_process.ts";

const GROUPS = 32;
const HASH_STEPS = 250_000;
const VALUE_BYTES = 64 << 10;
/** On a slow computer, the first calls can exceed the default timeout. */
const LONG_TIMEOUT = { timeoutMs: 60_000 };

const OPTIONS = z.object({ directory: z.string(), workers: z.int() });
const LOAD = z.object({
  work: z.enum(["add", "hash", "put", "read"]),
  callers: z.int(),
  count: z.int().default(Infinity),
  seconds: z.number().default(Infinity),
});

function hash(steps: number): number {
  let result = 0;
  for (let at = 0; at < steps; at++) {
    result = Math.imul(result ^ at, 16_777_619);
  }
  return result;
}

/** Every command increments `count`, which reveals lost and duplicate calls. */
const newStore = defineMachine({
  state: { count: 0, rows: new Table<number, Uint8Array>() },
  commands: {
    add: { run: (state) => ++state.count },
    hash: {
      input: z.int(),
      run(state, steps) {
        state.count++;
        return hash(steps);
      },
    },
    put: {
      input: z.instanceof(Uint8Array),
      run(state, value) {
        state.rows.set(state.count++ % 8, value);
        return value.length;
      },
    },
  },
  queries: { count: (state) => state.count },
});
const machines = { store: newStore };

type Member = Pick<GroupOf<typeof newStore>, "commands" | "queries" | "ready">;
interface Group {
  readonly member: Member;
  /** Number of commands that were sent to the group. */
  sent: number;
}

/** Starts a `RaftHost` if `workers` is 0. Returns a function that adds a group. */
async function startHost(
  { directory, workers }: z.infer<typeof OPTIONS>,
): Promise<(group: number) => Promise<Member>> {
  const address = `127.0.0.1:${(await freePorts(1))[0]}`;
  const transport = new TcpTransport({ insecure: true });
  const common = {
    deployment: "bench",
    address,
    transport,
    log: false,
  } as const;
  const member = { id: 1, members: [{ id: 1, address }] };
  if (workers === 0) {
    const storage = new WalStorage({ directory });
    const host = await RaftHost.start({ ...common, storage });
    return (group) =>
      host.startGroup({ ...member, group, machine: newStore() });
  }
  const host = await WorkerHost.start<typeof machines>({
    ...common,
    workers,
    newWorker: () => new Worker(new URL(import.meta.url)),
    data: directory,
  });
  return (group) => host.startGroup({ ...member, group, machine: "store" });
}

/** Spreads the callers evenly over the groups, and checks the results. */
async function measure(
  groups: readonly Group[],
  { callers, work, ...limit }: z.infer<typeof LOAD>,
): Promise<LoadFigures> {
  const expectedHash = hash(HASH_STEPS);
  const calls = {
    async add(group: Group) {
      group.sent++;
      await group.member.commands.add(undefined, LONG_TIMEOUT);
    },
    async hash(group: Group) {
      group.sent++;
      const result = await group.member.commands.hash(HASH_STEPS, LONG_TIMEOUT);
      strictEqual(result, expectedHash);
    },
    async put(group: Group) {
      // The value differs from the stored one, so that no write can be skipped.
      const value = new Uint8Array(VALUE_BYTES).fill(group.sent++ % 251);
      const length = await group.member.commands.put(value, LONG_TIMEOUT);
      strictEqual(length, VALUE_BYTES);
    },
    async read(group: Group) {
      strictEqual(await group.member.queries.count(), group.sent);
    },
  };
  const figures = await measureCalls(
    Array.from({ length: callers }, (_, at) => groups[at % GROUPS] as Group)
      .map((group) => () => calls[work](group)),
    limit,
  );
  await Promise.all(groups.map(calls.read));
  return figures;
}

if (isMainThread) {
  const options = OPTIONS.parse(JSON.parse(process.argv[3] ?? ""));
  const startGroup = await startHost(options);
  const groups: Group[] = [];
  while (groups.length < GROUPS) {
    groups.push({ member: await startGroup(groups.length + 1), sent: 0 });
  }
  await Promise.all(groups.map(({ member }) => member.ready));
  await serveActions({
    load: (load) => measure(groups, LOAD.parse(load)),
    memory: () => process.memoryUsage.rss(),
  }, (result) => process.stdout.write(`reply ${JSON.stringify(result)}\n`));
} else {
  runWorker({
    machines,
    storage: (worker, directory: string) =>
      new WalStorage({ directory: join(directory, `${worker}`) }),
    transport: () => new TcpTransport({ insecure: true, listen: false }),
  });
}
