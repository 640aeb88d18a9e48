/**
 * Measures how costs grow with the number of members and groups, with the
 * latency of the network and the disk, and with the size of the state.
 *
 * @module
 */
import { mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import { encodedBytes, type LargeSetup } from "./large_machine.ts";
import { timed } from "./local_cluster.ts";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { prefixed, runBench, slowFlush } from "./processes.ts";
import type { Context } from "./servers.ts";
import { type Cell, spread, type Table, tableSchema } from "./stats.ts";

const GROUPS = [1, 100, 500, 1_000, 2_000, 4_000, 10_000];
/** More awake groups than this only take longer to show the same overload. */
const MAX_AWAKE = 4_000;
const ROWS = [0, 10_000, 100_000, 1_000_000];
/** Stands in for a disk that flushes faster than the real one. */
const TMPFS = "/dev/shm";
const SLOW_FLUSH_MS = 10;

/** Measures one dimension after the other. */
export async function measureScaling(context: Context): Promise<Table[]> {
  const counts = context.isQuick ? GROUPS.slice(0, 2) : GROUPS;
  return [
    await measureSetups(context),
    await measureInChild(context, "groups", {
      counts: counts.filter((count) => count <= MAX_AWAKE),
      quiesces: false,
    }),
    await measureInChild(context, "groups", { counts, quiesces: true }),
    await measureRestarts(context),
  ];
}

/** Each row differs from the first one in a single respect. */
async function measureSetups(context: Context): Promise<Table> {
  const usual = { members: 3, roundTripMs: 0 };
  const measure = (change: Partial<typeof usual>, where?: Partial<Context>) =>
    measureInChild({ ...context, ...where }, "group", { ...usual, ...change });
  const slow = prefixed(context.runtime, slowFlush(SLOW_FLUSH_MS));
  const tables = [
    await measure({}),
    await measure({ members: 5 }),
    await measure({ members: 7 }),
    await measure({ roundTripMs: 10 }),
    await measure({ roundTripMs: 50 }),
    await measure({}, { directory: TMPFS }),
    await measure({}, { runtime: slow }),
  ] as const;
  return { ...tables[0], rows: tables.flatMap(({ rows }) => rows) };
}

async function measureInChild(
  context: Context,
  command: string,
  setup: object,
): Promise<Table> {
  const { rounds, runtime, seconds } = context;
  const directory = await mkdtemp(join(context.directory, "scaling-"));
  const options = { ...setup, directory, rounds, seconds };
  try {
    return tableSchema.parse(await runBench(runtime, command, options));
  } finally {
    await rm(directory, { recursive: true });
  }
}

/** Measures the time from the start of a follower's process until it is ready. */
async function measureRestarts(context: Context): Promise<Table> {
  const setup: LargeSetup = { keys: "ascending", version: 1 };
  await using cluster = await MemberCluster.start(
    context,
    "largeMember",
    setup,
  );
  const rows: Cell[][] = [];
  let stored = 0;
  for (const count of context.isQuick ? ROWS.slice(0, 2) : ROWS) {
    const leader = await cluster.leader();
    const [follower = 0] = IDS.filter((id) => id !== leader);
    await cluster.ask(leader, "add", count - stored);
    stored = count;
    await cluster.settle();
    await cluster.ask(follower, "snapshot");
    const times: number[] = [];
    for (let round = 0; round < context.rounds; round++) {
      await cluster.stop(follower);
      times.push((await timed(() => cluster.restart(follower, setup))).ms);
    }
    const mib = count * encodedBytes(setup.keys, count) / 2 ** 20;
    rows.push([count, mib, spread(times)]);
  }
  const head = ["rows", "encoded MiB", "ms until ready"];
  return { title: "Restarts", head, rows };
}
