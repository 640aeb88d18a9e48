/**
 * The process of `workers.ts`, and its worker threads.
 *
 * @module
 */
import { strictEqual } from "node:assert";
import { join } from "node:path";
import process from "node:process";
import { isMainThread, Worker } from "node:worker_threads";
import { defineMachine } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { TcpTransport } from "@balsa/raft/transports/tcp";
import { runWorker, WorkerHost } from "@balsa/raft/workers";
import * as z from "zod";
import { freePorts } from "../tests/support/ports.ts";
import { until } from "../tests/support/waiting.ts";
import { type LoadFigures, measureCalls } from "./load.ts";
import { sum } from "./stats.ts";

const CALLERS_PER_GROUP = 8;
/** On a slow computer, the first calls can exceed the default timeout. */
const LONG_TIMEOUT = { timeoutMs: 60_000 };

const OPTIONS = z.object({
  directory: z.string(),
  hosts: z.int(),
  workers: z.int(),
  groups: z.int(),
  steps: z.int(),
  rounds: z.int(),
  seconds: z.number(),
  warmupSeconds: z.number(),
});
type Options = z.infer<typeof OPTIONS>;

const machines = {
  counter: defineMachine({
    state: { count: 0 },
    commands: {
      add: {
        input: z.int(),
        run(state, steps) {
          let hash = ++state.count;
          for (let at = 0; at < steps; at++) {
            hash = Math.imul(hash ^ at, 16_777_619);
          }
          return hash;
        },
      },
    },
    queries: { count: (state) => state.count },
  }),
};

/** Starts the groups. Returns a function that measures and checks one round. */
async function startGroups(
  options: Options,
): Promise<(seconds: number) => Promise<LoadFigures>> {
  const members = (await freePorts(options.hosts))
    .map((port, at) => ({ id: at + 1, address: `127.0.0.1:${port}` }));
  const hosts = await Promise.all(
    members.map(({ address, id }) =>
      WorkerHost.start<typeof machines>({
        deployment: "bench",
        address,
        workers: options.workers,
        newWorker: () => new Worker(new URL(import.meta.url)),
        transport: new TcpTransport(),
        data: join(options.directory, `${id}`),
        log: false,
      })
    ),
  );
  const leaders = await Promise.all(
    Array.from({ length: options.groups }, async (_, at) => {
      const group = { group: at + 1, members, machine: "counter" } as const;
      const started = await Promise.all(
        hosts.map((host, at) => host.startGroup({ ...group, id: at + 1 })),
      );
      return await until(
        () => started.find((it) => it.status().role === "leader"),
        { what: "elect a leader", everyMs: 50 },
      );
    }),
  );
  let acknowledged = 0;
  const callers = leaders.flatMap(({ commands }) =>
    Array.from({ length: CALLERS_PER_GROUP }, () => async () => {
      await commands.add(options.steps, LONG_TIMEOUT);
      acknowledged++;
    })
  );
  return async (seconds) => {
    const figures = await measureCalls(callers, { seconds });
    const counts = await Promise.all(leaders.map((it) => it.queries.count()));
    strictEqual(sum(counts), acknowledged);
    return figures;
  };
}

async function measureRounds(options: Options): Promise<LoadFigures[]> {
  const measure = await startGroups(options);
  await measure(options.warmupSeconds);
  const rounds = [];
  while (rounds.length < options.rounds) {
    rounds.push(await measure(options.seconds));
  }
  return rounds;
}

if (isMainThread) {
  const result = await measureRounds(
    OPTIONS.parse(JSON.parse(process.argv[3] ?? "")),
  );
  process.stdout.write(
    `result ${JSON.stringify(result)}\n`,
    () => process.exit(0),
  );
} else {
  runWorker({
    machines,
    storage: (worker, directory: string) =>
      new WalStorage({ directory: join(directory, `${worker}`) }),
    transport: () => new TcpTransport({ listen: false }),
  });
}
