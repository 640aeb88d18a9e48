/**
 * Measures a machine of `defineMachine` with a million rows: the memory for a
 * row, and the longest pause of any member in each step of the table's life.
 *
 * @module
 */
import * as z from "zod";
import {
  encodedBytes,
  KEYS,
  type LargeSetup,
  STATE_CHECK_MS,
} from "./large_machine.ts";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { readResidentBytes } from "./processes.ts";
import type { Context } from "./servers.ts";
import type { Cell, Table } from "./stats.ts";
import { sleep } from "../tests/support/waiting.ts";

const ROWS = 1_000_000;

interface Life {
  /** A row of the table about memory. */
  readonly memory: readonly Cell[];
  readonly steps: readonly Step[];
}

interface Step {
  readonly name: string;
  readonly pauseMs: number;
  readonly seconds: number;
}

/** Measures a table with each kind of keys. */
export async function measureRows(context: Context): Promise<Table[]> {
  const rows = context.isQuick ? ROWS / 50 : ROWS;
  const lives: Life[] = [];
  for (const keys of KEYS) lives.push(await measureLife(context, keys, rows));
  return [{
    title: "Memory of rows",
    head: [
      ...["keys", "rows", "encoded bytes"],
      ...["more on the leader", "more on a follower", "more after a restart"],
      "resident bytes",
    ],
    rows: lives.map(({ memory }) => memory),
  }, {
    title: "Pauses",
    head: ["step", ...KEYS.flatMap((keys) => [`${keys}: pause ms`, "took s"])],
    rows: (lives[0]?.steps ?? []).map(({ name }, at) => [
      name,
      ...lives.flatMap(({ steps: { [at]: step } }) => [
        step?.pauseMs ?? null,
        step?.seconds ?? null,
      ]),
    ]),
  }];
}

async function measureLife(
  context: Context,
  keys: LargeSetup["keys"],
  rows: number,
): Promise<Life> {
  const setup: LargeSetup = { keys, version: 1 };
  await using cluster = await MemberCluster.start(
    context,
    "largeMember",
    setup,
  );
  const askAll = (action: string) =>
    Promise.all(cluster.ids.map((id) => cluster.ask(id, action)));
  const askLeader = async (action: string, input?: unknown) =>
    await cluster.ask(await cluster.leader(), action, input);
  const steps: Step[] = [];
  const step = async (name: string, work: () => Promise<unknown>) => {
    await askAll("pause");
    const startedAt = performance.now();
    await work();
    await cluster.settle();
    const seconds = (performance.now() - startedAt) / 1_000;
    const pauses = z.array(z.number()).parse(await askAll("pause"));
    steps.push({ name, pauseMs: Math.round(Math.max(...pauses)), seconds });
  };
  const bytesOf = async (id: number) =>
    z.number().parse(await cluster.ask(id, "memory"));

  const leader = await cluster.leader();
  const [follower = 0, absent = 0] = IDS.filter((id) => id !== leader);
  const emptyBytes = await bytesOf(follower);
  const residentBytes = () => readResidentBytes(cluster.pid(leader));
  const emptyResidentBytes = residentBytes();
  const encoded = encodedBytes(keys, rows);
  const overheadOf = async (id: number) =>
    Math.round((await bytesOf(id) - emptyBytes) / rows - encoded);

  await cluster.stop(absent);
  await step("write the rows", () => askLeader("add", rows));
  await step("take a snapshot", () => askAll("snapshot"));
  // This comes first, because counting the reachable bytes collects garbage.
  const resident = Math.round((residentBytes() - emptyResidentBytes) / rows);
  const overheads = [await overheadOf(leader), await overheadOf(follower)];
  await step("send and install it", () => cluster.restart(absent, setup));
  await step("restart", () => cluster.restart(follower, setup));
  overheads.push(await overheadOf(follower));
  await step("write single rows", () => askLeader("putTenth", rows));
  await step("browse all rows", () => askLeader("browse", rows));
  await step("compare the states", async () => {
    await askLeader("add", 1);
    await sleep(2 * STATE_CHECK_MS);
  });
  const upgraded: LargeSetup = { keys, version: 2 };
  await step("restart and check a new release", async () => {
    await cluster.restart(follower, upgraded);
  });
  await cluster.restart(absent, upgraded);
  // Without the last old member, a new one leads and begins the migration.
  await step("migrate all rows", async () => {
    await cluster.stop(leader);
    await askAll("migrated");
  });
  await step("restart and catch up", () => cluster.restart(leader, upgraded));
  await step("delete half as a range", () => askLeader("deleteHalf"));
  await step("`clear()`", () => askLeader("clear"));
  return { memory: [keys, rows, encoded, ...overheads, resident], steps };
}
