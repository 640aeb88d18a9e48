import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { MemberId, Message } from "../../../src/core/mod.ts";
import {
  bytes,
  type ClusterOptions,
  FakeHostCluster,
} from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";
import { PROFILE } from "../../../src/core/profile.ts";

/** A group whose leader has just died. */
interface Orphans {
  readonly cluster: FakeHostCluster;
  readonly time: Timeline;
  /** The other voters, in the order in which they campaign. */
  readonly heirs: readonly MemberId[];
}

/** Creates a group whose leader, member 1, can no longer be reached. */
function orphans(size: number, options: ClusterOptions = {}): Orphans {
  const cluster = new FakeHostCluster(size, options);
  cluster.elect(1);
  const time = new Timeline(cluster);
  time.pass(3);
  cluster.drop = isOfDead;
  const others = [...cluster.members.keys()].slice(1);
  // The order in which members campaign depends on the term. In term 1, the
  // last voter campaigns first.
  const last = others.pop();
  const heirs = last === undefined ? others : [last, ...others];
  return { cluster, time, heirs };
}

function isOfDead(message: Message): boolean {
  return message.from === 1 || message.to === 1;
}

function at(ids: readonly MemberId[], place: number): MemberId {
  const id = ids[place];
  if (id === undefined) throw new Error(`Cannot find heir ${place}`);
  return id;
}

describe("fast failover", () => {
  it("elects a new leader as soon as a majority knows the old one is gone, without waiting for a tick", () => {
    for (const size of [3, 5]) {
      const { cluster, heirs } = orphans(size);
      for (const id of heirs) cluster.node(id).suspectLeader(1);
      cluster.settle();
      assertEquals(leaders(cluster), [1, at(heirs, 0)]);
      assertEquals(cluster.node(at(heirs, 0)).term, 2);
    }
  });

  it("elects the first member in the campaign order, even if other members notice the failure earlier", () => {
    const { cluster, heirs } = orphans(5);
    for (const id of heirs) {
      cluster.node(id).suspectLeader(1);
      cluster.settle();
    }
    assertEquals(leaders(cluster), [1, at(heirs, 0)]);
    const other = orphans(5);
    for (const id of [...other.heirs].reverse()) {
      other.cluster.node(id).suspectLeader(1);
      other.cluster.settle();
    }
    assertEquals(leaders(other.cluster), [1, at(other.heirs, 0)]);
  });

  it("lets the next member in line campaign if the first one's log is too short", () => {
    const { cluster, heirs } = orphans(3);
    const [first, second] = [at(heirs, 0), at(heirs, 1)];
    cluster.drop = (m) => m.to === first || m.from === first;
    cluster.node(1).propose([bytes("only on the second")]);
    cluster.settle();
    cluster.drop = isOfDead;
    cluster.node(second).suspectLeader(1);
    cluster.node(first).suspectLeader(1);
    cluster.settle();
    assertEquals(leaders(cluster), [1, second]);
  });

  it("elects the member with the longer log, even if a member with a shorter log campaigns first", () => {
    const { cluster, heirs } = orphans(3);
    const [first, second] = [at(heirs, 0), at(heirs, 1)];
    cluster.drop = (m) => m.to === first || m.from === first;
    cluster.node(1).propose([bytes("only on the second")]);
    cluster.settle();
    cluster.drop = isOfDead;
    cluster.node(first).suspectLeader(1);
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    cluster.node(second).suspectLeader(1);
    cluster.settle();
    assertEquals(leaders(cluster), [1, second]);
  });

  it("lets the next member in line campaign after two heartbeat intervals if the first is silent", () => {
    const { cluster, time, heirs } = orphans(5);
    const [first, second] = [at(heirs, 0), at(heirs, 1)];
    cluster.drop = (m) => isOfDead(m) || m.from === first || m.to === first;
    for (const id of heirs.slice(1)) cluster.node(id).suspectLeader(1);
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    time.pass(1, heirs);
    assertEquals(leaders(cluster), [1]);
    time.pass(1, heirs);
    assertEquals(leaders(cluster), [1, second]);
  });

  it("keeps the leader and the term if only one member wrongly suspects the leader (§9.6)", () => {
    for (const id of [2, 3]) {
      const cluster = new FakeHostCluster(3);
      cluster.elect(1);
      const time = new Timeline(cluster);
      time.pass(1);
      cluster.node(id).suspectLeader(1);
      cluster.settle();
      time.pass(3);
      assertEquals(leaders(cluster), [1]);
      assertEquals(cluster.node(id).leader, 1);
      assertEquals(cluster.node(id).role, "follower");
      assertEquals([1, 2, 3].map((id) => cluster.node(id).term), [1, 1, 1]);
    }
  });

  it("forgets suspicions and pre-vote requests when the leader sends a message (H05)", () => {
    const cluster = new FakeHostCluster(5);
    cluster.elect(1);
    const time = new Timeline(cluster);
    time.pass(1);
    for (const id of [2, 3]) cluster.node(id).suspectLeader(1);
    cluster.settle();
    time.pass(1);
    // The members suspect the leader at different times, so there is never a
    // majority that suspects it.
    for (const id of [4, 5]) cluster.node(id).suspectLeader(1);
    cluster.settle();
    time.pass(3);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).term, 1);
  });

  it("ignores reports that a member other than the leader is gone", () => {
    const { cluster, time } = orphans(3);
    cluster.node(2).suspectLeader(3);
    cluster.node(3).suspectLeader(2);
    cluster.settle();
    time.pass(3, [2, 3]);
    assertEquals(cluster.node(2).leader, 1);
    assertEquals(cluster.node(3).leader, 1);
  });

  it("waits until all lease grants have ended (H95)", () => {
    const { cluster, time, heirs } = orphans(3, { config: { leaseMs: 360 } });
    const lease = cluster.node(1).leaseUntil;
    assert(lease > time.now, "there is no lease");
    for (const id of heirs) cluster.node(id).suspectLeader(1);
    cluster.settle();
    time.pass(9, heirs);
    assert(
      lease < time.now,
      "the lease is still valid after the grants have ended",
    );
    assertEquals(leaders(cluster), [1]);
    time.pass(1, heirs);
    assertEquals(leaders(cluster), [1, at(heirs, 0)]);
  });

  it("holds back a member's pre-vote responses until the lease it granted expires", () => {
    const { cluster, time, heirs } = orphans(3, { config: { leaseMs: 360 } });
    const [first, second] = [at(heirs, 0), at(heirs, 1)];
    cluster.node(first).suspectLeader(1);
    time.pass(10, [first]);
    assertEquals(cluster.node(first).role, "preCandidate");
    cluster.node(second).suspectLeader(1);
    cluster.process(second);
    assertEquals(cluster.network, []);
    time.pass(9, [second]);
    assertEquals(cluster.node(first).role, "preCandidate");
    time.pass(1, [second]);
    assertEquals(leaders(cluster), [1, first]);
  });

  it("elects a leader in the next term if all members campaign at the same time (H16)", () => {
    for (const size of [3, 5]) {
      for (const isReversed of [false, true]) {
        const { cluster, heirs } = orphans(size);
        for (const id of heirs) cluster.node(id).campaign();
        for (const id of heirs) cluster.process(id);
        if (isReversed) cluster.network.reverse();
        cluster.settle();
        assertEquals(leaders(cluster), [1, 2]);
        assertEquals(cluster.node(2).term, 2);
      }
    }
  });

  it("avoids a split vote if a member campaigns while a slow disk delays its response to a rival (H16)", () => {
    const { cluster } = orphans(3);
    cluster.node(3).forgetLeader();
    cluster.member(3).slowDisk = true;
    for (const id of [2, 3]) {
      cluster.node(id).campaign();
      cluster.process(id);
      cluster.deliver();
    }
    cluster.member(3).slowDisk = false;
    cluster.flush(3);
    cluster.settle();
    assertEquals(leaders(cluster), [1, 2]);
    assertEquals(cluster.node(2).term, 2);
  });

  it("elects the only eligible member despite a concurrent pre-vote request from a witness (H78, H89)", () => {
    const { cluster } = orphans(3, { conf: { witnesses: [2] } });
    cluster.tick(2, 30);
    assert(cluster.network.some((m) => m.type === "requestPreVote"));
    cluster.node(3).campaign();
    cluster.settle();
    assertEquals(leaders(cluster), [1, 3]);
  });

  it("retries a pre-vote request that a voter ignored because it had just heard from the leader (§4.2.3)", () => {
    const { cluster, time } = orphans(3);
    time.pass(8, [2, 3]);
    time.until(() => cluster.node(2).role === "preCandidate", 20, [2]);
    assertEquals(leaders(cluster), [1]);
    time.pass(2, [2, 3]);
    assertEquals(leaders(cluster), [1, 2]);
    assertEquals(cluster.node(2).term, 2);
  });

  it("does not make a learner campaign (H12)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 3 }],
    });
    cluster.settle();
    cluster.node(3).suspectLeader(1);
    new Timeline(cluster).pass(9, [3]);
    assertEquals(cluster.node(3).role, "follower");
  });

  it("has no effect if fastFailover or checkQuorum is false", () => {
    for (
      const config of [
        { [PROFILE]: { fastFailover: false } },
        { checkQuorum: false },
      ]
    ) {
      const { cluster, heirs } = orphans(3, { config });
      for (const id of heirs) cluster.node(id).suspectLeader(1);
      cluster.settle();
      assertEquals(cluster.node(2).leader, 1);
      assertEquals(cluster.node(3).leader, 1);
    }
  });
});
