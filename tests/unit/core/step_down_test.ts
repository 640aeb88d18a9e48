import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  bytes,
  commands,
  FakeHostCluster,
} from "../../support/core/cluster.ts";

/** Member 1 leads in term 1, appends a command, and loses its quorum. */
function deposedLeader(): FakeHostCluster {
  const cluster = new FakeHostCluster(3);
  cluster.elect(1);
  cluster.drop = () => true;
  cluster.node(1).propose([bytes("uncommitted")]);
  for (let i = 0; i < 30 && cluster.node(1).role === "leader"; i++) {
    cluster.tick(1, 1);
  }
  assertEquals(cluster.node(1).role, "follower");
  return cluster;
}

describe("a leader that steps down", () => {
  it("keeps its vote for the rest of the term (H02)", () => {
    const { term, vote } = deposedLeader().node(1);
    assertEquals({ term, vote }, { term: 1, vote: 1 });
  });

  it("keeps its uncommitted entries, and commits them if it leads again (H22)", () => {
    const cluster = deposedLeader();
    assertEquals(cluster.node(1).lastIndex, 2);
    cluster.drop = () => false;
    cluster.elect(1);
    assertEquals(commands(cluster.member(2).applied), ["uncommitted"]);
  });
});

describe("a candidate that is refused by the leader of a newer term", () => {
  it("becomes a follower in that term (H17)", () => {
    const cluster = new FakeHostCluster(3, { terms: { 1: 4, 2: 4 } });
    cluster.drop = ({ to }) => to === 3;
    cluster.elect(1);
    cluster.drop = ({ to }) => to === 2;
    cluster.elect(3);
    const { role, term } = cluster.node(3);
    assertEquals({ role, term }, { role: "follower", term: 5 });
  });
});
