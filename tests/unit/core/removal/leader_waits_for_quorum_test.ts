/**
 * Symptom: a leader removed itself, selected a successor and stopped. One of
 * the two remaining voters had started with an empty disk and did not have the
 * whole log yet. Such a member cannot vote for a candidate with more entries
 * (H80). No leader was ever elected, although all voters were running.
 *
 * Cause: the leader selected a successor with a complete log. It did not check
 * that enough other members could vote for the successor.
 *
 * Found by: the simulator, seed 19111.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { FakeHostCluster } from "../../../support/core/cluster.ts";
import { leaders, Timeline } from "../timeline.ts";

/**
 * Creates a cluster whose leader, member 1, has removed itself. Member 3 has
 * received no entries.
 */
function withRemovedLeader(): FakeHostCluster {
  const cluster = new FakeHostCluster(3);
  cluster.drop = ({ to, type }) =>
    to === 3 && (type === "appendEntries" || type === "requestVote");
  cluster.elect(1);
  new Timeline(cluster).pass(2);
  cluster.node(1).proposeConfChange({
    transition: "auto",
    steps: [{ type: "remove", id: 1 }],
  });
  cluster.settle();
  assertEquals(cluster.node(1).conf.voters, [2, 3]);
  return cluster;
}

describe("a leader that removed itself", () => {
  it("leads until a quorum of the others has all committed entries (§4.2.2)", () => {
    const cluster = withRemovedLeader();
    const time = new Timeline(cluster);
    assertEquals(cluster.node(3).lastIndex, 0);
    time.pass(4);
    assertEquals(leaders(cluster), [1]);
    cluster.drop = () => false;
    time.until(() => cluster.node(2).role === "leader", 10);
    time.until(() => cluster.node(1).removal !== null, 10);
    assertEquals(cluster.node(3).leader, 2);
  });

  it("stops leading after a time limit (H78)", () => {
    const cluster = withRemovedLeader();
    new Timeline(cluster).until(() => leaders(cluster).length === 0, 50);
  });
});
