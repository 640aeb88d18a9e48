import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import {
  type ChangeGuard,
  type ConfChange,
  type ConfChangeStep,
  InvariantError,
  type MemberId,
  type Message,
  type ProposeOutcome,
  RawNode,
  type RestoredState,
} from "../../../../src/core/mod.ts";
import {
  bytes,
  type ClusterOptions,
  FakeHostCluster,
  restored,
} from "../../../support/core/cluster.ts";
import { leaders, Timeline } from "../timeline.ts";
import { PROFILE } from "../../../../src/core/profile.ts";

function change(
  steps: readonly ConfChangeStep[],
  transition: ConfChange["transition"] = "auto",
): ConfChange {
  return { transition, steps };
}

function propose(
  cluster: FakeHostCluster,
  at: MemberId,
  steps: readonly ConfChangeStep[],
  guard?: ChangeGuard,
): ProposeOutcome {
  return cluster.node(at).proposeConfChange(change(steps), guard);
}

function reasonOf(outcome: ProposeOutcome): string {
  return outcome.type === "dropped" ? outcome.reason : outcome.type;
}

/** Creates a group led by member 1, which has heard from every voter. */
function led(size: number, options: ClusterOptions = {}): {
  cluster: FakeHostCluster;
  time: Timeline;
} {
  const cluster = new FakeHostCluster(size, options);
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  return { cluster, time };
}

describe("a membership change", () => {
  it("is refused until the leader has committed an entry of its term (H76)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.drop = (message) => message.type === "appendEntriesResponse";
    cluster.elect(1);
    assertEquals(cluster.node(1).role, "leader");
    const add: ConfChangeStep[] = [{ type: "addLearner", id: 4 }];
    assertEquals(reasonOf(propose(cluster, 1, add)), "changePending");
    cluster.drop = () => false;
    new Timeline(cluster).pass(2);
    assertEquals(reasonOf(propose(cluster, 1, add)), "appended");
  });

  it("is refused until the previous change is applied (H83)", () => {
    const { cluster } = led(3);
    cluster.member(1).slowMachine = true;
    const add = (id: MemberId): ConfChangeStep[] => [
      { type: "addLearner", id },
    ];
    assertEquals(reasonOf(propose(cluster, 1, add(4))), "appended");
    assertEquals(reasonOf(propose(cluster, 1, add(5))), "changePending");
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 2);
    assertEquals(reasonOf(propose(cluster, 1, add(5))), "changePending");
    cluster.member(1).applyAll();
    assertEquals(reasonOf(propose(cluster, 1, add(5))), "appended");
  });

  it("is refused until the leader has applied the unfinished change of a former leader (H83)", () => {
    const { cluster, time } = led(3);
    cluster.drop = (message) => message.type === "appendEntriesResponse";
    propose(cluster, 1, [{ type: "addLearner", id: 4 }]);
    cluster.settle();
    cluster.node(2).campaign();
    cluster.drop = (message) =>
      message.from === 1 || message.type === "appendEntriesResponse";
    cluster.settle();
    time.until(() => cluster.node(2).role === "leader", 60);
    const add: ConfChangeStep[] = [{ type: "addLearner", id: 5 }];
    assertEquals(reasonOf(propose(cluster, 2, add)), "changePending");
    cluster.member(2).slowMachine = true;
    cluster.drop = () => false;
    time.pass(3);
    // An entry of the leader's own term is committed now.
    assertEquals(cluster.node(2).commitIndex, 3);
    assertEquals(reasonOf(propose(cluster, 2, add)), "changePending");
    cluster.member(2).applyAll();
    assertEquals(cluster.node(2).conf.learners, [4]);
    assertEquals(reasonOf(propose(cluster, 2, add)), "appended");
  });

  it("is refused if it expects another version of the configuration (H90)", () => {
    const { cluster } = led(3);
    const guard = { expect: cluster.node(1).conf.version };
    assertEquals(
      reasonOf(propose(cluster, 1, [{ type: "addLearner", id: 4 }], guard)),
      "appended",
    );
    cluster.settle();
    assertEquals(
      reasonOf(propose(cluster, 1, [{ type: "remove", id: 2 }], guard)),
      "conflict",
    );
  });

  it("can be proposed on a follower, which returns the leader's response", () => {
    const { cluster } = led(3);
    const add = change([{ type: "addLearner", id: 4 }]);
    const outcome = cluster.node(3).proposeConfChange(add, { expect: 0 }, 7);
    assertEquals(outcome, { type: "forwarded", to: 1 });
    cluster.settle();
    assertEquals(cluster.node(3).takeForwardResponses(), [{
      requestId: 7,
      outcome: { type: "appended", term: 1, index: 2 },
    }]);
    assertEquals(cluster.node(3).conf.learners, [4]);
    cluster.node(3).proposeConfChange(add, { expect: 0 }, 8);
    cluster.settle();
    assertEquals(cluster.node(3).takeForwardResponses(), [{
      requestId: 8,
      outcome: { type: "dropped", reason: "conflict" },
    }]);
  });

  it("is refused if it needs voters that do not respond, unless it is forced", () => {
    const { cluster, time } = led(3);
    cluster.drop = (message) => message.from === 3 || message.to === 3;
    time.pass(12);
    const remove: ConfChangeStep[] = [{ type: "remove", id: 2 }];
    assertEquals(reasonOf(propose(cluster, 1, remove)), "quorumAtRisk");
    // Removing member 3, which does not respond, is allowed.
    assertEquals(
      reasonOf(propose(cluster, 1, [{ type: "remove", id: 3 }])),
      "appended",
    );
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [1, 2]);
    const grow: ConfChangeStep[] = [{ type: "addVoter", id: 4 }];
    const shrunk = propose(cluster, 1, [{ type: "remove", id: 2 }]);
    assertEquals(reasonOf(shrunk), "appended");
    cluster.settle();
    // If member 4 became the second voter now, the group could not commit
    // anything until member 4 had caught up (H81).
    assertEquals(reasonOf(propose(cluster, 1, grow)), "quorumAtRisk");
    assertEquals(
      reasonOf(propose(cluster, 1, grow, { force: true })),
      "appended",
    );
  });

  it("is accepted right after a quorum check, although the check marks all other members as inactive", () => {
    const { cluster } = led(3);
    const others = () =>
      cluster.node(1).status().progress.filter(({ id }) => id !== 1);
    for (let i = 0; i < 12 && others().some((m) => m.recentActive); i++) {
      cluster.settle();
      cluster.tick(1, 1);
    }
    assert(others().every(({ recentActive }) => !recentActive));
    assertEquals(
      reasonOf(propose(cluster, 1, [{ type: "remove", id: 2 }])),
      "appended",
    );
  });
});

describe("a restart after an applied membership change", () => {
  it("fails unless the resulting configuration is restored too", () => {
    const { cluster } = led(3);
    const before = cluster.node(1).conf;
    propose(cluster, 1, [{ type: "remove", id: 3 }]);
    cluster.settle();
    const { appliedIndex, conf } = cluster.node(1);
    const state = { ...restored(cluster.member(1).disk, before), appliedIndex };
    const start = (restored: RestoredState) =>
      new RawNode({ id: 1, random: () => 0.5, restored });
    assertThrows(() => start(state), InvariantError, "membership change");
    const known = { index: appliedIndex, conf };
    assertEquals(start({ ...state, conf: known }).conf.voters, [1, 2]);
  });
});

describe("a joint configuration (§4.3)", () => {
  it("replaces a whole cluster in one change", () => {
    const { cluster, time } = led(3);
    for (const id of [4, 5, 6]) cluster.join(id);
    propose(
      cluster,
      1,
      [4, 5, 6].map((id) => ({
        type: "addStaging",
        id,
      })),
    );
    cluster.settle();
    // The leader promotes the members one by one as they catch up.
    time.until(() => cluster.node(1).conf.voters.length === 6, 60);
    propose(cluster, 1, [1, 2, 3].map((id) => ({ type: "remove", id })));
    cluster.settle();
    time.until(() => leaders(cluster).some((id) => id > 3), 40);
    const [leader = 0] = leaders(cluster).filter((id) => id > 3);
    assertEquals(cluster.node(leader).conf.voters, [4, 5, 6]);
    time.until(() => cluster.node(leader).conf.removed.length === 3, 10);
    const outcome = cluster.node(leader).propose([bytes("after")]);
    assertEquals(outcome.type, "appended");
    cluster.settle();
    const { commitIndex, lastIndex } = cluster.node(leader);
    assertEquals(commitIndex, lastIndex);
  });

  it("is ended by the new leader if the old leader fails (H82)", () => {
    const { cluster, time } = led(5);
    cluster.node(1).proposeConfChange(
      change([{ type: "addLearner", id: 5 }], "implicit"),
    );
    // The leader fails as soon as all members have entered the joint
    // configuration.
    cluster.drop = (message) =>
      message.type === "appendEntries" &&
      message.entries.some((entry) =>
        entry.type === "confChange" && entry.change.steps.length === 0
      );
    cluster.settle();
    time.pass(1);
    assertEquals(cluster.node(2).conf.votersOutgoing, [1, 2, 3, 4, 5]);
    cluster.drop = (message) => message.from === 1 || message.to === 1;
    time.until(() => cluster.node(2).conf.votersOutgoing.length === 0, 60);
    assertEquals(cluster.node(2).conf.voters, [1, 2, 3, 4]);
    assertEquals(cluster.node(2).conf.learners, [5]);
  });

  it("stays in force until an empty change ends it, if the transition is explicit", () => {
    const { cluster, time } = led(3);
    cluster.node(1).proposeConfChange(
      change([{ type: "addLearner", id: 3 }], "explicit"),
    );
    cluster.settle();
    time.pass(30);
    assertEquals(cluster.node(1).conf.votersOutgoing, [1, 2, 3]);
    assertEquals(reasonOf(propose(cluster, 1, [])), "appended");
    cluster.settle();
    assertEquals(cluster.node(2).conf.votersOutgoing, []);
    assertEquals(reasonOf(propose(cluster, 1, [])), "invalidChange");
  });

  it("ends even if a leadership transfer was in progress when it began (H82)", () => {
    const { cluster, time } = led(3);
    cluster.member(1).slowMachine = true;
    cluster.node(1).proposeConfChange(
      change([{ type: "addLearner", id: 3 }], "implicit"),
    );
    cluster.settle();
    cluster.drop = (message) => message.type === "timeoutNow";
    cluster.node(1).transferLeadership(2);
    cluster.member(1).applyAll();
    cluster.settle();
    assertEquals(cluster.node(1).conf.votersOutgoing, [1, 2, 3]);
    cluster.member(1).slowMachine = false;
    time.until(() => cluster.node(1).conf.votersOutgoing.length === 0, 30);
  });
});

describe("a leader that removes or demotes itself (§4.2.2)", () => {
  it("leads until the change is applied, and then a voter takes over immediately (H78)", () => {
    const { cluster, time } = led(3);
    propose(cluster, 1, [{ type: "remove", id: 1 }]);
    cluster.process(1);
    assertEquals(cluster.node(1).role, "leader");
    cluster.settle();
    // The new leader takes over in far less than an election timeout.
    time.until(() => leaders(cluster).some((id) => id !== 1), 3);
    time.pass(2);
    const [leader = 0] = leaders(cluster);
    assertEquals(leaders(cluster).length, 1);
    assertEquals(cluster.node(leader).conf.voters, [2, 3]);
    assertEquals(cluster.node(leader).term, 2);
    assertEquals(cluster.node(1).removal, { reason: "removed", version: 1 });
  });

  it("transfers leadership when it becomes a learner, and still receives the log", () => {
    const { cluster, time } = led(3);
    propose(cluster, 1, [{ type: "addLearner", id: 1 }]);
    cluster.settle();
    time.until(() => leaders(cluster).some((id) => id !== 1), 3);
    time.pass(2);
    assertEquals(cluster.node(1).role, "follower");
    assertEquals(cluster.node(1).removal, null);
    const [leader = 0] = leaders(cluster);
    cluster.node(leader).propose([bytes("x")]);
    cluster.settle();
    assertEquals(cluster.node(1).appliedIndex, cluster.node(leader).lastIndex);
  });

  it('refuses proposals with the reason "transferring"', () => {
    const { cluster } = led(3);
    cluster.drop = (message) => message.type === "timeoutNow";
    propose(cluster, 1, [{ type: "addLearner", id: 1 }]);
    cluster.settle();
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(
      reasonOf(cluster.node(1).propose([bytes("late")])),
      "transferring",
    );
  });

  it("refuses proposals even while no voter can take over", () => {
    const { cluster, time } = led(3);
    propose(cluster, 1, [{ type: "addLearner", id: 1 }]);
    const isApplied = () => cluster.node(1).conf.learners.length === 1;
    for (let i = 0; i < 9 && !isApplied(); i++) {
      cluster.process(1);
      cluster.deliver(({ type }) => type !== "timeoutNow");
    }
    assert(isApplied());
    // The leader receives only heartbeat responses, so it does not know which
    // entries arrived.
    cluster.drop = ({ from, type }) =>
      type === "timeoutNow" || from !== 1 && type !== "heartbeatResponse";
    cluster.network = [];
    for (let i = 0; i < 12; i++) {
      for (const id of [2, 3]) cluster.node(1).reportUnreachable(id);
      time.pass(1, [1]);
    }
    assertEquals(cluster.node(1).role, "leader");
    assertEquals(cluster.node(1).status().transferTarget, null);
    assertEquals(
      reasonOf(cluster.node(1).propose([bytes("late")])),
      "transferring",
    );
  });

  it("sends timeoutNow again until the successor has applied the change (H77)", () => {
    const { cluster, time } = led(3);
    for (const id of [2, 3]) cluster.member(id).slowMachine = true;
    propose(cluster, 1, [{ type: "remove", id: 1 }]);
    cluster.settle();
    time.pass(3);
    assertEquals(leaders(cluster), [1]);
    for (const id of [2, 3]) {
      cluster.member(id).slowMachine = false;
      cluster.member(id).applyAll();
    }
    time.until(() => leaders(cluster).some((id) => id !== 1), 2);
  });

  it("does not count itself when it commits entries", () => {
    const { cluster } = led(3);
    const isLate = ({ from, type, ...rest }: Message) =>
      from === 3 || type === "timeoutNow" ||
      type === "appendEntriesResponse" && "index" in rest &&
        Number(rest.index) > 2;
    // Entry 2 removes the leader, and entry 4 is the empty entry after the
    // removal. Drop all messages from member 3, and member 2's acknowledgements
    // of entries 3 and 4.
    cluster.drop = isLate;
    propose(cluster, 1, [{ type: "remove", id: 1 }]);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [2, 3]);
    cluster.drop = ({ from, type }) => from === 3 || type === "timeoutNow";
    cluster.tick(1, 2);
    cluster.settle();
    const { progress } = cluster.node(1).status();
    assertEquals(progress.find(({ id }) => id === 2)?.matchIndex, 4);
    // Members 1 and 2 have all entries, but member 1 is no longer a voter.
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("tells the remaining voter that the change is committed, even if heartbeats and empty appends are lost (H78)", () => {
    const { cluster, time } = led(2);
    // Drop heartbeats and empty appends, so that only appends with entries can
    // tell member 2 that the change is committed.
    cluster.drop = (message: Message) =>
      message.from === 1 && !message.type.endsWith("Response") &&
      (message.type !== "appendEntries" || message.entries.length === 0);
    propose(cluster, 1, [{ type: "remove", id: 1 }]);
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [2]);
    assertEquals(cluster.node(2).conf.voters, [2]);
    cluster.drop = () => false;
    time.until(() => cluster.node(2).role === "leader", 60);
    time.until(() => cluster.node(1).removal !== null, 60);
  });

  it("steps down immediately only if stepDownOnRemoval is true", () => {
    for (const stepDownOnRemoval of [true, false]) {
      const { cluster } = led(3, {
        config: { [PROFILE]: { stepDownOnRemoval } },
      });
      cluster.drop = (message) => message.type === "timeoutNow";
      propose(cluster, 1, [{ type: "remove", id: 1 }]);
      cluster.settle();
      assertEquals(cluster.node(1).role === "follower", stepDownOnRemoval);
    }
  });

  it("stops leading after some time if no voter takes over", () => {
    const { cluster, time } = led(3);
    cluster.drop = (message) => message.type === "timeoutNow";
    propose(cluster, 1, [{ type: "remove", id: 1 }]);
    cluster.settle();
    const ticks = time.until(() => cluster.node(1).role === "follower", 60);
    assert(ticks >= 30, `stepped down after only ${ticks} ticks`);
    time.until(() => leaders(cluster).length === 1, 60);
  });
});
