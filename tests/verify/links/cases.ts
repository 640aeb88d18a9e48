/**
 * What `verify links` does to a cluster. `Cluster.check` verifies the terms, bytes
 * and values, so a case asserts only what is special to it.
 *
 * @module
 */
import assert from "node:assert/strict";
import { sleep, until } from "../../support/waiting.ts";
import { type Case, type Cluster, LEADER } from "./cluster.ts";

const MB = 1e6;
/** The default `maxEntryBytes`, less the encoding of the command. */
const LARGEST_BYTES = (8 << 20) - 256;
/** Longer than a transport remembers a peer that it does not use. */
const QUIET_MS = 11_000;

async function repeat(count: number, work: () => Promise<void>) {
  for (let done = 0; done < count; done++) await work();
}

/** Makes small writes until `work` ends. None may wait for the bulk data. */
async function writeBeside(
  work: Promise<unknown>,
  write: () => Promise<void>,
  limitMs = 2_000,
): Promise<string> {
  let isDone = false;
  let slowestMs = 0;
  const keepWriting = async () => {
    while (!isDone) {
      const startMs = performance.now();
      await write();
      slowestMs = Math.max(slowestMs, performance.now() - startMs);
      await sleep(100);
    }
  };
  await Promise.all([work.finally(() => isDone = true), keepWriting()]);
  const figure = `slowest small write ${slowestMs.toFixed(0)} ms`;
  assert(slowestMs < limitMs, figure);
  return figure;
}

/** Writes 4 MB while host 3 is down. */
async function leaveBehind(cluster: Cluster): Promise<void> {
  await cluster.stop(3);
  cluster.link(LEADER, 2).megabitsPerSecond = 100;
  await repeat(8, () => cluster.write(LEADER, MB / 2));
}

/** Interrupts two callers on host 2 that keep the links busy. */
function underLoad(interrupt: (cluster: Cluster) => Promise<void>): Case {
  return {
    transfers: 1,
    // Another leader uses other links for up to six commands. It returns the two
    // in flight once, because it has not seen the batch to which they are chained.
    interruptedBytes: (6 + 2) * MB,
    run(cluster) {
      const load = () => repeat(3, () => cluster.write(2, MB));
      const interruption = sleep(2_500).then(() => interrupt(cluster));
      return Promise.all([load(), load(), interruption]);
    },
  };
}

/** Silences one of the leader's two connections to host 2. */
function deadConnection(kind: "control" | "data"): Case {
  return {
    async run(cluster) {
      const { connections } = cluster.link(LEADER, 2);
      for (const it of connections) it.bytes = 0;
      await cluster.write(2, MB / 10);
      const connection = [...connections]
        .find(({ bytes }) => kind === (bytes > MB / 10 ? "data" : "control"));
      assert(connection !== undefined, `There is no ${kind} connection`);
      connection.isDead = true;
      await cluster.write(LEADER, 3 * MB);
    },
  };
}

export const CASES: Readonly<Record<string, Case>> = {
  "quiet": {
    async run(cluster) {
      await sleep(QUIET_MS);
      if (cluster.setup.idleMs !== undefined) {
        const isIdle = async () =>
          (await cluster.statuses()).every((it) => it.quiesced) &&
          cluster.link(LEADER, 2).connections.size === 0;
        await until(isIdle, { what: "see idle hosts", everyMs: 250 });
      }
      await cluster.write(LEADER, 3 * MB);
    },
  },
  "forwarded": { run: (cluster) => cluster.write(2, 4 * MB) },
  "largest": { run: (cluster) => cluster.write(2, LARGEST_BYTES) },
  "busy-followers": {
    async run(cluster) {
      // With `idleMs`, the groups quiesce while the commands are in transit.
      for (const id of [2, 3]) cluster.link(id, LEADER).megabitsPerSecond = 1;
      await Promise.all([
        cluster.write(2, 1.5 * MB),
        cluster.write(3, 1.5 * MB),
        sleep(4_000).then(() => cluster.write(LEADER, 100, { group: 2 })),
      ]);
    },
  },
  "catch-up": {
    async run(cluster) {
      await leaveBehind(cluster);
      cluster.start(3);
    },
  },
  "snapshot": {
    async run(cluster) {
      await leaveBehind(cluster);
      const index = await cluster.call(LEADER, "snapshot");
      cluster.start(3);
      const installed = until(async () => {
        const [status] = await cluster.call(3, "status");
        return status?.snapshotIndex === index;
      }, { what: "install the snapshot", everyMs: 250 });
      return await writeBeside(installed, () => cluster.write(LEADER, 20_000));
    },
  },
  "small-group": {
    run: (cluster) =>
      writeBeside(
        Promise.all(
          Array.from({ length: 12 }, () => cluster.write(LEADER, MB)),
        ),
        () => cluster.write(2, 100, { group: 2 }),
        // It waits for what the socket has buffered, but not for the backlog of 10 s.
        5_000,
      ),
  },
  "slow-follower": {
    async run(cluster) {
      const slow = cluster.link(LEADER, 3);
      slow.megabitsPerSecond = cluster.link(3, LEADER).megabitsPerSecond = 1;
      await repeat(6, () => cluster.write(LEADER, MB / 4));
      assert(slow.bytes < MB / 2, "The writes waited for the slow follower");
    },
  },
  "1-mbit": {
    megabitsPerSecond: 1,
    async run(cluster) {
      await cluster.write(2, MB, { timeoutMs: 10_000 });
      await cluster.write(3, 100);
    },
  },
  "dead-data": deadConnection("data"),
  "dead-control": deadConnection("control"),
  "transfer": underLoad((cluster) => cluster.call(LEADER, "transfer", 3)),
  "restart": underLoad(async (cluster) => {
    await cluster.stop(LEADER);
    cluster.start(LEADER);
  }),
};
