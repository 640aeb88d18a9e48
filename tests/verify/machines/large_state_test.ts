/** Real members with a large table. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { MAX_BATCH_CALLS } from "../../../src/codec/batch.ts";
import { until } from "../../support/waiting.ts";
import {
  IDS,
  type Service,
  startCluster,
} from "../../support/e2e/machines/cluster.ts";

const ROWS = 500_000;
const ROWS_PER_COMMAND = 5_000;

/**
 * Writes one booking after another during a snapshot. Returns the number of all
 * writes, and of those that began after the snapshot's state was captured and
 * ended before all of it was read.
 */
async function writeDuringSnapshot(service: Service) {
  const from = service.notifications.length;
  const isRead = () =>
    service.notifications.slice(from).some((output) =>
      output.type === "event" && output.event.type === "snapshotProgress" &&
      output.event.kind === "taking" && output.event.total !== null
    );
  const indexes = [];
  const snapshot = service.call("snapshot");
  do {
    const { id } = await service.call("pay", { ref: "pay", amount: 1 });
    indexes.push(Math.floor(id / MAX_BATCH_CALLS));
  } while (!isRead());
  const captured = await snapshot;
  const during = indexes.slice(0, -1).filter((index) => index > captured);
  return { all: indexes.length, during: during.length };
}

describe("a state with 500,000 rows", () => {
  it("accepts writes during a snapshot, transfers to a follower, survives a restart and is still checked for divergence", async () => {
    await using cluster = await startCluster("first");
    await cluster.stop([3]);
    const leader = await cluster.leader();
    let count = 0;
    for (; count < ROWS; count += ROWS_PER_COMMAND) {
      await leader.call("fill", ROWS_PER_COMMAND);
    }
    // The follower may pause for the whole snapshot if the machine is busy.
    await until(async () => {
      const { all, during } = await writeDuringSnapshot(leader);
      count += all;
      return during >= 3;
    });
    await cluster.member(3 - leader.id).call("snapshot");

    await cluster.start([3], "first");
    assert(cluster.member(3).hasInstalledSnapshot);
    await cluster.assertAgreement();

    await cluster.kill(IDS);
    await cluster.start(IDS, "first");
    await cluster.assertAgreement();
    for (const id of IDS) {
      const summary = await cluster.member(id).call("summary");
      assertEquals(summary, { count, total: count, limit: 100 });
    }
  });
});
