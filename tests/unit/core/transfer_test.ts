import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  bytes,
  commands,
  FakeHostCluster,
  type Member,
} from "../../support/core/cluster.ts";
import { leaders, Timeline } from "./timeline.ts";

/** Creates a group led by member 1, which has committed a command. */
function led(size = 3): [FakeHostCluster, Timeline] {
  const cluster = new FakeHostCluster(size);
  cluster.elect(1);
  cluster.node(1).propose([bytes("a")]);
  cluster.settle();
  return [cluster, new Timeline(cluster)];
}

/**
 * Starts a transfer to a member that has not yet applied a committed change.
 */
function transferToSlowMember(): readonly [FakeHostCluster, Member] {
  const [cluster] = led();
  const target = cluster.member(3);
  target.slowMachine = true;
  cluster.node(1).proposeConfChange({
    transition: "simple",
    steps: [{ type: "addLearner", id: 4, address: "d:4" }],
  });
  cluster.settle();
  cluster.node(1).transferLeadership(3);
  cluster.settle();
  return [cluster, target];
}

describe("leadership transfer (§3.10)", () => {
  it("waits until the target has all entries, and loses no write (H112)", () => {
    const [cluster, time] = led();
    cluster.drop = (m) => m.type === "appendEntries" && m.to === 3;
    cluster.node(1).propose([bytes("b")]);
    cluster.settle();
    assertEquals(cluster.node(1).transferLeadership(3), "pending");
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).propose([bytes("c")]), {
      type: "dropped",
      reason: "transferring",
    });
    assertEquals(
      cluster.node(1).proposeConfChange({
        transition: "auto",
        steps: [{ type: "addLearner", id: 4 }],
      }),
      { type: "dropped", reason: "transferring" },
    );
    cluster.drop = () => false;
    time.pass(2);
    assertEquals(leaders(cluster), [3]);
    assertEquals(commands(cluster.member(3).applied), ["a", "b"]);
  });

  it("waits until the target has restored its state machine from a snapshot", () => {
    const cluster = new FakeHostCluster(3);
    cluster.elect(1);
    cluster.drop = ({ to, type }) => to === 3 && type === "appendEntries";
    cluster.node(1).propose([bytes("a")]);
    cluster.settle();
    const { conf, term } = cluster.node(1);
    const snapshot = { index: 2, term, conf };
    const head = { from: 1, to: 3, term };
    cluster.node(3).step({ ...head, type: "installSnapshot", snapshot });
    cluster.settle();
    cluster.tick(1, 1);
    cluster.settle();
    cluster.node(3).step({ ...head, type: "timeoutNow" });
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    cluster.node(3).applied(2);
    cluster.settle();
    assertEquals(leaders(cluster), [3]);
  });

  it("waits until the target knows that it is a voter", () => {
    const [cluster, time] = led();
    const change = (type: "addLearner" | "addVoter") => {
      const steps = [{ type, id: 3 }];
      cluster.node(1).proposeConfChange({ transition: "simple", steps });
      cluster.settle();
    };
    change("addLearner");
    // Member 3 has the entry that promotes it, but does not know that the entry
    // is committed.
    cluster.drop = (m) =>
      m.type === "appendEntries" && m.to === 3 && m.entries.length === 0;
    change("addVoter");
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    cluster.drop = () => false;
    time.pass(2);
    assertEquals(leaders(cluster), [3]);
  });

  it("is refused, with no side effects, if the target is ineligible (H12)", () => {
    const [cluster] = led();
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 3 }],
    });
    cluster.settle();
    for (const target of [1, 3, 9]) {
      assertEquals(cluster.node(1).transferLeadership(target), "refused");
      assertEquals(cluster.node(1).status().transferTarget, null);
    }
    assertEquals(cluster.node(1).propose([bytes("b")]).type, "appended");
    // A member without a leader cannot forward the request.
    const fresh = new FakeHostCluster(3);
    assertEquals(fresh.node(1).transferLeadership(2), "refused");
    fresh.node(1).campaign();
    assertEquals(fresh.node(1).transferLeadership(2), "refused");
  });

  it("can be requested on a follower, which forwards the request (H115)", () => {
    const [cluster] = led();
    assertEquals(cluster.node(2).transferLeadership(3), "pending");
    cluster.settle();
    assertEquals(leaders(cluster), [3]);
  });

  it("is refused if a follower requests it for a silent target (H113)", () => {
    const [cluster, time] = led();
    cluster.drop = (m) => m.from === 3;
    time.pass(10);
    cluster.node(2).transferLeadership(3);
    cluster.settle();
    assertEquals(cluster.node(1).propose([bytes("b")]).type, "appended");
    // The next leader has never heard from the silent member.
    cluster.node(1).transferLeadership(2);
    cluster.settle();
    time.pass(10);
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    assertEquals(cluster.node(2).propose([bytes("c")]).type, "appended");
    // The request of the target itself shows that the target is alive.
    cluster.drop = () => false;
    cluster.node(3).transferLeadership(3);
    time.pass(2);
    assertEquals(leaders(cluster), [3]);
  });

  it("is refused if a follower requests it for a target that does not respond at its new address (H113)", () => {
    const [cluster, time] = led();
    const move = (address: string) =>
      cluster.node(1).proposeConfChange({
        transition: "simple",
        steps: [{ type: "update", id: 3, address }],
      });
    move("right:1");
    cluster.settle();
    move("wrong:1");
    // Member 3 stores the change before the leader applies it.
    let hasStored = false;
    cluster.drop = (m) => {
      if (m.from !== 3) return m.from === 2 && !hasStored;
      if (hasStored) return true;
      hasStored = m.type === "appendEntriesResponse";
      return false;
    };
    cluster.settle();
    time.pass(10);
    cluster.node(2).transferLeadership(3);
    cluster.settle();
    assertEquals(cluster.node(1).propose([bytes("b")]).type, "appended");
  });

  it("can be requested on a follower before the target has responded to a new leader", () => {
    const cluster = new FakeHostCluster(3);
    const time = new Timeline(cluster);
    cluster.drop = (m) => m.from === 3;
    cluster.elect(1);
    cluster.node(2).transferLeadership(3);
    cluster.settle();
    cluster.drop = () => false;
    time.pass(2);
    assertEquals(leaders(cluster), [3]);
  });

  it("goes to the target that was requested last", () => {
    const [cluster] = led();
    cluster.drop = (m) => m.type === "timeoutNow" && m.to === 3;
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    cluster.node(1).transferLeadership(2);
    cluster.settle();
    assertEquals(leaders(cluster), [2]);
  });

  it("is not stopped by heartbeats of the old leader (H114)", () => {
    const [cluster, time] = led();
    cluster.node(1).transferLeadership(3);
    cluster.process(1);
    cluster.deliver((m) => m.type === "timeoutNow");
    assertEquals(cluster.node(3).role, "candidate");
    assertEquals(cluster.node(3).term, 2);
    // The old leader continues to send heartbeats until it learns of the new
    // term.
    const votes = cluster.network.splice(0);
    time.pass(2, [1]);
    cluster.network.push(...votes);
    cluster.settle();
    assertEquals(leaders(cluster), [3]);
  });

  it("ends after an election timeout, and can be requested again (H113)", () => {
    const [cluster, time] = led();
    time.pass(5);
    cluster.drop = (m) => m.type === "timeoutNow";
    cluster.node(1).transferLeadership(3);
    time.pass(9);
    assertEquals(cluster.node(1).status().transferTarget, 3);
    time.pass(1);
    assertEquals(cluster.node(1).status().transferTarget, null);
    assertEquals(cluster.node(1).propose([bytes("b")]).type, "appended");
    cluster.drop = () => false;
    cluster.settle();
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    assertEquals(leaders(cluster), [3]);
  });

  it("ignores a timeoutNow of an earlier term (H115)", () => {
    const [cluster] = led();
    cluster.node(1).transferLeadership(3);
    cluster.settle();
    cluster.node(3).transferLeadership(1);
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    const { term } = cluster.node(1);
    for (const from of [1, 3]) {
      for (let old = 1; old < term; old++) {
        cluster.node(2).step({ type: "timeoutNow", from, to: 2, term: old });
      }
    }
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(2).term, term);
  });

  it("does not stop reads, and no read is stale (H99)", () => {
    const [cluster] = led();
    cluster.drop = (m) => m.type === "timeoutNow";
    cluster.node(1).transferLeadership(3);
    cluster.node(1).readIndex(1);
    cluster.settle();
    assertEquals(cluster.member(1).readStates, [{ context: 1, index: 2 }]);
    // The target already leads, but the old leader does not know this.
    cluster.drop = (m) => m.to === 1;
    cluster.node(3).step({ type: "timeoutNow", from: 1, to: 3, term: 1 });
    cluster.settle();
    cluster.node(3).propose([bytes("b")]);
    cluster.settle();
    assertEquals(leaders(cluster), [1, 3]);
    cluster.node(1).readIndex(2);
    cluster.settle();
    cluster.drop = () => false;
    cluster.settle();
    assertEquals(cluster.member(1).readStates.length, 1);
  });

  it("waits until the target has applied a committed membership change (H77)", () => {
    const [cluster, target] = transferToSlowMember();
    assertEquals(leaders(cluster), [1]);
    target.applyAll();
    cluster.settle();
    assertEquals(leaders(cluster), [3]);
  });

  it("succeeds if the leader applies the removal of a third member meanwhile", () => {
    const [cluster, time] = led();
    const leader = cluster.member(1);
    leader.slowMachine = true;
    time.pass(2);
    cluster.node(1).proposeConfChange({
      transition: "simple",
      steps: [{ type: "remove", id: 3 }],
    });
    cluster.settle();
    cluster.node(1).transferLeadership(2);
    // The leader has sent `timeoutNow`, so the target's log must stay up to date.
    cluster.process(1);
    leader.applyAll();
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [1, 2]);
    assertEquals(leaders(cluster), [2]);
  });

  it("succeeds under load if the leader has removed itself (H78)", () => {
    const [cluster, time] = led();
    const leader = cluster.member(1);
    leader.slowMachine = true;
    time.pass(2);
    cluster.node(1).proposeConfChange({
      transition: "simple",
      steps: [{ type: "remove", id: 1 }],
    });
    cluster.process(1);
    const removal = cluster.node(1).lastIndex;
    cluster.node(1).propose([bytes("b")]);
    cluster.process(1);
    cluster.deliver();
    // The leader applies its own removal before it receives acknowledgements of
    // the command. The acknowledgement of member 2 arrives first.
    const acknowledge = (from: number, index: number) =>
      cluster.deliver((message) =>
        message.type === "appendEntriesResponse" && message.from === from &&
        message.index === index
      );
    acknowledge(2, removal);
    acknowledge(3, removal);
    leader.applyAll();
    cluster.process(1);
    acknowledge(2, removal + 1);
    acknowledge(3, removal + 1);
    // Member 3 receives the leader's entries before the vote request.
    cluster.deliver(({ to }) => to === 3);
    cluster.settle();
    assertEquals(cluster.node(2).role, "leader");
  });

  it("fails if the target takes too long to apply a membership change (H113)", () => {
    const [cluster, target] = transferToSlowMember();
    for (let tick = 0; tick < 10; tick++) {
      for (const id of [1, 2, 3]) cluster.tick(id, 1);
      cluster.settle();
    }
    target.applyAll();
    cluster.settle();
    assertEquals(leaders(cluster), [1]);
  });

  it("completes without waiting for an election timeout", () => {
    const [cluster] = led(5);
    // No member ticks, so messages alone complete the transfer.
    for (const target of [2, 3, 4, 5, 1]) {
      const [leader] = leaders(cluster);
      cluster.node(leader ?? 1).transferLeadership(target);
      cluster.settle();
      assertEquals(leaders(cluster), [target]);
    }
  });
});
