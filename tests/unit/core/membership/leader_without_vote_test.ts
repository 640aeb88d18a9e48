/**
 * Symptom: a leader with a slow disk removed itself from a group of two.
 * Although the remaining voter had all entries, those proposed before the
 * removal was applied were never committed.
 *
 * Cause: a leader recalculates the commit index after each change of the
 * voters. This step was missing after the change that removed the leader's own
 * vote (H40).
 *
 * Found by: review.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { bytes, FakeHostCluster } from "../../../support/core/cluster.ts";
import { PROFILE } from "../../../../src/core/profile.ts";

/**
 * Returns the commit index of a leader that has a slow disk and is no longer a
 * voter.
 */
function committed(stepDownOnRemoval: "handOver" | false): number {
  const cluster = new FakeHostCluster(2, {
    config: { [PROFILE]: { stepDownOnRemoval } },
  });
  cluster.elect(1);
  const leader = cluster.member(1);
  leader.node.proposeConfChange(
    { transition: "auto", steps: [{ type: "remove", id: 1 }] },
    { force: true },
  );
  leader.slowMachine = true;
  cluster.settle();
  leader.slowDisk = true;
  leader.node.propose([bytes("a"), bytes("b")]);
  cluster.settle();
  assertEquals([leader.node.commitIndex, leader.node.lastIndex], [2, 4]);
  leader.applyAll();
  leader.node.check();
  return leader.node.commitIndex;
}

describe("a leader that is no longer a voter", () => {
  it("immediately commits the entries that the remaining voters have (H40, H78)", () => {
    assertEquals(committed("handOver"), 4);
  });

  it("immediately commits the entries that the remaining voters have, even if it does not hand over the leadership", () => {
    assertEquals(committed(false), 4);
  });
});
