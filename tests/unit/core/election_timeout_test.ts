import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { FakeHostCluster } from "../../support/core/cluster.ts";

const config = { electionTicks: 6, preVote: false, checkQuorum: false };

/** Ticks a member without contact to others until it campaigns. */
function ticksUntilCampaign(cluster: FakeHostCluster, id: number): number {
  const node = cluster.node(id);
  const { term } = node;
  let ticks = 0;
  for (; node.term === term && ticks < 100; ticks++) node.tick();
  return ticks;
}

describe("election timeouts (§3.4, H16)", () => {
  it("of a candidate take every value from electionTicks to 2 * electionTicks - 1", () => {
    const cluster = new FakeHostCluster(3, { config });
    const timeouts = new Set<number>();
    for (let i = 0; i < 100; i++) timeouts.add(ticksUntilCampaign(cluster, 1));
    assertEquals(timeouts, new Set([6, 7, 8, 9, 10, 11]));
  });

  it("of a follower take every such value under successive leaders", () => {
    const cluster = new FakeHostCluster(3, { config });
    const timeouts = new Set<number>();
    for (let i = 0; i < 100; i++) {
      cluster.elect(1 + i % 2);
      assertEquals(cluster.node(3).role, "follower");
      timeouts.add(cluster.node(3).electionTimer.timeout);
    }
    assertEquals(timeouts, new Set([6, 7, 8, 9, 10, 11]));
  });

  it("of two candidates are rarely equal", () => {
    const cluster = new FakeHostCluster(3, { config });
    let ties = 0;
    for (let i = 0; i < 120; i++) {
      if (ticksUntilCampaign(cluster, 1) === ticksUntilCampaign(cluster, 2)) {
        ties++;
      }
    }
    assert(ties < 40, `${ties} ties, where chance gives 20`);
  });
});
