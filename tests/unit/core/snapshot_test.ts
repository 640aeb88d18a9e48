import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { SnapshotMeta } from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster } from "../../support/core/cluster.ts";

/**
 * Returns a cluster in which member 3 has only entry 1, and the leader has
 * compacted its log through entry 3.
 */
function compactedPastMember3(): FakeHostCluster {
  const cluster = new FakeHostCluster(3);
  const leader = cluster.node(1);
  cluster.elect(1);
  cluster.drop = ({ to }) => to === 3;
  leader.propose([bytes("a"), bytes("b")]);
  cluster.settle();
  leader.compact({ index: 3, term: 1, conf: leader.conf }, 3);
  return cluster;
}

/** Lets a heartbeat pass. Returns the snapshots that it causes, which get lost. */
function loseSnapshots(cluster: FakeHostCluster): SnapshotMeta[] {
  const lost: SnapshotMeta[] = [];
  cluster.drop = (message) => {
    if (message.type === "installSnapshot") lost.push(message.snapshot);
    return message.type === "installSnapshot";
  };
  cluster.tick(1, 1);
  cluster.settle();
  return lost;
}

/** Returns the index at which the leader continues after such a report. */
function nextIndexAfterReport(ok: boolean): number | undefined {
  const cluster = compactedPastMember3();
  assertEquals(loseSnapshots(cluster).length, 1);
  cluster.node(1).reportSnapshot(3, ok);
  return cluster.node(1).status().progress.find(({ id }) => id === 3)
    ?.nextIndex;
}

describe("a leader that sends a snapshot", () => {
  it("includes the configuration at the snapshot's index, not the current one (H68, H69)", () => {
    const cluster = compactedPastMember3();
    const { conf } = cluster.node(1);
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 4 }],
    });
    cluster.settle();
    assertEquals(cluster.node(1).conf.learners, [4]);
    assertEquals(loseSnapshots(cluster), [{ index: 3, term: 1, conf }]);
  });

  it("continues after the snapshot if the transfer succeeds", () => {
    assertEquals(nextIndexAfterReport(true), 4);
  });

  it("continues after the last acknowledged entry if the transfer fails (H34, H75)", () => {
    assertEquals(nextIndexAfterReport(false), 2);
  });
});
