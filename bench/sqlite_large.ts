/**
 * Measures elections, pauses and memory while a database of 1 GB is saved, sent
 * and restored. Each runtime has one member, and takes each role in turn.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { IDS, MemberCluster } from "./member_cluster.ts";
import { prepareRuntime, withSqlite } from "./processes.ts";
import type { Context } from "./servers.ts";
import type { Cell, Table } from "./stats.ts";

const MEGABYTES = 1_000;
const NAMES = ["deno", "bun", "node"] as const;
/** A member that has missed entries then needs the snapshot. */
const SETUP = { trailing: 0 } as const;

/** Returns one row for each step. */
export async function measureLargeSqlite(context: Context): Promise<Table[]> {
  const megabytes = context.isQuick ? MEGABYTES / 50 : MEGABYTES;
  const runtimes = NAMES.map((name) =>
    withSqlite(prepareRuntime(name, context.directory))
  );
  await using cluster = await MemberCluster.start(
    context,
    "sqliteMember",
    SETUP,
    runtimes,
  );
  const askAll = async (action: string) =>
    z.array(z.number()).parse(
      await Promise.all(IDS.map((id) => cluster.ask(id, action))),
    );
  const term = async () => (await cluster.status(await cluster.leader())).term;
  const rows: Cell[][] = [];
  // The steps follow each other without a gap, so no pause is missed.
  const step = async (
    name: string,
    work: () => Promise<unknown>,
    writer?: number,
  ) => {
    const oldTerm = await term();
    if (writer !== undefined) await cluster.ask(writer, "startUpdates");
    const startedAt = performance.now();
    await work();
    await cluster.settle();
    const seconds = (performance.now() - startedAt) / 1_000;
    const writeMs = writer === undefined
      ? null
      : Math.round(z.number().parse(await cluster.ask(writer, "stopUpdates")));
    rows.push([
      ...[name, seconds, await term() - oldTerm, writeMs],
      ...(await askAll("pause")).map(Math.round),
      ...(await askAll("peakBytes")).map((bytes) =>
        Math.round(bytes / 2 ** 20)
      ),
    ]);
  };

  const first = await cluster.leader();
  await step(
    `write ${megabytes} MB`,
    () => cluster.ask(first, "fill", megabytes),
  );
  await step("snapshots on all", () => askAll("snapshot"), first);
  for (const id of IDS) {
    const name = NAMES[id - 1];
    const leader = id % IDS.length + 1;
    await cluster.ask(
      await cluster.leader(),
      "transferLeadership",
      (await cluster.status(leader)).id,
    );
    // The first write of a member copies the database, which has its own step.
    await cluster.ask(leader, "update");
    await step(`${name}: lag and install`, async () => {
      await cluster.stop(id);
      await cluster.ask(leader, "update");
      const index = z.number().parse(await cluster.ask(leader, "snapshot"));
      await cluster.restart(id, SETUP);
      await cluster.settle();
      if ((await cluster.status(id)).snapshotIndex < index) {
        throw new Error(`Cannot measure: ${name} caught up without a snapshot`);
      }
    }, leader);
    await step(`${name}: join`, async () => {
      await cluster.wipe(id);
      await cluster.restart(id, SETUP);
    }, leader);
    await step(`${name}: restart after a kill`, () => {
      process.kill(cluster.pid(id), "SIGKILL");
      return cluster.restart(id, SETUP);
    }, leader);
    await step(`${name}: first write`, () => cluster.ask(id, "update"), leader);
  }
  return [{
    title: "Large SQLite database",
    head: [
      ...["step", "took s", "elections", "slowest write ms"],
      ...NAMES.map((name) => `${name}: pause ms`),
      ...NAMES.map((name) => `${name}: MiB`),
    ],
    rows,
  }];
}
