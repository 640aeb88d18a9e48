/**
 * Symptom: after a partition, a member applied commands that its group had
 * never committed, and missed committed ones.
 *
 * Cause: a leader can quiesce its group while some members are
 * disconnected. The leader's message told even those members to commit their
 * whole log if it was as long as the leader's log. This is correct only for
 * members that have acknowledged all entries. The others may have entries of an
 * earlier leader.
 *
 * Why no test found it: the bug occurs only if the logs have the same length.
 * Also, the first message after the partition must be the one that quiesces the
 * group.
 */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  bytes,
  commands,
  FakeHostCluster,
} from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";

it("a disconnected member does not commit its own entries when the group quiesces", () => {
  const cluster = new FakeHostCluster(3, { config: { quiesceTicks: 20 } });
  const time = new Timeline(cluster);
  cluster.elect(1);
  cluster.drop = (m) => m.from === 1 || m.to === 1;
  // Member 1 appends two entries that are never committed. The new leader also
  // appends two, an empty entry and a command, so the logs have equal length.
  cluster.node(1).propose([bytes("lost"), bytes("lost")]);
  cluster.settle();
  time.until(() => leaders(cluster).some((id) => id !== 1), 100);
  const leader = leaders(cluster).find((id) => id !== 1) ?? 0;
  cluster.node(leader).propose([bytes("kept")]);
  cluster.settle();
  cluster.drop = (m) => m.type !== "quiesce" && (m.from === 1 || m.to === 1);
  time.until(() => cluster.node(leader).quiesced, 100);
  cluster.drop = () => false;
  cluster.node(leader).wake();
  time.pass(2);
  for (const { applied } of cluster.members.values()) {
    assertEquals(commands(applied), ["kept"]);
  }
});
