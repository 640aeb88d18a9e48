import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { MemberId, Message } from "../../../src/core/mod.ts";
import {
  type ClusterOptions,
  FakeHostCluster,
} from "../../support/core/cluster.ts";
import { TICK_MS, Timeline } from "./timeline.ts";

const LEASE_MS = 360;

/**
 * Creates a group whose leader, member 1, has committed an entry but has no
 * lease yet.
 */
function led(
  size: number,
  options: ClusterOptions = {},
): [FakeHostCluster, Timeline] {
  const config = { leaseMs: LEASE_MS, ...options.config };
  const cluster = new FakeHostCluster(size, { ...options, config });
  cluster.elect(1);
  return [cluster, new Timeline(cluster)];
}

function isResponseOf(...ids: MemberId[]): (message: Message) => boolean {
  return (m) => m.type === "heartbeatResponse" && ids.includes(m.from);
}

function requestVote(from: MemberId, to: MemberId, term: number): Message {
  return {
    type: "requestVote",
    from,
    to,
    term,
    lastLogIndex: 9,
    lastLogTerm: 1,
    transfer: false,
  };
}

/** Returns the responses of a member to a message. */
function answers(cluster: FakeHostCluster, message: Message): Message[] {
  cluster.network = [];
  cluster.node(message.to).step(message);
  cluster.process(message.to);
  return cluster.network.splice(0);
}

describe("a lease (§6.4.1)", () => {
  it("runs from when the acknowledged heartbeats were sent (H95)", () => {
    const [cluster, time] = led(5);
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    time.pass(1);
    const sentAt = time.now;
    assertEquals(cluster.node(1).leaseUntil, sentAt + LEASE_MS);
    // Only member 2 responds. The leader and member 2 are not a quorum.
    cluster.drop = isResponseOf(3, 4, 5);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, sentAt + LEASE_MS);
    // If a response is late, the lease still starts when its heartbeat was
    // sent.
    cluster.drop = () => false;
    cluster.node(1).tick(time.now + TICK_MS);
    cluster.process(1);
    cluster.deliver((m) => m.type === "heartbeat");
    cluster.node(1).tick(time.now + 7 * TICK_MS);
    cluster.deliver((m) => m.type === "heartbeatResponse");
    assertEquals(cluster.node(1).leaseUntil, time.now + TICK_MS + LEASE_MS);
  });

  it("uses the smaller leaseMs if the leader and the responding voter have different values", () => {
    const [cluster, time] = led(3, { configs: { 2: { leaseMs: 100 } } });
    cluster.drop = isResponseOf(3);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, time.now + 100);
    const [other, timeOfOther] = led(3, { configs: { 1: { leaseMs: 70 } } });
    timeOfOther.pass(1);
    assertEquals(other.node(1).leaseUntil, timeOfOther.now + 70);
  });

  it("does not exist before the first commit of the term (H93)", () => {
    const cluster = new FakeHostCluster(3, { config: { leaseMs: LEASE_MS } });
    const time = new Timeline(cluster);
    cluster.drop = (m) => m.type === "appendEntriesResponse";
    cluster.elect(1);
    time.pass(2);
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    cluster.drop = () => false;
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, time.now + LEASE_MS);
  });

  it("does not count the grants of learners (H100)", () => {
    const conf = { voters: [1, 2, 3], learners: [4, 5] };
    const [cluster, time] = led(5, { conf });
    cluster.drop = isResponseOf(2, 3);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
  });

  it("needs a majority of both halves of a joint configuration (§4.3)", () => {
    const [cluster, time] = led(5);
    cluster.node(1).proposeConfChange({
      transition: "explicit",
      steps: [{ type: "remove", id: 4 }, { type: "remove", id: 5 }],
    });
    cluster.settle();
    assertEquals(cluster.node(1).conf.votersOutgoing, [1, 2, 3, 4, 5]);
    cluster.drop = isResponseOf(3, 4, 5);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    const grantedBy2 = time.now + LEASE_MS;
    cluster.drop = isResponseOf(2, 3);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, grantedBy2);
    cluster.drop = isResponseOf(3, 5);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, time.now + LEASE_MS);
  });

  it("needs voters with check-quorum, because other voters grant no lease (H06)", () => {
    const [cluster, time] = led(3, {
      configs: { 2: { checkQuorum: false }, 3: { checkQuorum: false } },
    });
    time.pass(3);
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
  });

  it("is not granted by a voter with an empty disk, which would forget it in a restart (H95)", () => {
    const cluster = new FakeHostCluster(3, { config: { leaseMs: LEASE_MS } });
    const time = new Timeline(cluster);
    const grants: number[] = [];
    cluster.drop = (m) => {
      if (m.type === "heartbeatResponse") grants.push(m.leaseMs);
      return m.type === "appendEntries" && m.to === 2;
    };
    cluster.member(2).slowDisk = true;
    cluster.elect(1);
    time.pass(1);
    assertEquals(grants, [0, LEASE_MS]);
    // Member 2 has received a snapshot, but has not written it to its disk yet.
    cluster.node(2).step({
      type: "installSnapshot",
      from: 1,
      to: 2,
      term: 1,
      snapshot: { index: 1, term: 1, conf: cluster.node(1).conf },
    });
    time.pass(1);
    assertEquals(grants.slice(2), [0, LEASE_MS]);
    cluster.flush(2);
    time.pass(1);
    assertEquals(grants.slice(4), [LEASE_MS, LEASE_MS]);
  });

  it("does not exist without a clock, and never ends if the group has only one voter", () => {
    const [cluster] = led(3);
    cluster.tick(1, 3);
    cluster.settle();
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    assertEquals(led(1)[0].node(1).leaseUntil, Infinity);
    const [off, time] = led(1, { config: { leaseMs: 0 } });
    time.pass(1);
    assertEquals(off.node(1).leaseUntil, -Infinity);
  });

  it("ends when a transfer starts, and cannot be renewed in that term once timeoutNow is sent (H99, H115)", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.drop = (m) => m.type === "timeoutNow";
    assertEquals(cluster.node(1).transferLeadership(3), "pending");
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    time.pass(12);
    assertEquals(cluster.node(1).status().transferTarget, null);
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
  });

  it("is valid again after a failed transfer if the leader has not sent timeoutNow (H113)", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.drop = (m) => m.type === "appendEntries" && m.to === 3;
    cluster.node(1).propose([new Uint8Array(1)]);
    cluster.settle();
    cluster.node(1).transferLeadership(3);
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    time.pass(12);
    assertEquals(cluster.node(1).leaseUntil, time.now + LEASE_MS);
  });

  it("is renewed only by fresh heartbeats after a clock jump (H117)", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.node(1).tick(time.now += TICK_MS);
    cluster.process(1);
    cluster.deliver((m) => m.type === "heartbeat");
    // The machine was suspended while the responses were in flight.
    cluster.node(1).dropLease();
    cluster.settle();
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, time.now + LEASE_MS);
  });

  it("ends when the leader steps down", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.node(1).step({
      type: "appendEntriesResponse",
      from: 2,
      to: 1,
      term: 7,
      reject: false,
      index: 0,
      hintIndex: 0,
      hintTerm: 0,
    });
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
  });
});

describe("a lease grant", () => {
  it("is kept in a newer term that has no leader yet (H95)", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.node(2).step({
      type: "requestVoteResponse",
      from: 3,
      to: 2,
      term: 5,
      reject: true,
    });
    assertEquals(cluster.node(2).term, 5);
    assertEquals(cluster.node(2).leader, null);
    assertEquals(answers(cluster, requestVote(3, 2, 5)), []);
    assertEquals(answers(cluster, requestVote(3, 2, 6)), []);
    time.pass(9, [2]);
    assertEquals(answers(cluster, requestVote(3, 2, 5)), []);
    time.pass(1, [2]);
    const [response] = answers(cluster, requestVote(3, 2, 5));
    assertEquals(response?.type, "requestVoteResponse");
  });

  it("keeps the granting member from campaigning", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.node(2).forgetLeader();
    cluster.node(2).campaign();
    assertEquals(cluster.node(2).role, "follower");
    assertEquals(cluster.node(2).leader, 1);
  });

  it("remains valid after a restart (H95)", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    cluster.member(2).restart();
    assertEquals(answers(cluster, requestVote(3, 2, 2)), []);
    // After the restart, member 2 does not know which leader has the lease, so
    // it ignores all vote requests, even those of member 1.
    assertEquals(answers(cluster, requestVote(1, 2, 2)), []);
    cluster.node(2).campaign();
    assertEquals(cluster.node(2).role, "follower");
    time.pass(9, [2]);
    assertEquals(answers(cluster, requestVote(3, 2, 2)), []);
    time.pass(1, [2]);
    assertEquals(answers(cluster, requestVote(3, 2, 2)).length, 1);
  });

  it("does not delay the first election of a new group", () => {
    const cluster = new FakeHostCluster(3, { config: { leaseMs: LEASE_MS } });
    cluster.elect(2);
    assertEquals(cluster.node(2).role, "leader");
  });

  it("does not prevent a vote for the leader itself or for the target of its transfer (H07, H114)", () => {
    const [cluster, time] = led(3);
    time.pass(1);
    assertEquals(answers(cluster, requestVote(1, 2, 2)).length, 1);
    const [other, timeOfOther] = led(3);
    timeOfOther.pass(1);
    other.node(1).transferLeadership(3);
    other.settle();
    assertEquals(other.node(3).role, "leader");
  });

  it("ends when the voter responds to a heartbeat without a new grant", () => {
    const [cluster, time] = led(3);
    cluster.drop = isResponseOf(3);
    time.pass(1);
    assertEquals(cluster.node(1).leaseUntil, time.now + LEASE_MS);
    cluster.node(1).step({
      type: "heartbeatResponse",
      from: 2,
      to: 1,
      term: 1,
      round: 0,
      sentAt: time.now,
      leaseMs: 0,
    });
    assertEquals(cluster.node(1).leaseUntil, -Infinity);
  });
});

describe("a leader that receives a timestamp in a heartbeat response (H95)", () => {
  it("echoes it only after a quorum has responded to a later heartbeat", () => {
    const [cluster, time] = led(3);
    time.pass(5);
    const timestamps = new Set<number | undefined>();
    const pass = (isCut: boolean) => {
      timestamps.clear();
      cluster.drop = (m) => {
        if (m.type === "heartbeat" && m.to === 2) {
          timestamps.add(m.echoedTimestamp);
        }
        return isCut && m.to === 1;
      };
      time.pass(5);
    };
    cluster.node(1).step({
      type: "heartbeatResponse",
      from: 2,
      to: 1,
      term: 1,
      round: 0,
      sentAt: time.now,
      leaseMs: 0,
      timestamp: 77,
    });
    pass(true);
    assertEquals(timestamps.has(77), false);
    pass(false);
    assertEquals(timestamps.has(77), true);
  });
});
