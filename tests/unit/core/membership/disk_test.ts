import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  EMPTY_CONF,
  INITIAL_HARD_STATE,
  type MemberId,
  type Message,
  RawNode,
  type SnapshotMeta,
} from "../../../../src/core/mod.ts";
import { PROFILE } from "../../../../src/core/profile.ts";
import {
  bytes,
  type ClusterOptions,
  commands,
  FakeHostCluster,
  log,
  restored,
} from "../../../support/core/cluster.ts";
import { leaders, Timeline } from "../timeline.ts";

/**
 * Creates a group led by member 1. Member 2 is missing the last two
 * committed commands.
 */
function behind(options: ClusterOptions = {}): {
  cluster: FakeHostCluster;
  time: Timeline;
} {
  const cluster = new FakeHostCluster(3, options);
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  cluster.drop = ({ from, to }) => from === 2 || to === 2;
  for (const text of ["a", "b"]) cluster.node(1).propose([bytes(text)]);
  cluster.settle();
  assertEquals(cluster.node(1).commitIndex, 3);
  return { cluster, time };
}

function statusOf(cluster: FakeHostCluster, id: MemberId) {
  const found = cluster.node(1).status().progress.find((m) => m.id === id);
  if (found === undefined) throw new Error(`Cannot find member ${id}`);
  return found;
}

describe("a member that lost its log but kept a newer configuration (H80)", () => {
  it("does not count as recovered after a heartbeat that was sent before the loss", () => {
    const conf = { ...EMPTY_CONF, voters: [1, 2, 3] };
    const disk = {
      hardState: { term: 1, vote: 1, commit: 2 },
      entries: [...log(1, 1)],
    };
    // The member has applied entry 4, but its log ends at entry 2.
    const known = { index: 4, conf };
    const node = new RawNode({
      id: 3,
      random: () => 0.5,
      restored: { ...restored(disk, conf), conf: known },
    });
    const heartbeat = (commitIndex: number): void => {
      node.step({
        type: "heartbeat",
        ...{ from: 1, to: 3, term: 1, round: 0, sentAt: 0 },
        ...{ commitIndex, leaderCommit: commitIndex },
      });
      assert(node.status().fresh);
    };
    heartbeat(2);
    heartbeat(4);
  });
});

describe("an initial member whose disk was replaced by an empty one (H80)", () => {
  it("does not vote for a member that is missing committed entries", () => {
    const { cluster, time } = behind();
    // Member 3 loses its disk and member 1 is down, so no running member has
    // all committed entries.
    cluster.member(3).wipe();
    cluster.drop = ({ from, to }) => from === 1 || to === 1;
    time.pass(80, [2, 3]);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(2).commitIndex, 1);
    // Member 1 returns with all entries.
    cluster.drop = () => false;
    time.until(() => cluster.node(2).commitIndex >= 3, 60);
  });

  it("does not lead twice in the first term", () => {
    const config = { [PROFILE]: { unanimousBootstrap: true } };
    const cluster = new FakeHostCluster(3, { config });
    cluster.drop = ({ type }) => type === "appendEntries";
    cluster.elect(1);
    assertEquals([cluster.node(1).term, cluster.node(2).lastIndex], [1, 0]);
    cluster.member(1).wipe();
    for (let attempt = 0; attempt < 2; attempt++) {
      cluster.node(1).campaign();
      cluster.settle();
    }
    assertEquals([leaders(cluster), cluster.node(1).term], [[1], 2]);
  });

  it("does not campaign until it has all committed entries", () => {
    const { cluster, time } = behind();
    cluster.member(3).wipe();
    cluster.node(3).step({
      type: "appendEntries",
      from: 1,
      to: 3,
      term: 1,
      prevLogIndex: 0,
      prevLogTerm: 0,
      commitIndex: 3,
      entries: log(1),
    });
    cluster.drop = () => true;
    time.pass(80, [3]);
    assertEquals(cluster.node(3).lastIndex, 1);
    assertEquals(cluster.node(3).role, "follower");
  });

  it("votes for a member that is missing committed entries if guardEmptyLog is off", () => {
    const { cluster, time } = behind({ config: { guardEmptyLog: false } });
    cluster.member(3).wipe();
    cluster.drop = ({ from, to }) => from === 1 || to === 1;
    time.pass(80, [2, 3]);
    assertEquals(leaders(cluster).includes(2), true);
  });

  it("votes again after a leader has sent it all committed entries", () => {
    const { cluster } = behind();
    cluster.member(3).wipe();
    const ask = (lastLogIndex: number): boolean => {
      cluster.node(3).step({
        type: "requestPreVote",
        from: 2,
        to: 3,
        term: 99,
        lastLogIndex,
        lastLogTerm: 50,
      });
      cluster.process(3);
      const response = cluster.network.findLast(({ type }) =>
        type === "requestPreVoteResponse"
      );
      return response?.type === "requestPreVoteResponse" && !response.reject;
    };
    cluster.drop = () => false;
    const append = (first: number, last: number): void => {
      cluster.node(3).step({
        type: "appendEntries",
        from: 1,
        to: 3,
        term: 1,
        prevLogIndex: first - 1,
        prevLogTerm: first > 1 ? 1 : 0,
        commitIndex: 3,
        entries: log(1, 1, 1).slice(first - 1, last),
      });
      cluster.process(3);
      cluster.node(3).forgetLeader();
    };
    assert(!ask(3));
    append(1, 1);
    assert(!ask(3));
    append(2, 3);
    assert(ask(3));
  });

  it("does not vote after it has received only a snapshot, because its lost log may have been longer", () => {
    const conf = { ...EMPTY_CONF, voters: [1, 2, 3] };
    const node = new RawNode({
      id: 3,
      random: () => 0.5,
      restored: {
        hardState: INITIAL_HARD_STATE,
        snapshot: { index: 0, term: 0, conf },
        firstIndex: 1,
        lastIndex: 0,
        prevTerm: 0,
        termRuns: [],
        tail: [],
        appliedIndex: 0,
      },
    });
    const step = (message: Message): Message[] => {
      node.step(message);
      const ready = node.ready();
      node.persisted(ready.number);
      node.check();
      return [...ready.messages, ...ready.messagesAfterPersist];
    };
    /**
     * Returns true if the member votes for member 2, whose log ends where the
     * snapshot ends.
     */
    const votes = (): boolean => {
      node.forgetLeader();
      const last = { lastLogIndex: 3, lastLogTerm: 1 };
      const asked = {
        type: "requestPreVote",
        from: 2,
        to: 3,
        term: 3,
      } as const;
      return step({ ...asked, ...last })
        .some((one) => one.type === "requestPreVoteResponse" && !one.reject);
    };
    const header = { from: 1, to: 3, term: 2 } as const;
    const snapshot = { index: 3, term: 1, conf };
    step({ type: "installSnapshot", ...header, snapshot });
    assertEquals(node.lastIndex, 3);
    assert(!votes());
    assert(node.status().fresh);
    step({
      type: "appendEntries",
      ...header,
      prevLogIndex: 3,
      prevLogTerm: 1,
      commitIndex: 3,
      entries: [{ type: "noop", term: 2, index: 4 }],
    });
    assert(!node.status().fresh);
  });

  it("votes again after a snapshot that contains the leader's whole log", () => {
    const cluster = new FakeHostCluster(3);
    const time = new Timeline(cluster);
    cluster.drop = ({ from, to }) => from === 3 || to === 3;
    cluster.elect(1);
    time.pass(2);
    for (const id of [1, 2]) {
      const node = cluster.node(id);
      node.compact({ index: 1, term: 1, conf: node.conf }, 1);
    }
    cluster.drop = () => false;
    time.until(() => cluster.node(3).lastIndex === 1, 20);
    cluster.node(3).applied(1);
    time.pass(2);
    // Member 1 fails before it appends another entry.
    cluster.drop = ({ from, to }) => from === 1 || to === 1;
    time.until(() => leaders(cluster).some((id) => id !== 1), 90);
  });

  it("can become the leader if the disks of all other members are empty as well", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(2);
    assertEquals(leaders(cluster), [2]);
  });

  it("votes normally after its first vote, even if its log is still empty", () => {
    const cluster = new FakeHostCluster(3);
    // Member 3 votes for member 1 and receives no entries. Later it restarts in
    // a higher term.
    cluster.drop = ({ to, type }) => to === 3 && type === "appendEntries";
    cluster.elect(1);
    cluster.node(3).step({
      type: "requestVote",
      from: 2,
      to: 3,
      term: 7,
      lastLogIndex: 0,
      lastLogTerm: 0,
      transfer: true,
    });
    cluster.process(3);
    for (const restarts of [false, true]) {
      if (restarts) cluster.member(3).restart();
      cluster.node(3).step({
        type: "requestVote",
        from: 1,
        to: 3,
        term: restarts ? 9 : 8,
        lastLogIndex: 1,
        lastLogTerm: 1,
        transfer: true,
      });
      cluster.process(3);
      const vote = cluster.network.findLast(({ to }) => to === 1);
      assert(vote?.type === "requestVoteResponse" && !vote.reject);
    }
  });

  it("is treated differently from a new member, which can vote with an empty log (H11)", () => {
    const cluster = new FakeHostCluster(1);
    cluster.elect(1);
    cluster.join(2);
    cluster.node(1).proposeConfChange(
      { transition: "auto", steps: [{ type: "addVoter", id: 2 }] },
      { force: true },
    );
    cluster.drop = ({ to }) => to === 2;
    cluster.settle();
    cluster.drop = () => false;
    cluster.member(1).restart();
    cluster.process(1);
    assertEquals(cluster.node(1).conf.voters, [1, 2]);
    cluster.elect(1);
    assertEquals(cluster.node(1).role, "leader");
  });
});

describe("a follower that lost acknowledged entries (H80, H27)", () => {
  /**
   * Creates a group in which member 3 acknowledged entry 3 and then lost its
   * disk.
   */
  function lost(): { cluster: FakeHostCluster; time: Timeline } {
    const { cluster, time } = behind();
    cluster.member(3).wipe();
    return { cluster, time };
  }

  it("is detected and reported, and no longer counts towards commits", () => {
    const { cluster, time } = lost();
    cluster.node(1).propose([bytes("c")]);
    time.pass(8);
    assert(statusOf(cluster, 3).lostLog);
    assertEquals(cluster.node(1).transferLeadership(3), "refused");
    assertEquals(cluster.node(1).commitIndex, 3);
    // An acknowledgement that arrives now does not count either. Member 3 may
    // have sent it before it lost its disk.
    cluster.node(1).step({
      type: "appendEntriesResponse",
      from: 3,
      to: 1,
      term: 1,
      reject: false,
      index: 4,
      hintIndex: 0,
      hintTerm: 0,
    });
    assertEquals(cluster.node(1).commitIndex, 3);
    assert(statusOf(cluster, 3).lostLog);
  });

  it("gets one append per heartbeat, and heartbeats with commit index 0", () => {
    const { cluster, time } = lost();
    cluster.node(1).propose([bytes("c")]);
    time.pass(8);
    const sent: Message[] = [];
    const { drop } = cluster;
    cluster.drop = (message) => {
      if (message.to === 3) sent.push(message);
      return drop(message);
    };
    cluster.node(1).propose([bytes("d")]);
    time.pass(1);
    assertEquals(sent.map(({ type }) => type), ["heartbeat", "appendEntries"]);
    assert(sent.every((m) => m.type !== "heartbeat" || m.commitIndex === 0));
  });

  it("counts towards new commits once its disk is reattached", () => {
    const { cluster, time } = behind();
    const member = cluster.member(3);
    const disk = { ...member.disk };
    member.wipe();
    cluster.node(1).propose([bytes("c")]);
    time.until(() => statusOf(cluster, 3).lostLog, 8);
    assertEquals(cluster.node(1).commitIndex, 3);
    Object.assign(member.disk, disk);
    member.restart();
    time.pass(4);
    // Its acknowledgements could be from before the loss.
    assertEquals(cluster.node(1).commitIndex, 3);
    cluster.node(1).propose([bytes("d")]);
    time.until(() => cluster.node(1).commitIndex === 5, 2);
    assert(!statusOf(cluster, 3).lostLog);
  });

  it("catches up and rejoins the quorum once its disk is reattached, even if the group is idle", () => {
    const { cluster, time } = behind({ config: { maxAppendBytes: 0 } });
    const member = cluster.member(3);
    const disk = { ...member.disk };
    member.wipe();
    cluster.drop = () => false;
    for (const text of ["c", "d", "e"]) cluster.node(1).propose([bytes(text)]);
    time.until(() => statusOf(cluster, 3).lostLog, 8);
    Object.assign(member.disk, disk);
    member.restart();
    time.until(() => !statusOf(cluster, 3).lostLog, 4);
    assertEquals(commands(member.applied), ["a", "b", "c", "d", "e"]);
  });

  it("makes the leader step down if the group has no quorum without this follower", () => {
    const { cluster, time } = lost();
    cluster.node(1).propose([bytes("c")]);
    time.pass(8);
    assertEquals(cluster.node(1).role, "leader");
    time.until(() => cluster.node(1).role === "follower", 25);
  });

  it("confirms no read, lease or staleness bound, because it may have forgotten a newer leader", () => {
    const config = { leaseMs: 400, electionTicks: 10 };
    const cluster = new FakeHostCluster(3, { config });
    const time = new Timeline(cluster);
    cluster.elect(1);
    time.pass(2);
    // Member 2 votes for member 3, stores its command, and loses its disk.
    cluster.drop = ({ from, to }) => from === 1 || to === 1;
    time.pass(10, [2, 3]);
    cluster.elect(3);
    cluster.node(3).propose([bytes("new")]);
    cluster.settle();
    assertEquals(cluster.node(3).commitIndex, 3);
    cluster.member(2).wipe();
    cluster.drop = ({ from, to }) => from === 3 || to === 3;
    cluster.node(1).propose([bytes("old")]);
    time.until(() => statusOf(cluster, 2).lostLog, 8);
    time.pass(1, [1]);
    const { now } = time;
    cluster.node(1).readIndex(1);
    time.pass(2);
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.member(1).readStates, []);
    assert(cluster.node(1).leaseUntil < now);
    assert(cluster.node(1).ledAt < now);
  });

  it("is not confused with a follower whose rejection arrives late (H26)", () => {
    const { cluster, time } = behind();
    cluster.drop = () => false;
    cluster.node(1).reportUnreachable(3);
    const denial: Message = {
      type: "appendEntriesResponse",
      from: 3,
      to: 1,
      term: 1,
      reject: true,
      index: 3,
      hintIndex: 1,
      hintTerm: 1,
    };
    // This rejection is old. A new rejection with the same content would
    // suggest that member 3 has lost its log.
    cluster.node(1).step(denial);
    time.pass(2);
    assert(!statusOf(cluster, 3).lostLog);
    cluster.drop = ({ from, to }) => from === 2 || to === 2;
    cluster.node(1).propose([bytes("c")]);
    time.pass(1);
    assertEquals(cluster.node(1).commitIndex, 4);
  });

  it("is not confused with a healthy follower whose old responses arrive late (H26, H27)", () => {
    const { cluster, time } = behind();
    cluster.drop = () => false;
    time.pass(4);
    cluster.node(1).reportUnreachable(3);
    const header = { from: 3, to: 1, term: 1 };
    for (let i = 0; i < 5; i++) {
      // These responses are stale: member 3 sent the rejection and the
      // heartbeat response before it had all entries.
      cluster.node(1).step({
        type: "appendEntriesResponse",
        ...header,
        reject: true,
        index: statusOf(cluster, 3).matchIndex,
        hintIndex: 1,
        hintTerm: 1,
      });
      cluster.node(1).step({
        type: "heartbeatResponse",
        ...header,
        round: 0,
        sentAt: 1_000,
        leaseMs: 0,
      });
      cluster.process(1);
    }
    assert(!statusOf(cluster, 3).lostLog);
    time.pass(4);
    assertEquals(statusOf(cluster, 3).state, "replicate");
  });

  it("no longer counts towards commits after it has rejected one acknowledged entry", () => {
    const { cluster } = behind();
    cluster.node(1).reportUnreachable(3);
    cluster.node(1).propose([bytes("c")]);
    cluster.process(1);
    // Member 3 rejects entry 3, which it had acknowledged. Entry 4 is only on
    // the leader's disk.
    cluster.node(1).step({
      type: "appendEntriesResponse",
      from: 3,
      to: 1,
      term: 1,
      reject: true,
      index: 3,
      hintIndex: 0,
      hintTerm: 0,
    });
    cluster.process(1);
    assertEquals(cluster.node(1).commitIndex, 3);
    assert(statusOf(cluster, 3).paused);
  });
});

describe("a snapshot", () => {
  const conf = { ...EMPTY_CONF, voters: [1, 2, 3], version: 4, removed: [7] };

  function follower(voters: readonly MemberId[] = [1, 2, 3]): RawNode {
    const node = new RawNode({
      id: 3,
      random: () => 0.5,
      restored: {
        hardState: { ...INITIAL_HARD_STATE, term: 2, commit: 3 },
        snapshot: { index: 0, term: 0, conf: { ...EMPTY_CONF, voters } },
        firstIndex: 1,
        lastIndex: 4,
        prevTerm: 0,
        termRuns: [{ term: 1, firstIndex: 1 }],
        tail: log(1, 1, 1, 1),
        appliedIndex: 3,
      },
    });
    node.check();
    return node;
  }

  function install(node: RawNode, snapshot: SnapshotMeta): Message | undefined {
    node.step({ type: "installSnapshot", from: 1, to: 3, term: 2, snapshot });
    const ready = node.ready();
    node.persisted(ready.number);
    node.check();
    return ready.messagesAfterPersist[0];
  }

  it("replaces the whole configuration, including the list of removed members (H69)", () => {
    const node = follower();
    const registered = {
      ...conf,
      storageIds: [{ id: 1, storageId: "aa" }],
    };
    const response = install(node, { index: 9, term: 2, conf: registered });
    assert(response?.type === "appendEntriesResponse" && response.index === 9);
    assertEquals(node.conf, registered);
  });

  it("makes the core ignore membership changes that the snapshot already contains (H69)", () => {
    const node = follower();
    install(node, { index: 9, term: 2, conf });
    const step = { type: "addLearner", id: 5 } as const;
    const change = { transition: "auto", steps: [step] } as const;
    assertEquals(node.applyConfChange(change, 4), conf);
    assertEquals(node.applyConfChange(change, 10).version, 5);
    // The core ignores a change that it has already applied.
    assertEquals(node.applyConfChange(change, 10).version, 5);
  });

  it("changes nothing if it is not newer than the commit index (H63)", () => {
    const node = follower();
    for (const index of [2, 3]) {
      const response = install(node, { index, term: 1, conf });
      assert(response?.type === "appendEntriesResponse");
      assertEquals([response.reject, response.index], [false, 3]);
      assertEquals([node.lastIndex, node.conf.version], [4, 0]);
    }
    // The log already has this newer snapshot's last entry, so only the commit
    // index changes.
    install(node, { index: 4, term: 1, conf });
    assertEquals([node.commitIndex, node.conf.version], [4, 0]);
  });

  it("changes nothing if it arrives after a newer one (H63)", () => {
    const node = follower();
    install(node, { index: 9, term: 2, conf });
    const response = install(node, { index: 6, term: 2, conf });
    assert(response?.type === "appendEntriesResponse");
    assertEquals([response.index, node.lastIndex, node.commitIndex], [9, 9, 9]);
  });

  it("is neither installed nor acknowledged if it contradicts a committed entry (H64)", () => {
    const node = follower();
    assertEquals(install(node, { index: 3, term: 2, conf }), undefined);
    assertEquals([node.lastIndex, node.termAt(3)], [4, 1]);
  });

  it("is ignored if its configuration omits the receiver, unless the receiver is new (H69)", () => {
    const others = { ...conf, voters: [1, 2] };
    const member = follower();
    install(member, { index: 9, term: 2, conf: others });
    assertEquals([member.lastIndex, member.conf.version], [4, 0]);
    const newcomer = follower([1, 2]);
    install(newcomer, { index: 9, term: 2, conf: others });
    assertEquals([newcomer.lastIndex, newcomer.conf.version], [9, 4]);
  });
});
