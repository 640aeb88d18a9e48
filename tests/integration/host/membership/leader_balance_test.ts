import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { LeaderBalance } from "../../../../src/host/membership/leader_balance.ts";
import type { PeerState } from "../../../../src/contracts/transport.ts";
import { FOUND, LOST } from "../../../support/host/fake_network.ts";
import { Journal } from "../../../support/host/machines.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import {
  INITIAL_MEMBERS,
  microtasks,
  type TestGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

/** Tells all other hosts that the connection to `address` has changed. */
function report(world: World, address: string, state: PeerState): void {
  for (const other of INITIAL_MEMBERS) {
    if (other.address === address) continue;
    world.network.peerState(other.address, address, state);
  }
}

interface Options {
  /** Number of groups. */
  readonly count: number;
  readonly quiesceTicks: number;
}

/** Starts the members of all groups on one host. */
async function startAll(
  world: World,
  id: number,
  { count, quiesceTicks }: Options,
): Promise<TestGroup[]> {
  const members: TestGroup[] = [];
  for (let group = 1; group <= count; group++) {
    const options = {
      group,
      members: INITIAL_MEMBERS,
      tuning: { quiesceTicks },
    };
    members.push(await world.member(id, new Journal(), options));
  }
  return members;
}

/**
 * Restarts the hosts one after another. Returns how many groups each host
 * leads.
 */
async function countsAfterRollingRestart(
  world: World,
  options: Options,
): Promise<number[]> {
  let groups: TestGroup[] = [];
  for (const { id } of INITIAL_MEMBERS) {
    groups = await startAll(world, id, options);
  }
  for (const { address, id } of INITIAL_MEMBERS) {
    await world.advance(5_000);
    const place = world.place(id);
    await world.value(place.host.stop());
    report(world, address, LOST);
    await world.advance(5_000);
    place.host = await world.startHost(address, place.disk, place.events);
    groups = await startAll(world, id, options);
    report(world, address, FOUND);
    for (let second = 0; second < 60; second++) await world.advance(1_000);
  }
  const leaders = groups.map((group) => group.status().leader);
  return INITIAL_MEMBERS.map(({ id }) =>
    leaders.filter((it) => it === id).length
  );
}

describe("a rolling restart", () => {
  for (const quiesceTicks of [0, 100]) {
    const which = quiesceTicks === 0 ? "many groups" : "many quiesced groups";
    it(`leaves the leaders of ${which} spread over the hosts`, () =>
      withWorld(3, async (world) => {
        const options = { count: 6, quiesceTicks };
        const counts = await countsAfterRollingRestart(world, options);
        assertEquals(counts, [2, 2, 2]);
      }));
  }
});

describe("a stopping host", () => {
  it("hands over its idle groups to different hosts", () =>
    withWorld(3, async (world) => {
      const options = { count: 4, quiesceTicks: 0 };
      const [first = [], second = []] = [
        await startAll(world, 1, options),
        await startAll(world, 2, options),
        await startAll(world, 3, options),
      ];
      for (const group of first) await world.value(group.transferLeadership(1));
      await world.advance(1_000);
      await world.value(world.place(1).host.stop());
      await world.advance(100);
      const leaders = second.map((group) => group.status().leader);
      assertEquals(leaders.sort(), [2, 2, 3, 3]);
    }));
});

describe("LeaderBalance", () => {
  /**
   * Makes host `a:1` the leader of all groups, and makes host `b:1` reachable
   * again. `request` gets the number of the group whose leadership is
   * transferred.
   */
  class Rig {
    /** Whether host `b:1` cannot hear the leader of the first group. */
    isCampaigning = false;
    readonly #clock = new ManualClock();
    readonly #balance: LeaderBalance;
    readonly #groups: { leaderAddress: string }[];

    constructor(count: number, request: (group: number) => Promise<void>) {
      const address = "a:1";
      const groups = Array.from({ length: count }, (_, group) => ({
        eligible: [address, "b:1"],
        leaderAddress: address,
        missesLeader: () => group === 0 && this.isCampaigning,
        async request() {
          await request(group);
          this.leaderAddress = "b:1";
        },
        successors() {
          const isReady = true;
          return this.leaderAddress === address
            ? [{ id: 2, address: "b:1", isReady }]
            : [];
        },
      }));
      this.#groups = groups;
      const clock = this.#clock;
      this.#balance = new LeaderBalance({ clock, groups: () => groups });
      this.reconnect();
    }

    reconnect(): void {
      this.#balance.peerReturned("b:1");
    }

    /** Transfers all leaderships of host `b:1` to another host. */
    evacuate(to: string): void {
      for (const group of this.#groups) {
        if (group.leaderAddress === "b:1") group.leaderAddress = to;
      }
    }

    /** Deletes groups that host `b:1` leads. */
    remove(count: number): void {
      for (; count > 0; count--) {
        const at = this.#groups.findIndex((group) =>
          group.leaderAddress === "b:1"
        );
        this.#groups.splice(at, 1);
      }
    }

    async advance(ms: number): Promise<void> {
      const end = this.#clock.now() + ms;
      while (this.#clock.fireNext(end)) await microtasks();
    }
  }

  it("rebalances again after a restarted host's groups are deleted", async () => {
    let requests = 0;
    const rig = new Rig(32, () => {
      requests++;
      return Promise.resolve();
    });
    await rig.advance(60_000);
    assertEquals(requests, 16);
    rig.remove(12);
    await rig.advance(60_000);
    // Each host leads 10 of the other 20 groups.
    assertEquals(requests, 22);
  });

  it("waits while the host cannot hear the leader of any one group", async () => {
    let requests = 0;
    const rig = new Rig(32, () => {
      requests++;
      return Promise.resolve();
    });
    rig.isCampaigning = true;
    await rig.advance(120_000);
    assertEquals(requests, 0);
    rig.isCampaigning = false;
    await rig.advance(60_000);
    assertEquals(requests, 16);
  });

  it("waits longer for each flap of a link, but at most five minutes", async () => {
    for (const flaps of [1, 2, 3, 20]) {
      let requests = 0;
      const rig = new Rig(32, () => {
        requests++;
        return Promise.resolve();
      });
      for (let i = 0; i < flaps; i++) rig.reconnect();
      await rig.advance(Math.min(flaps, 5) * 60_000 - 5_000);
      assertEquals(requests, 0);
      await rig.advance(60_000);
      assertEquals(requests, 16);
    }
  });

  it("hands over at most an eighth of its groups in one step", async () => {
    const groups: number[] = [];
    const rig = new Rig(32, (group) => {
      groups.push(group);
      return new Promise(() => {});
    });
    await rig.advance(5_000);
    assertEquals(groups, [0, 1, 2, 3]);
  });

  it("pauses after a failed transfer, then tries one group at a time", async () => {
    const groups: number[] = [];
    const rig = new Rig(32, (group) => {
      groups.push(group);
      return Promise.reject(new Error("No answer"));
    });
    const counts: number[] = [];
    for (let step = 0; step < 8; step++) {
      await rig.advance(5_000);
      counts.push(groups.length);
    }
    assertEquals(counts, [4, 4, 5, 5, 5, 5, 6, 6]);
    assertEquals(groups, [0, 1, 2, 3, 4, 5]);
  });

  it("hands over half of its groups, even if the other host can lead only after some minutes", async () => {
    let isReady = false;
    const groups: number[] = [];
    const rig = new Rig(16, (group) => {
      if (!isReady) return Promise.reject(new Error("No answer"));
      groups.push(group);
      return Promise.resolve();
    });
    await rig.advance(120_000);
    isReady = true;
    await rig.advance(480_000);
    assertEquals(new Set(groups).size, 8);
    assertEquals(groups.length, 8);
  });

  for (
    const [when, waitMs, count] of [
      ["while it still gets groups", 6_000, 2],
      ["after it has got its share", 60_000, 8],
    ] as const
  ) {
    for (const to of ["a:1", "c:1"]) {
      it(`hands over nothing more if an operator transfers the leaderships of the host to ${to} ${when}`, async () => {
        let requests = 0;
        const rig = new Rig(16, () => {
          requests++;
          return Promise.resolve();
        });
        await rig.advance(waitMs);
        assertEquals(requests, count);
        rig.evacuate(to);
        await rig.advance(600_000);
        assertEquals(requests, count);
      });
    }
  }
});
