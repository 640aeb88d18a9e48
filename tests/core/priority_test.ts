import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { bytes, Cluster, type ClusterOptions } from "./cluster.ts";
import { leaders, Timeline } from "./timeline.ts";
import { PROFILE } from "../../src/core/profile.ts";

/**
 * Creates a group led by member 1, although other members may have a higher
 * priority.
 */
function led(size: number, options: ClusterOptions): [Cluster, Timeline] {
  const cluster = new Cluster(size, options);
  cluster.elect(1);
  return [cluster, new Timeline(cluster)];
}

const PREFERS_3: ClusterOptions = { configs: { 3: { priority: 1 } } };

describe("a preferred leader", () => {
  it("takes over after priorityTicks, and then stays leader", () => {
    const [cluster, time] = led(3, PREFERS_3);
    const waited = time.until(() => leaders(cluster)[0] === 3, 60);
    assert(waited >= 40 && waited <= 42, `it took over after ${waited} ticks`);
    assertEquals(cluster.node(3).term, 2);
    time.pass(200);
    assertEquals(leaders(cluster), [3]);
    assertEquals(cluster.node(1).term, 2);
  });

  it("is the member with the highest priority, and with the lowest id among members of equal priority", () => {
    const [cluster, time] = led(5, {
      configs: {
        2: { priority: 1 },
        3: { priority: 7 },
        4: { priority: 7 },
        5: { priority: 6 },
      },
    });
    time.pass(60);
    assertEquals(leaders(cluster), [3]);
    time.pass(200);
    assertEquals(leaders(cluster), [3]);
  });

  it("does not take over unless its priority is higher than the leader's", () => {
    const [cluster, time] = led(3, {
      configs: { 1: { priority: 2 }, 2: { priority: 2 }, 3: { priority: 1 } },
    });
    time.pass(200);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).term, 1);
    // Member 2 has the highest priority, but lacks an entry. Member 3 must not
    // take over instead.
    const [other, timeOfOther] = led(3, {
      configs: { 1: { priority: 2 }, 2: { priority: 3 }, 3: { priority: 1 } },
    });
    other.drop = (m) => m.type === "appendEntries" && m.to === 2;
    other.node(1).propose([bytes("a")]);
    timeOfOther.pass(200);
    assertEquals(leaders(other), [1]);
    assertEquals(other.node(1).term, 1);
  });

  it("takes over under constant writes, and no write is lost", () => {
    const [cluster, time] = led(3, PREFERS_3);
    let taken = 0;
    for (let i = 0; i < 60; i++) {
      const leader = leaders(cluster)[0] ?? 1;
      // The proposals are still in flight at the next tick.
      const outcome = cluster.node(leader).propose([bytes(`${i}`)]);
      if (outcome.type === "appended") taken++;
      time.now += 50;
      for (const id of [1, 2, 3]) cluster.node(id).tick(time.now);
      for (let hop = 0; hop < 3; hop++) {
        for (const id of [1, 2, 3]) cluster.process(id);
        cluster.deliver();
      }
    }
    cluster.settle();
    assertEquals(leaders(cluster), [3]);
    for (const id of [1, 2, 3]) {
      const applied = cluster.member(id).applied;
      assertEquals(applied.filter((e) => e.type === "command").length, taken);
    }
  });

  it("takes over only after it has received the whole log", () => {
    const [cluster, time] = led(3, PREFERS_3);
    cluster.drop = (m) => m.type === "appendEntries" && m.to === 3;
    cluster.node(1).propose([bytes("a")]);
    time.pass(100);
    assertEquals(leaders(cluster), [1]);
    assertEquals(cluster.node(1).status().transferTarget, null);
    cluster.drop = () => false;
    const waited = time.until(() => leaders(cluster)[0] === 3, 60);
    assert(waited >= 40, `it took over after ${waited} ticks`);
  });

  it("takes over only after it has responded for priorityTicks without a break", () => {
    for (const adaptiveFlow of [true, false]) {
      const [cluster, time] = led(3, {
        ...PREFERS_3,
        config: { [PROFILE]: { adaptiveFlow } },
      });
      time.pass(15);
      cluster.drop = (m) => m.from === 3;
      time.pass(20);
      cluster.drop = () => false;
      const waited = time.until(() => leaders(cluster)[0] === 3, 60);
      assert(waited >= 39, `it took over after ${waited} ticks`);
    }
  });

  it("gets transfer requests at growing intervals while the transfers fail (H113, H120)", () => {
    const [cluster, time] = led(3, {
      ...PREFERS_3,
      config: { priorityTicks: 10 },
    });
    const asked: number[] = [];
    let tick = 0;
    cluster.drop = (m) => {
      if (m.type === "timeoutNow") asked.push(tick);
      return m.type === "timeoutNow";
    };
    for (tick = 1; tick <= 2_400; tick++) time.pass(1);
    assertEquals(leaders(cluster), [1]);
    const waits = asked.slice(1).map((at, i) => at - (asked[i] ?? 0));
    // The leader waits 20 ticks, then 40, 80 and so on, up to 640. Each number
    // also includes the nine ticks until the failed transfer ends.
    assertEquals(waits.slice(0, 7), [29, 49, 89, 169, 329, 649, 649]);
  });

  it("gets transfer requests at growing intervals while it loses the elections, until it has led for 64 times priorityTicks (H120)", () => {
    const [cluster, time] = led(5, {
      configs: { 5: { priority: 1 } },
      config: { priorityTicks: 10 },
    });
    const waitForTransfer = () =>
      time.until(() => cluster.node(1).role !== "leader", 100);
    // Member 5 reaches only the leader, so it does not get enough votes.
    cluster.drop = ({ from, to }) => [from, to].includes(5) && from + to !== 6;
    for (const wait of [11, 21, 41]) {
      assertEquals(waitForTransfer(), wait);
      assertEquals(leaders(cluster), []);
      cluster.elect(1);
    }
    cluster.drop = () => false;
    assertEquals(waitForTransfer(), 81);
    assertEquals(leaders(cluster), [5]);
    time.pass(640);
    cluster.node(5).transferLeadership(1);
    cluster.settle();
    assertEquals(waitForTransfer(), 11);
  });

  it("takes over at growing intervals if its disk hangs whenever it leads (H20, H120)", () => {
    const [cluster, time] = led(3, PREFERS_3);
    const preferred = cluster.member(3);
    const waits: number[] = [];
    for (let i = 0; i < 4; i++) {
      waits.push(time.until(() => preferred.node.role === "leader", 400));
      time.pass(60);
      preferred.slowDisk = true;
      preferred.node.propose([bytes("a")]);
      time.until(() => leaders(cluster)[0] === 1, 60);
      preferred.slowDisk = false;
      cluster.flush(3);
      cluster.settle();
    }
    assertEquals(waits, [41, 81, 161, 321]);
  });

  it("takes over soon after the removal of a member whose transfers failed (H120)", () => {
    const [cluster, time] = led(3, {
      configs: { 2: { priority: 1 }, 3: { priority: 2 } },
      config: { priorityTicks: 10 },
    });
    cluster.drop = (m) => m.type === "timeoutNow" && m.to === 3;
    time.pass(200);
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "remove", id: 3 }],
    });
    const waited = time.until(() => leaders(cluster)[0] === 2, 100);
    assert(waited <= 20, `it took over after ${waited} ticks`);
  });

  it("takes over even if a learner has a higher priority (H12)", () => {
    const [cluster, time] = led(3, {
      configs: { 2: { priority: 1 }, 3: { priority: 2 } },
    });
    cluster.node(1).proposeConfChange({
      transition: "auto",
      steps: [{ type: "addLearner", id: 3 }],
    });
    time.pass(60);
    assertEquals(leaders(cluster), [2]);
  });
});
