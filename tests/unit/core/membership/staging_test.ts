import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { ConfChangeStep, MemberId } from "../../../../src/core/mod.ts";
import { CatchUpTracker } from "../../../../src/core/progress.ts";
import {
  bytes,
  type ClusterOptions,
  FakeHostCluster,
} from "../../../support/core/cluster.ts";
import { Timeline } from "../timeline.ts";

function led(options: ClusterOptions = {}): {
  cluster: FakeHostCluster;
  time: Timeline;
} {
  const cluster = new FakeHostCluster(3, options);
  const time = new Timeline(cluster);
  cluster.elect(1);
  time.pass(2);
  return { cluster, time };
}

function change(cluster: FakeHostCluster, step: ConfChangeStep): void {
  cluster.node(1).proposeConfChange({ transition: "auto", steps: [step] });
  cluster.settle();
}

function stage(cluster: FakeHostCluster, id: MemberId): void {
  cluster.join(id);
  change(cluster, { type: "addStaging", id });
}

describe("a staging member (§4.2.1)", () => {
  it("becomes a voter after it has caught up", () => {
    const { cluster, time } = led();
    stage(cluster, 4);
    assertEquals(cluster.node(1).conf.staging, [4]);
    time.until(() => cluster.node(4).conf.voters.includes(4), 5);
    assertEquals(cluster.node(4).conf.staging, []);
    assertEquals(cluster.node(4).conf.learners, []);
  });

  it("does not become a voter before it has caught up", () => {
    const { cluster, time } = led();
    cluster.drop = (message) =>
      message.to === 4 && message.type === "appendEntries";
    stage(cluster, 4);
    time.pass(50);
    assertEquals(cluster.node(1).conf.staging, [4]);
    assert(!cluster.node(1).isCaughtUp(4));
    cluster.drop = () => false;
    time.until(() => cluster.node(1).conf.voters.includes(4), 20);
  });

  it("is no longer caught up once its next entry has been compacted (H81)", () => {
    const { cluster, time } = led({ config: { maxInflightCount: 1 } });
    cluster.join(4);
    change(cluster, { type: "addLearner", id: 4 });
    const leader = cluster.node(1);
    time.until(() => leader.isCaughtUp(4), 5);
    cluster.drop = ({ to }) => to === 4;
    for (const name of ["a", "b", "c"]) {
      leader.propose([bytes(name)]);
      cluster.settle();
    }
    assert(leader.isCaughtUp(4));
    const { appliedIndex: index, conf } = leader;
    leader.compact({ index, term: 1, conf }, index);
    assert(!leader.isCaughtUp(4));
  });

  it("becomes a voter even under constant writes (H81)", () => {
    const { cluster, time } = led();
    stage(cluster, 4);
    for (let i = 0; i < 5; i++) {
      // At every tick of the leader, the member is at least one entry behind.
      cluster.node(1).propose([bytes(`a${i}`)]);
      cluster.process(1);
      cluster.node(1).tick();
      cluster.node(1).propose([bytes(`b${i}`)]);
      cluster.settle();
    }
    time.until(() => cluster.node(1).conf.voters.includes(4), 2);
  });

  it("does not become a voter while another change is pending", () => {
    const { cluster, time } = led();
    cluster.join(4);
    cluster.node(1).proposeConfChange({
      transition: "explicit",
      steps: [
        { type: "addStaging", id: 4 },
        { type: "addLearner", id: 3 },
      ],
    });
    cluster.settle();
    time.pass(30);
    assert(cluster.node(1).isCaughtUp(4));
    assertEquals(cluster.node(1).conf.staging, [4]);
    cluster.node(1).proposeConfChange({ transition: "auto", steps: [] });
    time.until(() => cluster.node(1).conf.voters.includes(4), 3);
    assertEquals(cluster.node(1).conf.voters, [1, 2, 4]);
  });

  it("is promoted by the next leader if the first one fails", () => {
    const { cluster, time } = led();
    cluster.drop = (message) => message.from === 4;
    stage(cluster, 4);
    cluster.drop = (message) => message.from === 1 || message.to === 1;
    time.until(() => cluster.node(4).conf.voters.includes(4), 60);
  });

  it("stays a learner while its vote would put the quorum at risk", () => {
    const { cluster, time } = led({
      conf: { voters: [1, 2] },
      config: { checkQuorum: false },
    });
    stage(cluster, 4);
    time.until(() => cluster.node(1).conf.voters.includes(4), 5);
    cluster.drop = ({ from }) => from === 5;
    stage(cluster, 5);
    const { lastIndex } = cluster.node(1);
    // The voters are members 1, 2 and 4. Members 2 and 4 fail before member 5
    // has caught up. If member 5 became a voter, a quorum would need three of
    // the four voters, so it would still need member 2 or 4.
    cluster.drop = ({ from, to }) =>
      [2, 4].includes(from) || [2, 4].includes(to) || from === 5;
    time.pass(11);
    cluster.drop = ({ from, to }) =>
      [2, 4].includes(from) || [2, 4].includes(to);
    time.pass(8);
    assert(cluster.node(1).isCaughtUp(5));
    assertEquals(cluster.node(1).lastIndex, lastIndex);
  });
});

describe("RawNode.isCaughtUp()", () => {
  it("works for learners and voters, but only on the leader", () => {
    const { cluster, time } = led();
    cluster.join(4);
    change(cluster, { type: "addLearner", id: 4 });
    assert(!cluster.node(1).isCaughtUp(4));
    time.pass(3);
    assert(cluster.node(1).isCaughtUp(4));
    assert(cluster.node(1).isCaughtUp(2));
    assert(!cluster.node(1).isCaughtUp(9));
    assert(!cluster.node(2).isCaughtUp(4));
    // The leader does not promote a plain learner.
    time.pass(20);
    assertEquals(cluster.node(1).conf.learners, [4]);
    cluster.drop = (message) => message.from === 4;
    time.pass(12);
    assert(!cluster.node(1).isCaughtUp(4));
  });
});

describe("CatchUpTracker", () => {
  it("reports a member as caught up after a round shorter than an election timeout", () => {
    const catchUp = new CatchUpTracker();
    catchUp.tick(0, 1_000, 10);
    for (let i = 0; i < 20; i++) catchUp.tick(50 * i, 1_000 + i, 10);
    // The first round ended at index 1000 after 21 ticks, which is too long.
    catchUp.tick(1_000, 1_050, 10);
    assert(!catchUp.isCaughtUp);
    // The second round ends at index 1050 and is short.
    catchUp.tick(1_040, 1_060, 10);
    assert(!catchUp.isCaughtUp);
    catchUp.tick(1_050, 1_070, 10);
    assert(catchUp.isCaughtUp);
    // The next round takes too long, so the member no longer counts as caught
    // up.
    for (let i = 0; i < 10; i++) catchUp.tick(1_050, 1_070, 10);
    assert(!catchUp.isCaughtUp);
  });

  it("counts silence and lag separately", () => {
    const catchUp = new CatchUpTracker();
    assertEquals(catchUp.silentTicks, Infinity);
    catchUp.heard();
    for (let i = 0; i < 3; i++) catchUp.tick(5, 9, 10);
    assertEquals([catchUp.silentTicks, catchUp.lagTicks], [3, 3]);
    // The member gets entries, but the round has not ended.
    catchUp.tick(6, 12, 10);
    assertEquals(catchUp.lagTicks, 4);
    catchUp.tick(9, 12, 10);
    assertEquals(catchUp.lagTicks, 1);
    catchUp.tick(12, 12, 10);
    assertEquals(catchUp.lagTicks, 0);
  });
});
