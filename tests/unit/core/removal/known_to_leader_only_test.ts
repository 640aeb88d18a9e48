/**
 * Symptom: one of four voters was removed, received the notice and stopped.
 * Then the leader was lost. The other two were a quorum of the three remaining
 * voters and had the removal in their logs, but did not know that it was
 * committed, so they waited forever for a third vote.
 *
 * Cause: the leader sent the notice as soon as it had applied the removal
 * itself. At that time, no other remaining member knew that the removal was
 * committed. The flush on the leader's disk did not help after the loss of the
 * leader.
 *
 * Found by: the simulator, seed 5857, with only a quorum alive at the end.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { MemberId } from "../../../../src/core/mod.ts";
import { FakeHostCluster } from "../../../support/core/cluster.ts";
import { Timeline } from "../timeline.ts";

/**
 * Removes member 4. The acknowledgement of member 4 itself commits the removal.
 * Member 3 receives nothing. Member 2 receives the removal, but does not learn
 * that the removal is committed.
 */
function withRemoval(): FakeHostCluster {
  const cluster = new FakeHostCluster(4);
  cluster.elect(1);
  new Timeline(cluster).pass(2);
  cluster.drop = (message) =>
    message.to === 3 ||
    message.to === 2 && message.type === "appendEntries" &&
      message.commitIndex >= 2;
  cluster.node(1).proposeConfChange({
    transition: "auto",
    steps: [{ type: "remove", id: 4 }],
  });
  cluster.settle();
  assertEquals(cluster.node(1).conf.voters, [1, 2, 3]);
  assertEquals(cluster.node(2).conf.voters, [1, 2, 3, 4]);
  return cluster;
}

/**
 * Runs members 2, 3 and 4 without the leader. A member stops when it learns of
 * its removal.
 */
function passWithoutLeader(cluster: FakeHostCluster): void {
  const time = new Timeline(cluster);
  const isDead = (id: MemberId) =>
    id === 1 || cluster.node(id).removal !== null;
  cluster.network = [];
  cluster.drop = ({ from, to }) => isDead(from) || isDead(to);
  for (let i = 0; i < 150; i++) {
    time.pass(1, [2, 3, 4].filter((id) => !isDead(id)));
  }
}

describe("a removal whose commit is known only to the leader and the removed member", () => {
  it("does not block an election after the leader fails (H77, H79)", () => {
    const cluster = withRemoval();
    passWithoutLeader(cluster);
    assert([2, 3].some((id) => cluster.node(id).role === "leader"));
    for (const id of [2, 3]) {
      assertEquals(cluster.node(id).conf.voters, [1, 2, 3]);
    }
    assertEquals(cluster.node(4).removal, { reason: "removed", version: 1 });
  });

  it("stops the removed member once another voter knows of the commit (§4.2.3)", () => {
    const cluster = withRemoval();
    cluster.drop = ({ to }) => to === 3;
    new Timeline(cluster).until(() => cluster.node(4).removal !== null, 2);
    assertEquals(cluster.node(2).conf.voters, [1, 2, 3]);
    passWithoutLeader(cluster);
    assert([2, 3].some((id) => cluster.node(id).role === "leader"));
  });

  it("is not reported to the removed member before another voter knows of the commit, even if the removed member campaigns", () => {
    const cluster = withRemoval();
    cluster.node(1).step({
      type: "requestPreVote",
      from: 4,
      to: 1,
      term: 2,
      lastLogIndex: 2,
      lastLogTerm: 1,
    });
    cluster.settle();
    assertEquals(cluster.node(4).removal, null);
    assertEquals(cluster.node(1).role, "leader");
  });
});
