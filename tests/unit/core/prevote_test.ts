import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { CoreConfig, MemberId, Message } from "../../../src/core/mod.ts";
import { bytes, FakeHostCluster, log } from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";

/** Returns a filter that drops all messages except those on the given links. */
function onlyLinks(...links: readonly (readonly [MemberId, MemberId])[]) {
  return ({ from, to }: Message): boolean =>
    !links.some((link) => link.includes(from) && link.includes(to));
}

/** Returns all combinations of `preVote` and `checkQuorum`. */
function* flags(): Generator<Partial<CoreConfig>> {
  for (const preVote of [true, false]) {
    for (const checkQuorum of [true, false]) yield { preVote, checkQuorum };
  }
}

describe("pre-vote and check-quorum", () => {
  it("elect a leader in time with any combination of the two options (H04, H06)", () => {
    for (const one of flags()) {
      for (const two of flags()) {
        for (const three of flags()) {
          const configs = { 1: one, 2: two, 3: three };
          // Member 1 has the longest log, but the lowest term. Member 3 is
          // isolated.
          const cluster = new FakeHostCluster(3, {
            configs,
            logs: { 1: log(1, 1, 1), 2: log(1), 3: log(1) },
            terms: { 1: 1, 2: 4, 3: 2 },
          });
          cluster.drop = onlyLinks([1, 2]);
          const time = new Timeline(cluster);
          const led = () => cluster.node(1).role === "leader";
          const ticks = time.until(led, 200);
          assert(ticks <= 120, `${JSON.stringify(configs)}: ${ticks} ticks`);
        }
      }
    }
  });

  it("let a member with a higher term rejoin with any combination of the two options (H05, H06)", () => {
    for (const one of flags()) {
      for (const two of flags()) {
        const cluster = new FakeHostCluster(3, {
          configs: { 1: one, 2: two, 3: two },
        });
        cluster.elect(1);
        cluster.node(1).propose([bytes("a")]);
        cluster.settle();
        const time = new Timeline(cluster);
        cluster.drop = ({ from, to }) => from === 3 || to === 3;
        time.pass(60);
        cluster.drop = () => false;
        time.pass(120);
        const [leader] = leaders(cluster);
        assert(leader !== undefined, "there is no leader");
        for (const id of [1, 2, 3]) {
          assertEquals(cluster.node(id).leader, leader);
          assertEquals(
            cluster.node(id).commitIndex,
            cluster.node(leader).lastIndex,
          );
        }
      }
    }
  });

  it("let the followers elect a new leader after the old one has stepped down (H05)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    time.pass(5);
    cluster.drop = ({ from, to }) => from === 1 || to === 1;
    // Member 3 is frozen for six ticks, so it notices later than member 2 that
    // the leader is silent.
    time.pass(6, [1, 2]);
    const next = () => leaders(cluster).some((id) => id !== 1);
    assert(time.until(next, 60) <= 40, "the election took too long");
  });

  it("replace a leader that reaches only one member of a connected majority (H10)", () => {
    const cluster = new FakeHostCluster(5);
    cluster.elect(1);
    const time = new Timeline(cluster);
    time.pass(5);
    // Member 1 reaches only member 3. Members 3, 4 and 5 reach each other.
    // Member 2 is isolated.
    cluster.drop = onlyLinks([1, 3], [3, 4], [4, 5], [3, 5]);
    const served = () =>
      [3, 4, 5].some((id) => {
        const { role, committedInTerm } = cluster.node(id);
        return role === "leader" && committedInTerm;
      });
    time.until(served, 80);
    const [leader] = leaders(cluster);
    const { term } = cluster.node(leader ?? 3);
    time.pass(300);
    assertEquals(leaders(cluster), [leader]);
    assertEquals(cluster.node(leader ?? 3).term, term);
  });

  it("let a candidate with entries of a newer term replace an old leader without check-quorum (H06)", () => {
    const cluster = new FakeHostCluster(5, {
      configs: { 1: { checkQuorum: false, preVote: false } },
    });
    cluster.elect(1);
    const time = new Timeline(cluster);
    const leads = (id: MemberId) =>
      cluster.node(id).role === "leader" && cluster.node(id).committedInTerm;
    cluster.drop = onlyLinks([1, 2], [3, 4], [3, 5], [4, 5]);
    time.until(() => [3, 4, 5].some(leads), 80);
    cluster.drop = onlyLinks([1, 2]);
    time.pass(40);
    // Member 1 does not hear of the later term, so it still leads member 2.
    assertEquals(leaders(cluster), [1]);
    cluster.drop = onlyLinks([1, 2], [2, 3], [3, 4]);
    time.until(() => leads(3), 120);
  });

  it("keep the leader if members are connected in a chain (H10)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    time.pass(5);
    cluster.drop = onlyLinks([1, 2], [2, 3]);
    time.pass(300);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(2).term, 1);
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    assertEquals(cluster.node(1).commitIndex, 2);
  });

  it("replace a leader that can only send or only receive messages (H10)", () => {
    for (const isDeaf of [true, false]) {
      const cluster = new FakeHostCluster(3);
      cluster.elect(1);
      const time = new Timeline(cluster);
      time.pass(5);
      cluster.drop = ({ from, to }) => isDeaf ? to === 1 : from === 1;
      const replaced = () =>
        leaders(cluster).some((id) =>
          id !== 1 && cluster.node(id).committedInTerm
        );
      time.until(replaced, 80);
      time.pass(100);
      assertEquals(leaders(cluster).filter((id) => id !== 1).length, 1);
    }
  });

  it("count the vote of a promoted learner that is unaware of its promotion (H11)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const change = (type: "addLearner" | "addVoter") => {
      cluster.node(1).proposeConfChange({
        transition: "auto",
        steps: [{ type, id: 3 }],
      });
      cluster.settle();
    };
    change("addLearner");
    // The other members commit the promotion while member 3 is isolated.
    cluster.drop = ({ from, to }) => from === 3 || to === 3;
    change("addVoter");
    new Timeline(cluster).pass(1);
    assertEquals(cluster.node(2).conf.voters, [1, 2, 3]);
    assertEquals(cluster.node(3).conf.learners, [3]);
    cluster.drop = ({ from, to }) => from === 1 || to === 1;
    new Timeline(cluster).until(
      () => cluster.node(2).role === "leader",
      60,
    );
    new Timeline(cluster).pass(2);
    assertEquals(cluster.node(3).conf.voters, [1, 2, 3]);
  });

  it("let a restarted leader campaign while the other members still follow it (H07)", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    const time = new Timeline(cluster);
    time.pass(3);
    // Members 2 and 3 do not notice the restart and still follow member 1.
    cluster.member(1).restart();
    cluster.node(1).campaign();
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).term, 2);
  });

  it("do not narrow the range of the random election timeouts (H16, H109)", () => {
    const cluster = new FakeHostCluster(3);
    const node = cluster.node(2);
    const drawn = new Set<number>();
    for (let round = 0; round < 300; round++) {
      let ticks = 0;
      for (; node.role === "follower"; ticks++) node.tick();
      drawn.add(ticks);
      node.step({
        type: "heartbeat",
        from: 1,
        to: 2,
        term: 1,
        commitIndex: 0,
        round: 0,
        sentAt: 0,
      });
    }
    assertEquals(
      [...drawn].sort((a, b) => a - b),
      [10, 11, 12, 13, 14, 15, 16, 17, 18, 19],
    );
  });
});
