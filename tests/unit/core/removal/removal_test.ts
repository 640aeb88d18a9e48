import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { MemberId, Message } from "../../../../src/core/mod.ts";
import {
  bytes,
  type ClusterOptions,
  FakeHostCluster,
} from "../../../support/core/cluster.ts";
import { leaders, Timeline } from "../timeline.ts";
import { PROFILE } from "../../../../src/core/profile.ts";

/** Creates three members. Leader 1 proposes to remove `gone`. */
function without(gone: MemberId, options: ClusterOptions = {}): {
  cluster: FakeHostCluster;
  time: Timeline;
} {
  const cluster = new FakeHostCluster(3, options);
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  cluster.node(1).proposeConfChange({
    transition: "auto",
    steps: [{ type: "remove", id: gone }],
  });
  return { cluster, time };
}

function isFor(id: MemberId): (message: Message) => boolean {
  return (message) => message.to === id;
}

/** Drops all messages from and to a member. */
function cutOff(cluster: FakeHostCluster, id: MemberId): void {
  cluster.drop = (message) => message.from === id || message.to === id;
}

describe("a removed member (§4.2.3)", () => {
  it("is notified by the leader without further writes", () => {
    const { cluster } = without(3);
    cluster.settle();
    assertEquals(cluster.node(3).removal, { reason: "removed", version: 1 });
  });

  it("is notified only after a quorum has persisted the commit of its removal (H79)", () => {
    const late = new FakeHostCluster(3);
    late.elect(1);
    new Timeline(late).pass(2);
    late.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 3 }],
    });
    // The leader commits before its own flush, because the other members have
    // the entry.
    late.member(1).slowDisk = true;
    const told = () => late.network.some(({ type }) => type === "removed");
    for (let i = 0; i < 6; i++) {
      late.process(1);
      late.deliver((message) => message.type !== "removed");
    }
    assert(!told());
    // The entry is on the leader's disk now, but the new commit index is not.
    late.flush(1);
    late.process(1);
    assertEquals(late.node(1).conf.voters, [1, 2]);
    assert(!told());
    // The leader's disk now contains the new commit index, but the other voter
    // does not know this index yet.
    late.flush(1);
    assert(!told());
    late.settle();
    assertEquals(late.node(3).removal, null);
    // Now the other voter knows the commit index. The leader flushes once more,
    // and then notifies member 3.
    late.flush(1);
    assert(told());
  });

  it("still votes after a restart, because other members may not know of its removal (H79)", () => {
    const cluster = new FakeHostCluster(4);
    const time = new Timeline(cluster);
    cluster.elect(1);
    time.pass(2);
    // Member 3 does not receive the change. Member 2 does not learn that the
    // change is committed.
    cluster.drop = ({ type, to }) => type === "appendEntries" && to === 3;
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 4 }],
    });
    cluster.process(1);
    cluster.deliver();
    cluster.deliver(isFor(1));
    assertEquals(cluster.node(1).conf.voters, [1, 2, 3]);
    // The leader does not notify member 4 yet. The test sends the notification
    // anyway, because another member could send it and then fail.
    const header = { type: "removed", from: 1, to: 4, term: 0 } as const;
    cluster.node(4).step({ ...header, reason: "removed", version: 1 });
    assertEquals(cluster.node(4).removal, { reason: "removed", version: 1 });
    // The leader fails, and the removed member has stopped.
    cluster.network = [];
    cutOff(cluster, 1);
    time.pass(100, [2, 3]);
    assertEquals(cluster.node(2).conf.voters, [1, 2, 3, 4]);
    cluster.member(4).restart();
    time.pass(100, [2, 3, 4]);
    assertEquals(cluster.node(2).conf.voters, [1, 2, 3]);
    assertEquals(cluster.node(3).conf.voters, [1, 2, 3]);
    assertEquals(cluster.node(4).removal, { reason: "removed", version: 1 });
  });

  it("is notified if it campaigns without knowing of its removal, and causes no election (H09)", () => {
    for (const preVote of [true, false]) {
      const { cluster, time } = without(3, {
        config: { preVote, checkQuorum: preVote },
      });
      cutOff(cluster, 3);
      cluster.settle();
      time.pass(30);
      cluster.drop = () => false;
      const term = cluster.node(1).term;
      time.until(() => cluster.node(3).removal !== null, 40);
      time.pass(60);
      assertEquals(leaders(cluster), [1]);
      assertEquals(cluster.node(1).term, term);
      assertEquals(cluster.node(3).role, "follower");
      cluster.node(3).campaign();
      assertEquals(cluster.node(3).role, "follower");
    }
  });

  it("is notified by a follower only if a quorum knows of the removal (H79)", () => {
    const { cluster, time } = without(2);
    const isProof = (message: Message) =>
      message.type === "appendEntries" &&
      message.entries.some(({ index }) => index > 2);
    // Member 2 reaches only follower 3. The leader's entry after the removal
    // reaches no member.
    const isCut = ({ from, to }: Message) => from + to === 3;
    cluster.drop = (message) =>
      message.to === 2 && message.type === "appendEntries" ||
      isCut(message) || isProof(message);
    time.until(() => cluster.node(3).conf.removed.includes(2), 20);
    time.pass(60);
    assertEquals(cluster.node(2).removal, null);
    cluster.drop = isCut;
    time.until(() => cluster.node(2).removal !== null, 60);
  });

  it("is notified by a follower if the leader failed before it could notify the member (H79)", () => {
    const cluster = new FakeHostCluster(4);
    const time = new Timeline(cluster);
    cluster.elect(1);
    time.pass(2);
    const isProof = (message: Message) =>
      message.type === "appendEntries" && message.from === 1 &&
      message.entries.some(({ index }) => index > 2);
    cluster.drop = (message) =>
      message.from === 4 || message.to === 4 || isProof(message);
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 4 }],
    });
    time.until(
      () => [2, 3].every((id) => cluster.node(id).conf.removed.includes(4)),
      20,
    );
    cutOff(cluster, 1);
    const { drop } = cluster;
    cluster.drop = (message) =>
      drop(message) || message.from === 4 || message.to === 4;
    time.until(() => leaders(cluster).some((id) => id !== 1), 100);
    const follower = leaders(cluster).includes(2) ? 3 : 2;
    // Member 4 reaches only the follower.
    cluster.drop = (message) =>
      drop(message) ||
      message.from === 4 && message.to !== follower ||
      message.to === 4 && message.from !== follower;
    time.until(() => cluster.node(4).removal !== null, 100);
  });

  it("is notified by a follower that has restarted without the log entry that proves the removal", () => {
    const { cluster, time } = without(3, { tailEntries: 1 });
    cutOff(cluster, 3);
    cluster.settle();
    time.pass(30);
    cluster.node(1).propose([bytes("a")], 1);
    cluster.settle();
    cluster.member(2).restart();
    // Member 3 reaches only member 2.
    cluster.drop = ({ from, to }) => from + to === 4;
    time.until(() => cluster.node(3).removal !== null, 60);
    assertEquals(leaders(cluster), [1]);
  });

  it("is notified by a follower that keeps no log entries in memory", () => {
    const { cluster, time } = without(3, { config: { maxTailBytes: 0 } });
    cutOff(cluster, 3);
    cluster.settle();
    time.pass(30);
    // Member 3 reaches only member 2.
    cluster.drop = ({ from, to }) => from + to === 4;
    time.until(() => cluster.node(3).removal !== null, 60);
    assertEquals(leaders(cluster), [1]);
  });

  it("is not notified on the strength of a no-op entry that predates the commit of its removal (H79)", () => {
    // A leader responds to a pre-vote request with an empty entry only if a
    // member was removed earlier.
    const cluster = new FakeHostCluster(6, { conf: { removed: [7] } });
    const time = new Timeline(cluster);
    cluster.elect(1);
    time.pass(2);
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 6 }],
    });
    // Before the removal is committed, a follower asks for a pre-vote. Members 2
    // to 5 then get the removal and the next entries, but no new commit index.
    cluster.node(1).step({
      type: "requestPreVote",
      from: 3,
      to: 1,
      term: 2,
      lastLogIndex: 1,
      lastLogTerm: 1,
    });
    cluster.node(1).propose([bytes("a")]);
    cluster.process(1);
    cluster.deliver(({ to }) => to !== 6);
    // The leader commits the removal but does not apply it yet. Only member 2
    // hears of the commit.
    cluster.member(1).slowMachine = true;
    const isCut = ({ from, to }: Message) =>
      from === 1 && to !== 2 || to === 1 && from === 6;
    cluster.deliver(isFor(1));
    cluster.drop = isCut;
    cluster.network = cluster.network.filter((message) => !isCut(message));
    cluster.settle();
    assertEquals(cluster.node(2).conf.removed, [6, 7]);
    assertEquals(cluster.node(3).conf.removed, [7]);
    // Member 6 asks member 2 whether it was removed.
    time.pass(40, [6]);
    assertEquals(cluster.node(6).removal, null);
    // Members 1 and 2 fail. The others need the vote of member 6.
    cluster.drop = ({ from, to }) => from <= 2 || to <= 2;
    time.until(() => leaders(cluster).some((id) => id > 2), 100, [3, 4, 5, 6]);
  });

  it("is notified without further writes, even if the leader applied the removal during a failed transfer", () => {
    const { cluster, time } = without(3);
    cluster.member(1).slowMachine = true;
    cluster.settle();
    // Member 3 cannot ask whether it was removed.
    cluster.drop = ({ from, type }) => from === 3 || type === "timeoutNow";
    cluster.node(1).transferLeadership(2);
    cluster.member(1).slowMachine = false;
    cluster.member(1).applyAll();
    time.until(() => cluster.node(3).removal !== null, 15);
    assertEquals(leaders(cluster), [1]);
  });

  it("is needed until a quorum knows of its removal, which a follower can confirm with the leader (H78)", () => {
    const { cluster, time } = without(3, { tailEntries: 1 });
    const confirms = (id: MemberId) => cluster.node(id).confirmRemovals();
    cluster.process(1);
    cluster.deliver();
    cluster.deliver();
    // The leader has applied the removal, but member 2 does not know of it.
    assertEquals(cluster.node(1).conf.removed, [3]);
    assertEquals(cluster.node(2).conf.removed, []);
    assert(!confirms(1));
    time.pass(3);
    assert(confirms(1) && confirms(2));
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    // After a restart, member 2 no longer has the proof in memory.
    cluster.member(2).restart();
    time.pass(3);
    assert(!confirms(2));
    time.pass(3);
    assert(confirms(2));
  });

  it("is confirmed by a follower that polls before it learns of each commit", () => {
    const { cluster, time } = without(3);
    // Member 2 gets the proof, but no message that only reports its commit.
    cluster.drop = (message) =>
      message.to === 2 && message.type === "appendEntries" &&
      message.entries.length === 0;
    cluster.settle();
    const { lastIndex } = cluster.node(1);
    for (let poll = 0; poll < 3; poll++) {
      assert(!cluster.node(2).confirmRemovals());
      cluster.settle();
    }
    assertEquals(cluster.node(1).lastIndex, lastIndex);
    time.pass(3);
    assert(cluster.node(2).confirmRemovals());
  });

  it("asks the other members to confirm its removal, even after it has applied the removal itself (H79)", () => {
    const { cluster, time } = without(3);
    cluster.drop = ({ type }) => type === "removed";
    cluster.settle();
    time.pass(2);
    assertEquals(cluster.node(3).conf.removed, [3]);
    assertEquals(cluster.node(3).removal, null);
    time.pass(30);
    cluster.drop = () => false;
    time.until(() => cluster.node(3).removal !== null, 11);
    assertEquals(cluster.node(1).term, 1);
  });

  it("learns of its removal even if it cannot campaign", () => {
    for (
      const conf of [{ voters: [1, 2], learners: [3] }, { witnesses: [3] }]
    ) {
      const { cluster, time } = without(3, { conf });
      cutOff(cluster, 3);
      cluster.settle();
      time.pass(25);
      assertEquals(cluster.node(3).removal, null);
      cluster.drop = () => false;
      time.until(() => cluster.node(3).removal !== null, 11);
      assertEquals(cluster.node(1).term, 1);
    }
  });

  it("still votes for members that do not know of its removal (H11, H79)", () => {
    const { cluster } = without(3);
    cluster.settle();
    assert(cluster.node(3).removal !== null);
    cluster.node(3).step({
      type: "requestVote",
      from: 2,
      to: 3,
      term: 5,
      lastLogIndex: 9,
      lastLogTerm: 1,
      transfer: true,
    });
    cluster.process(3);
    const [response] = cluster.network.filter(isFor(2));
    assert(response?.type === "requestVoteResponse" && !response.reject);
  });

  it("cannot become leader, and its vote does not count (H12)", () => {
    const { cluster, time } = without(3);
    cluster.settle();
    cluster.drop = (message) => message.from === 1 || message.to === 1;
    // Member 1 is disconnected. Member 2 must not win with the vote of
    // member 3.
    time.pass(60);
    assertEquals(
      leaders(cluster),
      [1].filter((id) => cluster.node(id).role === "leader"),
    );
    assert(cluster.node(2).role !== "leader");
  });

  it("learns of its removal when it sends a read or a proposal", () => {
    const { cluster } = without(3);
    cutOff(cluster, 3);
    cluster.settle();
    cluster.drop = () => false;
    cluster.node(3).readIndex(1);
    cluster.node(3).propose([bytes("late")], 4);
    cluster.process(3);
    cluster.deliver(isFor(1));
    const responses = cluster.network.filter(isFor(3)).map(({ type }) => type);
    assertEquals(responses.toSorted(), [
      "proposeResponse",
      "removed",
      "removed",
    ]);
    cluster.settle();
    assertEquals(cluster.node(3).takeForwardResponses(), [{
      requestId: 4,
      outcome: { type: "dropped", reason: "notMember" },
    }]);
  });

  it("is notified by its former followers if it still leads an older term", () => {
    const cluster = new FakeHostCluster(4);
    const time = new Timeline(cluster);
    cluster.elect(1);
    time.pass(2);
    cutOff(cluster, 1);
    // Member 1 is frozen, so it does not notice that no member responds.
    time.pass(60, [2, 3, 4]);
    const [leader = 0] = leaders(cluster).filter((id) => id !== 1);
    cluster.node(leader).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 1 }],
    });
    cluster.settle();
    assertEquals(cluster.node(1).role, "leader");
    cluster.drop = () => false;
    time.pass(1);
    assertEquals(cluster.node(1).role, "follower");
    assertEquals(cluster.node(1).removal, { reason: "removed", version: 1 });
  });
});

describe("a message about a removal", () => {
  function hear(version: number, reason: "removed" | "replacedDisk") {
    const cluster = new FakeHostCluster(3, { conf: { version: 5 } });
    cluster.elect(1);
    const before = cluster.node(1).term;
    cluster.node(1).step({
      type: "removed",
      from: 2,
      to: 1,
      term: 0,
      reason,
      version,
    });
    cluster.process(1);
    assertEquals(cluster.node(1).term, before);
    return cluster.node(1);
  }

  it("is accepted if it refers to a newer configuration than the member's own", () => {
    const node = hear(6, "removed");
    assertEquals(node.removal, { reason: "removed", version: 6 });
    assertEquals(node.role, "follower");
    node.campaign();
    assertEquals(node.role, "follower");
  });

  it("is ignored if it refers to an older configuration than the member's own", () => {
    for (const version of [0, 4, 5]) {
      const node = hear(version, "removed");
      assertEquals([node.removal, node.role], [null, "leader"]);
    }
    assertEquals(hear(4, "replacedDisk").removal, null);
    // The member's configuration has version 5. An equal version is enough for
    // `replacedDisk`, but not for `removed`.
    assertEquals(hear(5, "replacedDisk").removal?.reason, "replacedDisk");
  });

  it("is not sent if the settings allow a removed member to be added again", () => {
    const cluster = new FakeHostCluster(3, {
      config: { [PROFILE]: { validateConfChanges: "pending" } },
    });
    const time = new Timeline(cluster);
    cluster.elect(1);
    cluster.drop = ({ type }) => {
      assert(type !== "removed");
      return false;
    };
    const change = (type: "remove" | "addVoter") => {
      cluster.node(1).proposeConfChange({
        transition: "auto",
        steps: [{ type, id: 3 }],
      });
      cluster.settle();
    };
    change("remove");
    assertEquals(cluster.node(3).removal, null);
    change("addVoter");
    time.pass(3);
    assertEquals(cluster.node(3).conf.voters, [1, 2, 3]);
    assertEquals(cluster.node(1).conf.removed, []);
  });
});

describe("votes (H11, H12)", () => {
  it("count even if the voter is not yet aware of its promotion", () => {
    const cluster = new FakeHostCluster(3);
    const time = new Timeline(cluster);
    cluster.elect(1);
    time.pass(2);
    cluster.join(4);
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 4 }],
    });
    cluster.settle();
    time.pass(12);
    // Members 1 to 3 have applied the promotion. Member 4 has the entry but has
    // not applied it.
    cluster.member(4).slowMachine = true;
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addVoter", id: 4 }],
    });
    cluster.settle();
    assertEquals(cluster.node(4).conf.learners, [4]);
    assertEquals(cluster.node(2).conf.voters, [1, 2, 3, 4]);
    cluster.drop = (message) => message.from === 1 || message.to === 1;
    time.until(
      () =>
        cluster.node(2).role === "leader" || cluster.node(3).role === "leader",
      90,
    );
    // A quorum is three of four members, so the vote of member 4 was needed.
    assertEquals(cluster.node(4).role, "follower");
  });

  it("are no longer requested by a candidate that has become a learner", () => {
    const cluster = new FakeHostCluster(3);
    cluster.node(1).campaign();
    assertEquals(cluster.node(1).role, "preCandidate");
    cluster.node(1).applyConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 1 }],
    }, 1);
    assertEquals(cluster.node(1).role, "follower");
  });

  it("do not make a learner the leader", () => {
    const cluster = new FakeHostCluster(3, {
      conf: { voters: [1, 2], learners: [3] },
    });
    cluster.elect(3);
    assertEquals(cluster.node(3).role, "follower");
    cluster.elect(1);
    assertEquals(cluster.node(1).transferLeadership(3), "refused");
    cluster.node(3).step({ type: "timeoutNow", from: 1, to: 3, term: 1 });
    assertEquals(cluster.node(3).role, "follower");
  });
});
