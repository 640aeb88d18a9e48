import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import type { MemberId, Message, RawNode } from "../../../src/core/mod.ts";
import {
  bytes,
  type ClusterOptions,
  commands,
  FakeHostCluster,
} from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";

const QUIESCE_TICKS = 20;

/** Creates a group led by member 1 in which all members are quiesced. */
function quiescedGroup(
  size = 3,
  options: ClusterOptions = {},
): [FakeHostCluster, Timeline] {
  const [cluster, time] = idle(size, options);
  time.pass(QUIESCE_TICKS + 1);
  assertEquals(quiescedIds(cluster), [...cluster.members.keys()]);
  return [cluster, time];
}

/** Creates a group with leader 1. The group has just become idle. */
function idle(
  size = 3,
  options: ClusterOptions = {},
): [FakeHostCluster, Timeline] {
  const config = { quiesceTicks: QUIESCE_TICKS, ...options.config };
  const cluster = new FakeHostCluster(size, { ...options, config });
  cluster.elect(1);
  cluster.node(1).propose([bytes("a")]);
  cluster.settle();
  return [cluster, new Timeline(cluster)];
}

function quiescedIds(cluster: FakeHostCluster): MemberId[] {
  return [...cluster.members.keys()].filter((id) => cluster.node(id).quiesced);
}

/** Returns all messages that are sent within a number of ticks. */
function traffic(
  cluster: FakeHostCluster,
  time: Timeline,
  ticks: number,
): Message[] {
  const seen: Message[] = [];
  cluster.drop = (m) => {
    seen.push(m);
    return false;
  };
  time.pass(ticks);
  cluster.drop = () => false;
  return seen;
}

describe("an idle group", () => {
  it("quiesces after quiesceTicks, and then ignores ticks", () => {
    const [cluster, time] = idle();
    time.pass(QUIESCE_TICKS);
    assertEquals(quiescedIds(cluster), []);
    time.pass(1);
    assertEquals(quiescedIds(cluster), [1, 2, 3]);
    assertEquals(traffic(cluster, time, 1_000), []);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).status().quiesced, true);
  });

  it("tells followers the commit index when it quiesces (H31)", () => {
    const [cluster] = idle();
    cluster.drop = (m) => m.type === "appendEntries" && m.commitIndex === 3;
    cluster.node(1).propose([bytes("b")]);
    cluster.settle();
    assertEquals(cluster.node(3).commitIndex, 2);
    cluster.node(3).step({
      type: "quiesce",
      from: 1,
      to: 3,
      term: 1,
      commitIndex: 3,
    });
    assertEquals(cluster.node(3).commitIndex, 3);
    assertEquals(cluster.node(3).quiesced, true);
  });

  it("stays awake while work is pending", () => {
    const busy: Record<string, (cluster: FakeHostCluster) => void> = {
      "a member is missing entries": (cluster) => {
        cluster.drop = (m) => m.type === "appendEntries" && m.to === 3;
        cluster.node(1).propose([bytes("b")]);
      },
      "entries are not committed": (cluster) => {
        cluster.drop = (m) => m.type === "appendEntriesResponse";
        cluster.node(1).propose([bytes("b")]);
      },
      "the configuration is joint": (cluster) => {
        cluster.node(1).proposeConfChange({
          transition: "explicit",
          steps: [{ type: "addLearner", id: 3 }],
        });
      },
    };
    for (const [what, begin] of Object.entries(busy)) {
      const [cluster, time] = idle();
      begin(cluster);
      cluster.settle();
      const isLost = cluster.drop;
      const orders: Message[] = [];
      cluster.drop = (m) => {
        if (m.type === "quiesce") orders.push(m);
        return isLost(m);
      };
      time.pass(3 * QUIESCE_TICKS);
      assertEquals(orders, [], what);
      assertEquals(leaders(cluster), [1], what);
    }
  });

  it("stays awake while a read is pending", () => {
    const [cluster, time] = idle(3, { config: { quiesceTicks: 10 } });
    time.pass(1);
    cluster.drop = (m) => m.type === "heartbeatResponse" && m.round > 0;
    cluster.node(1).readIndex(1);
    time.pass(10);
    assertEquals(leaders(cluster), [1]);
    assertEquals(quiescedIds(cluster), []);
  });

  it("stays awake during a transfer of leadership", () => {
    const [cluster, time] = idle();
    time.pass(QUIESCE_TICKS - 5);
    cluster.drop = (m) => m.type === "timeoutNow";
    cluster.node(1).transferLeadership(3);
    time.pass(8);
    assertEquals(cluster.node(1).status().transferTarget, 3);
    assertEquals(quiescedIds(cluster), []);
  });

  it("restarts its idle time after every write and read", () => {
    const doings: ((node: RawNode) => void)[] = [
      (node) => node.propose([bytes("b")]),
      (node) => node.readIndex(7),
    ];
    for (const act of doings) {
      const [cluster, time] = idle();
      time.pass(QUIESCE_TICKS - 1);
      act(cluster.node(1));
      cluster.settle();
      time.pass(QUIESCE_TICKS - 1);
      assertEquals(quiescedIds(cluster), []);
    }
  });

  it("stays awake without check-quorum, or if one member has quiesceTicks 0", () => {
    const [cluster, time] = idle(3, { config: { checkQuorum: false } });
    time.pass(3 * QUIESCE_TICKS);
    assertEquals(quiescedIds(cluster), []);
    const [mixed, timeOfMixed] = idle(3, {
      configs: { 3: { quiesceTicks: 0 } },
    });
    timeOfMixed.pass(10 * QUIESCE_TICKS);
    assertEquals(leaders(mixed), [1]);
    assertEquals(mixed.node(1).term, 1);
    assertEquals(mixed.node(3).leader, 1);
    assertEquals(mixed.node(3).quiesced, false);
    const [off, timeOfOff] = idle(3, { config: { quiesceTicks: 0 } });
    const sent = traffic(off, timeOfOff, 5 * QUIESCE_TICKS);
    assert(
      sent.every((m) => m.type !== "quiesce"),
      "a quiesce message was sent",
    );
  });

  it("requires quiesceTicks to be 0 or at least electionTicks", () => {
    assertThrows(
      () => new FakeHostCluster(1, { config: { quiesceTicks: 9 } }),
      RangeError,
      "quiesceTicks is 9, expected 0 or at least electionTicks 10",
    );
  });

  it("quiesces if it has only one member", () => {
    const [cluster, time] = quiescedGroup(1);
    cluster.node(1).propose([bytes("b")]);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 3);
    assertEquals(cluster.node(1).quiesced, false);
    time.pass(QUIESCE_TICKS + 1);
    assertEquals(quiescedIds(cluster), [1]);
  });
});

describe("a quiesced group (H107)", () => {
  it("wakes after any call to any member, except for a tick", () => {
    const calls: Record<string, (node: RawNode) => void> = {
      wake: (node) => node.wake(),
      propose: (node) => node.propose([bytes("b")]),
      readIndex: (node) => node.readIndex(1),
      campaign: (node) => node.campaign(),
      forgetLeader: (node) => node.forgetLeader(),
      transferLeadership: (node) => node.transferLeadership(3),
      suspectLeader: (node) => node.suspectLeader(1),
      reportUnreachable: (node) => node.reportUnreachable(3 - node.id),
      reportUnsent: (node) => {
        const { id, term } = node;
        node.reportUnsent({ type: "timeoutNow", from: id, to: 3 - id, term });
      },
      proposeConfChange: (node) =>
        node.proposeConfChange({ transition: "auto", steps: [] }),
    };
    for (const [what, call] of Object.entries(calls)) {
      for (const id of [1, 2]) {
        const [cluster] = quiescedGroup();
        call(cluster.node(id));
        cluster.settle();
        assertEquals(quiescedIds(cluster), [], `${what} at ${id}`);
      }
    }
  });

  it("immediately responds to a write and a read on any member", () => {
    for (const id of [1, 2]) {
      const [cluster] = quiescedGroup();
      cluster.node(id).readIndex(9);
      cluster.node(id).propose([bytes("b")]);
      cluster.settle();
      assertEquals(cluster.node(1).commitIndex, 3);
      assertEquals(cluster.member(id).readStates, [{ context: 9, index: 2 }]);
    }
  });

  it("wakes when a member restarts, and keeps its leader", () => {
    for (const id of [2, 3]) {
      const [cluster, time] = quiescedGroup();
      cluster.member(id).restart();
      time.until(() => cluster.node(id).leader === 1, 25);
      assertEquals(leaders(cluster), [1]);
      assertEquals(cluster.node(1).term, 1);
      time.pass(2 * QUIESCE_TICKS);
      assertEquals(quiescedIds(cluster), [1, 2, 3]);
    }
  });

  it("elects a new leader when its leader restarts", () => {
    const [cluster, time] = quiescedGroup();
    cluster.member(1).restart();
    time.until(() => leaders(cluster).length === 1, 60);
    cluster.node(2).propose([bytes("b")]);
    cluster.settle();
    assertEquals([1, 2, 3].map((id) => cluster.node(id).commitIndex), [
      4,
      4,
      4,
    ]);
  });

  it("elects a new leader when told that the leader's process has exited", () => {
    const [cluster] = quiescedGroup();
    cluster.drop = (m) => m.from === 1 || m.to === 1;
    cluster.node(2).suspectLeader(1);
    cluster.node(3).suspectLeader(1);
    cluster.settle();
    assertEquals(leaders(cluster).filter((id) => id !== 1).length, 1);
  });

  it("makes a quiesced leader step down if the other members have elected a new one", () => {
    const [cluster, time] = quiescedGroup();
    cluster.drop = (m) => m.from === 1 || m.to === 1;
    cluster.node(2).wake();
    time.until(() => leaders(cluster).length === 2, 60);
    cluster.drop = () => false;
    time.pass(2);
    assertEquals(leaders(cluster).length, 1);
    assertEquals(cluster.node(1).role, "follower");
  });

  it("keeps its leader if a member did not receive the quiesce message", () => {
    for (const lost of [2, 3]) {
      const [cluster, time] = idle();
      cluster.drop = (m) => m.type === "quiesce" && m.to === lost;
      time.pass(QUIESCE_TICKS + 1);
      assertEquals(quiescedIds(cluster), [1, 2, 3].filter((id) => id !== lost));
      cluster.drop = () => false;
      time.pass(25);
      assertEquals(leaders(cluster), [1]);
      assertEquals(cluster.node(lost).term, 1);
      time.pass(QUIESCE_TICKS);
      assertEquals(quiescedIds(cluster), [1, 2, 3]);
    }
  });

  it("is woken by a learner that did not receive the quiesce message", () => {
    const [cluster, time] = idle();
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 3 }],
    });
    cluster.settle();
    cluster.drop = (m) => m.type === "quiesce" && m.to === 3;
    time.pass(QUIESCE_TICKS + 2);
    assertEquals(quiescedIds(cluster), [1, 2]);
    cluster.drop = () => false;
    time.pass(2 * QUIESCE_TICKS + 5);
    assertEquals(quiescedIds(cluster), [1, 2, 3]);
  });

  it("keeps a follower awake if its log differs from the leader's", () => {
    const [cluster] = idle();
    const quiesce: Message = {
      type: "quiesce",
      from: 1,
      to: 2,
      term: 1,
      commitIndex: 1,
    };
    for (const commitIndex of [1, 3]) {
      cluster.node(2).step({ ...quiesce, commitIndex });
      assertEquals(cluster.node(2).quiesced, false);
      cluster.process(2);
      assertEquals(
        cluster.network.splice(0).map((m) => [m.type, m.to]),
        [["heartbeatResponse", 1]],
      );
    }
    cluster.node(2).step({ ...quiesce, commitIndex: 2 });
    assertEquals(cluster.node(2).quiesced, true);
  });

  it("wakes after a ping, but not after a late response to a heartbeat", () => {
    const [cluster, time] = quiescedGroup();
    const response: Message = {
      type: "heartbeatResponse",
      from: 2,
      to: 1,
      term: 1,
      round: 0,
      sentAt: time.now,
      leaseMs: 0,
    };
    cluster.node(1).step(response);
    assert(cluster.node(1).quiesced, "a late answer woke it");
    cluster.node(1).step({ ...response, sentAt: 0 });
    assert(!cluster.node(1).quiesced, "a ping did not wake it");
  });

  it("gives a woken leader a full election timeout to hear from a quorum", () => {
    const [cluster, time] = quiescedGroup();
    cluster.drop = (m) => m.to === 1;
    cluster.node(1).wake();
    time.pass(9);
    assertEquals(cluster.node(1).role, "leader");
    time.pass(1);
    assertEquals(cluster.node(1).role, "follower");
  });

  it("quiesces two election timeouts after a wake-up if there is nothing to do", () => {
    const [cluster, time] = idle(3, { config: { quiesceTicks: 100 } });
    cluster.drop = (m) => m.to === 3 || m.from === 3;
    time.pass(150);
    assertEquals(quiescedIds(cluster), [1, 2]);
    assertEquals(cluster.node(1).absent, [3]);
    cluster.node(1).wake();
    time.pass(10);
    assertEquals(quiescedIds(cluster), []);
    time.pass(11);
    assertEquals(quiescedIds(cluster), [1, 2]);
    assertEquals(cluster.node(1).absent, [3]);
  });

  it("refuses pre-votes like a group that is awake (H05)", () => {
    const [cluster] = quiescedGroup();
    cluster.drop = (m) => m.to === 1 || m.from === 1;
    cluster.node(2).step({
      type: "requestPreVote",
      from: 3,
      to: 2,
      term: 2,
      lastLogIndex: 2,
      lastLogTerm: 1,
    });
    cluster.process(2);
    assertEquals(cluster.network, []);
    assertEquals(cluster.node(2).quiesced, false);
  });
});

describe("a group with a member that does not respond (H107)", () => {
  const TIMEOUT_TICKS = 10 + QUIESCE_TICKS + 1;

  /**
   * Creates a group in which member 3 is gone and the others quiesced after
   * a write.
   */
  function without3(): [FakeHostCluster, Timeline] {
    const [cluster, time] = idle();
    cluster.drop = (m) => m.from === 3 || m.to === 3;
    cluster.node(1).propose([bytes("b")]);
    time.pass(TIMEOUT_TICKS, [1, 2]);
    assertEquals(quiescedIds(cluster), [1, 2]);
    assertEquals(cluster.node(1).absent, [3]);
    return [cluster, time];
  }

  it("quiesces if a quorum has all entries", () => {
    const [cluster, time] = without3();
    assertEquals(cluster.node(2).commitIndex, 3);
    const sent: Message[] = [];
    cluster.drop = (m) => sent.push(m) > 0;
    time.pass(1_000, [1, 2]);
    assertEquals(sent, []);
  });

  it("quiesces even if a joining member never responds", () => {
    const [cluster, time] = idle();
    cluster.node(1).proposeConfChange({
      transition: "simple",
      steps: [{ type: "addStaging", id: 4 }],
    });
    time.pass(2 * QUIESCE_TICKS);
    assertEquals(cluster.node(1).conf.staging, [4]);
    assertEquals(quiescedIds(cluster), [1, 2, 3]);
  });

  it("stays awake without a quorum", () => {
    for (const [size, gone] of [[3, 2], [4, 2], [5, 3]] as const) {
      const [cluster, time] = idle(size);
      cluster.drop = (m) => Math.max(m.from, m.to) > size - gone;
      const left = Array.from({ length: size - gone }, (_, i) => i + 1);
      for (let tick = 0; tick < 3 * TIMEOUT_TICKS; tick++) {
        time.pass(1, left);
        assertEquals(quiescedIds(cluster), [], `${gone} of ${size} are gone`);
      }
      assertEquals(leaders(cluster), []);
    }
  });

  it("stays awake while another member responds but is missing entries", () => {
    const [cluster, time] = idle(5);
    cluster.drop = (m) =>
      m.from === 5 || m.to === 5 || m.type === "appendEntries" && m.to === 4;
    cluster.node(1).propose([bytes("b")]);
    time.pass(3 * TIMEOUT_TICKS, [1, 2, 3, 4]);
    assertEquals(quiescedIds(cluster), []);
    assertEquals(cluster.node(1).commitIndex, 3);
  });

  it("wakes when the member restarts, and sends it the missing entries", () => {
    const [cluster, time] = without3();
    cluster.drop = () => false;
    cluster.member(3).restart();
    time.until(() => cluster.node(3).commitIndex === 3, 25);
    assertEquals([leaders(cluster), cluster.node(1).term], [[1], 1]);
    time.pass(TIMEOUT_TICKS);
    assertEquals(quiescedIds(cluster), [1, 2, 3]);
    assertEquals(cluster.node(1).absent, []);
  });

  it("sends a quiesced member its missing entries as soon as the leader wakes", () => {
    const [cluster, time] = quiescedGroup();
    cluster.drop = (m) => m.from === 3 || m.to === 3;
    cluster.node(2).propose([bytes("b")]);
    time.pass(TIMEOUT_TICKS);
    assertEquals(quiescedIds(cluster), [1, 2, 3]);
    assertEquals(cluster.node(3).lastIndex, 2);
    assertEquals(cluster.node(1).absent, [3]);
    cluster.drop = () => false;
    // The host calls this when it can reach the member again.
    cluster.node(1).wake();
    time.pass(1);
    assertEquals(cluster.node(3).commitIndex, 3);
    time.pass(TIMEOUT_TICKS);
    assertEquals(quiescedIds(cluster), [1, 2, 3]);
    assertEquals(cluster.node(1).absent, []);
  });

  it("wakes after any message of the member, even a late response", () => {
    const [cluster, time] = without3();
    cluster.node(1).step({
      type: "heartbeatResponse",
      from: 3,
      to: 1,
      term: 1,
      round: 0,
      sentAt: time.now - 10,
      leaseMs: 0,
    });
    assertEquals(cluster.node(1).quiesced, false);
  });

  it("stays quiesced after another report that the member is unreachable", () => {
    const [cluster] = without3();
    for (const id of [1, 2]) {
      cluster.node(id).reportUnreachable(3);
      cluster.node(id).suspectLeader(3);
    }
    assertEquals(quiescedIds(cluster), [1, 2]);
    cluster.node(1).reportUnreachable(2);
    assertEquals(quiescedIds(cluster), [2]);
  });

  it("loses no entry if the quiesced leader fails and the member returns", () => {
    const [cluster, time] = without3();
    cluster.drop = (m) => m.from === 1 || m.to === 1;
    cluster.member(3).restart();
    time.until(() => cluster.node(3).commitIndex > 3, 100);
    assertEquals(leaders(cluster), [1, 2]);
    assertEquals(commands(cluster.member(3).applied), ["a", "b"]);
  });

  it("lets the lease expire while the leader is quiesced, because there may be a new leader", () => {
    const [cluster, time] = idle(3, { config: { leaseMs: 400 } });
    cluster.drop = (m) => m.from === 3 || m.to === 3;
    time.pass(TIMEOUT_TICKS, [1, 2]);
    assertEquals(quiescedIds(cluster), [1, 2]);
    const { leaseUntil } = cluster.node(1);
    assert(leaseUntil <= time.now + 400, `${leaseUntil} at ${time.now}`);
    // Only the old leader is isolated. It stays quiesced.
    cluster.drop = (m) => m.from === 1 || m.to === 1;
    cluster.member(3).restart();
    time.until(() => leaders(cluster).length === 2, 100);
    assert(cluster.node(1).quiesced, "a message woke the leader");
    assert(cluster.node(1).leaseUntil <= time.now, "two leaders serve reads");
  });
});
