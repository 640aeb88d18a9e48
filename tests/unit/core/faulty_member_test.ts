/**
 * Messages that no correct member sends. A member with broken memory or a bug
 * can send them. They must not damage the healthy members.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  type ConfState,
  EMPTY_CONF,
  type Message,
} from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster } from "../../support/core/cluster.ts";

/** Configurations that no group can have. */
const INVALID_CONFS: readonly Partial<ConfState>[] = [
  { voters: [1, 2, 2] },
  { voters: [2, 1] },
  { voters: [] },
  { voters: [], votersOutgoing: [2] },
  { voters: [1, 2], votersOutgoing: [2, 2] },
  { voters: [1, 2], learners: [2] },
  { voters: [1, 2], witnesses: [1, 2] },
];

describe("a message from a faulty member", () => {
  it("cannot give a member an invalid configuration in a snapshot", () => {
    for (const invalid of INVALID_CONFS) {
      const cluster = new FakeHostCluster(3);
      const conf = { ...EMPTY_CONF, ...invalid };
      const snapshot = { index: 7, term: 1, conf };
      const header = { from: 3, to: 2, term: 1 };
      const node = cluster.node(2);
      node.step({ type: "installSnapshot", ...header, snapshot });
      assertEquals([node.conf.voters, node.commitIndex], [[1, 2, 3], 0]);
    }
  });

  it("cannot give a member entries from a term above its own", () => {
    const cluster = new FakeHostCluster(3);
    const conf = { ...EMPTY_CONF, voters: [1, 2, 3] };
    const snapshot = { index: 7, term: 2, conf };
    const header = { from: 3, to: 2, term: 1 };
    const node = cluster.node(2);
    node.step({ type: "installSnapshot", ...header, snapshot });
    assertEquals([node.lastIndex, node.term], [0, 0]);
  });

  it("does not replace a live leader in its own term", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const node = cluster.node(2);
    const header = { from: 3, to: 2, term: node.term };
    const conf = { ...EMPTY_CONF, voters: [1, 2, 3] };
    const snapshot = { index: 7, term: 1, conf };
    const log = { prevLogIndex: 1, prevLogTerm: 1, commitIndex: 2 };
    const entries = [{ type: "noop", term: 1, index: 2 }] as const;
    const times = { round: 0, sentAt: 0, commitIndex: 1 };
    const messages: readonly Message[] = [
      { type: "appendEntries", ...header, ...log, entries },
      { type: "heartbeat", ...header, ...times },
      { type: "installSnapshot", ...header, snapshot },
      { type: "quiesce", ...header, commitIndex: 1 },
    ];
    for (const message of messages) node.step(message);
    assertEquals([node.leader, node.lastIndex, node.commitIndex], [1, 1, 1]);
    assertEquals(node.quiesced, false);
  });

  it("does not prevent a member from following the real leader", () => {
    const cluster = new FakeHostCluster(3);
    const node = cluster.node(2);
    const times = { round: 0, sentAt: 0, commitIndex: 0 };
    node.step({ type: "heartbeat", from: 3, to: 2, term: 1, ...times });
    assertEquals(node.leader, 3);
    // The member learns that the other member is silent.
    while (node.liveLeader !== null) node.tick();
    node.step({ type: "heartbeat", from: 1, to: 2, term: 1, ...times });
    assertEquals(node.leader, 1);
  });

  it("does not commit an entry that only one follower has", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.drop = ({ type }) => type === "appendEntriesResponse";
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    const node = cluster.node(2);
    const committed = { term: 1, index: 2 };
    const header = { from: 3, to: 2, term: 1, reject: true, committed };
    node.step({ type: "requestVoteResponse", ...header });
    node.step({ type: "requestPreVoteResponse", ...header });
    assertEquals([node.lastIndex, node.commitIndex], [2, 1]);
  });

  it("cannot shut down a member that is in contact with its leader", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const node = cluster.node(2);
    const header = { type: "removed", from: 3, to: 2 } as const;
    node.step({ ...header, term: 0, reason: "removed", version: 1 });
    for (const term of [node.term, node.term + 1]) {
      for (const reason of ["removed", "replacedDisk"] as const) {
        node.step({ ...header, term, reason, version: 1 });
      }
    }
    assertEquals(node.removal, null);
    const notice = { reason: "replacedDisk", version: 0 } as const;
    node.step({ ...header, from: 1, term: node.term, ...notice });
    assertEquals(node.removal, notice);
  });

  it("cannot give a new member an invalid bootstrap configuration", () => {
    for (const invalid of INVALID_CONFS) {
      const cluster = new FakeHostCluster(2, { conf: { voters: [] } });
      const bootstrapConf = { ...EMPTY_CONF, ...invalid };
      const node = cluster.node(2);
      node.step({
        type: "appendEntries",
        from: 1,
        to: 2,
        term: 1,
        prevLogIndex: 0,
        prevLogTerm: 0,
        commitIndex: 0,
        entries: [],
        bootstrapConf,
      });
      assertEquals(node.conf.voters, []);
    }
  });
});
