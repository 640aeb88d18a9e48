import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { MemberId } from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster } from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";
import type { ConfigOverrides } from "../../../src/core/config.ts";
import { PROFILE } from "../../../src/core/profile.ts";

/**
 * Creates a group led by member 1, whose disk does not complete further writes.
 */
function hanging(
  size: number,
  config: ConfigOverrides = {},
): [FakeHostCluster, Timeline] {
  const cluster = new FakeHostCluster(size, { config });
  cluster.elect(1);
  const time = new Timeline(cluster);
  time.pass(3);
  cluster.member(1).slowDisk = true;
  return [cluster, time];
}

function isStalled(cluster: FakeHostCluster, id: MemberId): boolean {
  return cluster.node(id).status().stalled;
}

describe("a member whose disk hangs (H20)", () => {
  it("leads until stallTicks have passed, then transfers the leadership", () => {
    const [cluster, time] = hanging(3);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    time.pass(19);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(2).commitIndex, 2);
    time.pass(1);
    assertEquals(leaders(cluster).length, 1);
    assert(leaders(cluster)[0] !== 1, "member 1 still leads");
  });

  it("transfers the leadership if only a read of committed entries hangs", () => {
    const config = { maxTailBytes: 0, maxCommittedBytes: 1 };
    const cluster = new FakeHostCluster(3, { config });
    cluster.elect(1);
    cluster.member(1).load = () => {};
    cluster.node(1).propose([bytes("a"), bytes("b"), bytes("c")]);
    cluster.settle();
    const time = new Timeline(cluster);
    time.pass(100);
    assertEquals(leaders(cluster), [1]);
    time.pass(1);
    assertEquals(leaders(cluster).length, 1);
    assert(leaders(cluster)[0] !== 1, "member 1 still leads");
  });

  it("transfers leadership to the live voter with the longest log", () => {
    for (const silent of [0, 4]) {
      const [cluster, time] = hanging(5, {
        [PROFILE]: { adaptiveFlow: false },
      });
      for (const holders of [[2, 3, 4], [3, 4], [4]]) {
        cluster.drop = (m) =>
          m.type === "appendEntries" && !holders.includes(m.to);
        cluster.node(1).propose([bytes("a")]);
        cluster.settle();
      }
      cluster.drop = (m) =>
        m.from === silent || m.type === "timeoutNow" ||
        m.type === "appendEntries";
      time.pass(20);
      const { transferTarget } = cluster.node(1).status();
      assertEquals(transferTarget, silent === 4 ? 3 : 4);
    }
  });

  it("steps down if the transfer fails, and does not campaign", () => {
    const [cluster, time] = hanging(3);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    cluster.drop = (m) => m.type === "timeoutNow";
    time.pass(20);
    assertEquals(cluster.node(1).role, "leader");
    time.pass(10);
    assertEquals(cluster.node(1).role, "follower");
    assertEquals(leaders(cluster), []);
    cluster.drop = (m) => m.from !== 1 && m.to !== 1;
    time.pass(60);
    assertEquals(cluster.node(1).role, "follower");
    cluster.node(1).campaign();
    assertEquals(cluster.node(1).role, "follower");
    assert(isStalled(cluster, 1), "the disk of member 1 works again");
    // The member may lead again once its disk works.
    cluster.drop = () => false;
    cluster.member(1).slowDisk = false;
    cluster.flush(1);
    assert(!isStalled(cluster, 1), "the disk of member 1 still hangs");
    time.until(() => leaders(cluster).length === 1, 60);
  });

  it("steps down after stallTicks if no voter can take over", () => {
    const [cluster, time] = hanging(3);
    cluster.drop = (m) => m.type === "appendEntriesResponse";
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    cluster.node(1).reportUnreachable(2);
    cluster.node(1).reportUnreachable(3);
    time.pass(20);
    assertEquals(leaders(cluster), []);
  });

  it("cannot gain leadership through a transfer (H113)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    cluster.member(3).slowDisk = true;
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    time.pass(20);
    assert(isStalled(cluster, 3), "the disk of member 3 works");
    cluster.node(3).step({ type: "timeoutNow", from: 1, to: 3, term: 1 });
    assertEquals(cluster.node(3).role, "follower");
  });

  it("reports no leader if the leader is silent", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    cluster.member(3).slowDisk = true;
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    time.pass(20);
    assert(isStalled(cluster, 3), "the disk of member 3 works");
    assertEquals(cluster.node(3).liveLeader, 1);
    cluster.node(3).suspectLeader(1);
    cluster.drop = (m) => m.to === 3;
    time.pass(20);
    for (let tick = 0; tick < 40; tick++) {
      time.pass(1);
      assertEquals(cluster.node(3).liveLeader, null);
      cluster.node(3).check();
    }
    cluster.drop = () => false;
    time.until(() => cluster.node(3).liveLeader === 1, 20);
  });

  it("keeps leadership if its disk is slow but completes writes", () => {
    const [cluster, time] = hanging(3);
    for (let i = 0; i < 10; i++) {
      cluster.node(1).propose([bytes("a")]);
      time.pass(15);
      cluster.flush(1);
      cluster.settle();
    }
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).term, 1);
  });

  it("keeps leadership if there is nothing to write", () => {
    const [cluster, time] = hanging(3);
    time.pass(100);
    assertEquals(leaders(cluster), [1]);
  });

  it("keeps leadership if it is the only voter", () => {
    const [cluster, time] = hanging(1);
    cluster.node(1).propose([bytes("a")]);
    time.pass(100);
    assertEquals(leaders(cluster), [1]);
  });

  it("keeps leadership if stallTicks is 0", () => {
    const cluster = new FakeHostCluster(3, { config: { stallTicks: 0 } });
    cluster.elect(1);
    cluster.member(1).slowDisk = true;
    cluster.node(1).propose([bytes("a")]);
    new Timeline(cluster).pass(100);
    assertEquals(leaders(cluster), [1]);
  });
});
