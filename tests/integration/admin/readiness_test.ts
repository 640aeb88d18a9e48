/**
 * Tests that a member is ready exactly if it serves calls, and that the restart plan
 * relies only on members that can form a quorum.
 */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { call, TOKEN } from "../../support/admin/cluster.ts";
import { behind } from "../../support/host/behind.ts";
import { Journal } from "../../support/host/machines.ts";
import {
  addressOf,
  followerOf,
  watch,
  withWorld,
  write,
} from "../../support/host/world.ts";

/** Applies each command `delayMs` after the time that the command contains. */
class BusyJournal extends Journal {
  delayMs = 0;
  isBroken = false;

  constructor(readonly world) {
    super();
  }

  override async apply(entries) {
    const { clock } = this.world;
    const dueAt = Number(entries.at(-1).command) + this.delayMs;
    if (dueAt > clock.now()) {
      await new Promise((done) => clock.setTimer(done, dueAt - clock.now()));
    }
    if (this.isBroken) throw new Error("The machine is broken");
    return super.apply(entries);
  }
}

const appOf = (member) => adminApp(member, { token: TOKEN });

function withCluster(test) {
  return withWorld(3, async (world) => {
    const machines = world.places.map(() => new BusyJournal(world));
    const { follower, leader, members } = await world.ledGroup({ machines });
    const apps = new Map(members.map((member) => [member, appOf(member)]));
    const ask = (member, line) =>
      world.value(call(apps.getOrInsertComputed(member, appOf), line));
    await test({
      ...{ follower, leader, machines, members, world },
      probe: async (member) => (await ask(member, "GET /readyz")).status,
      /** Returns the members that may stop. */
      plan: async () =>
        (await ask(leader, "GET /restart-plan")).json.members
          .filter(({ reason }) => reason === null).map(({ id }) => id).sort(),
    });
    await world.advance(3_000);
  });
}

/** Proposes a command every 100 ms. Returns a function that ends the load. */
function startLoad(world, leader) {
  let timer;
  const propose = () => {
    leader.propose(`${world.clock.now()}`).catch(() => {});
    timer = world.clock.setTimer(propose, 100);
  };
  propose();
  return () => world.clock.clearTimer(timer);
}

function dropEntries(world, { id }) {
  world.network.drop = ({ envelopes, to }) =>
    to === addressOf(id) &&
    envelopes.some(({ message }) => message.type === "appendEntries");
}

describe("a member that serves its calls", () => {
  it("is ready and counts for the restart plan, although it never catches up", () =>
    withCluster(async ({ leader, machines, members, plan, probe, world }) => {
      for (const machine of machines) machine.delayMs = 1_500;
      const endLoad = startLoad(world, leader);
      await world.advance(5_000);
      for (let round = 0; round < 2; round++) {
        for (const member of members) {
          assertEquals(await probe(member), 200);
          assert(member.status().behind && member.explain().serving);
          await world.value(member.read(null));
        }
        assertEquals(await plan(), [1, 2, 3]);
      }
      endLoad();
    }));

  it("is ready again after an election under load", () =>
    withCluster(async (cluster) => {
      const { follower, leader, machines, members, probe, world } = cluster;
      for (const machine of machines) machine.delayMs = 1_500;
      const endLoad = startLoad(world, follower);
      await world.advance(5_000);
      await world.crash(leader.id);
      await world.advance(15_000);
      for (const member of members.filter((one) => one !== leader)) {
        assert(member.status().behind);
        assertEquals(await probe(member), 200);
      }
      endLoad();
    }));
});

describe("a member that cannot serve its calls", () => {
  it("is not ready while it gets heartbeats but no entries", () =>
    withCluster(async ({ follower, leader, plan, probe, world }) => {
      dropEntries(world, follower);
      await write(world, leader, ["a"]);
      await world.advance(2_000);
      assertEquals(await probe(follower), 503);
      assertEquals(await plan(), [follower.id]);
      world.network.heal();
      await world.advance(2_000);
      assertEquals(await plan(), [1, 2, 3]);
    }));

  for (const absence of ["restart", "partition"]) {
    it(`is not ready after a ${absence} until it has applied what it missed`, () =>
      withCluster(
        async ({ follower, leader, machines, plan, probe, world }) => {
          world.network.isolate(addressOf(follower.id));
          await write(world, leader, [`${world.clock.now()}`]);
          const machine = absence === "restart"
            ? new BusyJournal(world)
            : machines[follower.id - 1];
          machine.delayMs = 9_000;
          await world.advance(3_000);
          assertEquals(await probe(follower), 503);
          if (absence === "restart") {
            follower = await world.restart(follower.id, machine);
          }
          world.network.heal();
          await world.advance(2_000);
          assertEquals(
            follower.status().commitIndex,
            leader.status().commitIndex,
          );
          assertEquals(await probe(follower), 503);
          assertEquals(await plan(), [follower.id]);
          await world.advance(5_000);
          assertEquals(await probe(follower), 200);
          assertEquals(await plan(), [1, 2, 3]);
        },
      ));
  }

  const faults = {
    "its disk hangs": (_machine, disk) => disk.hold = true,
    "its machine hangs": (machine) => machine.delayMs = 19_000,
    "its machine has failed": (machine) => machine.isBroken = true,
  };
  for (const [fault, cause] of Object.entries(faults)) {
    it(`is not ready if ${fault}`, () =>
      withCluster(async (cluster) => {
        const { leader, machines, members, plan, probe, world } = cluster;
        const follower = followerOf(members, leader);
        cause(machines[follower.id - 1], world.disk(follower.id));
        const endLoad = startLoad(world, leader);
        await world.advance(2_000);
        assertEquals(await plan(), [follower.id]);
        await world.advance(12_000);
        assertEquals([await probe(follower), await probe(leader)], [503, 200]);
        endLoad();
        world.disk(follower.id).release();
      }));
  }

  it("is not ready while it trails the others by more than a call waits", () =>
    withCluster(async ({ follower, leader, machines, probe, world }) => {
      const machine = machines[follower.id - 1];
      const apply = machine.apply.bind(machine);
      // It keeps applying, but at a fraction of the leader's rate.
      machine.apply = (entries) => {
        machine.delayMs += 80 * entries.length;
        return apply(entries);
      };
      const endLoad = startLoad(world, leader);
      await world.advance(5_000);
      assertEquals(await probe(follower), 200);
      await world.advance(45_000);
      const read = watch(follower.read(null));
      for (let second = 0; second < 11; second++) {
        assertEquals([await probe(follower), await probe(leader)], [503, 200]);
        await world.advance(1_000);
      }
      assertEquals((await world.error(read)).code, "timeout");
      endLoad();
      machine.apply = apply;
      machine.delayMs = 0;
      await world.until("it is ready", () => follower.status().ready);
    }));

  it("does not count for the restart plan if it rejoins while the plan waits", () =>
    withWorld(3, async (world) => {
      const groups = [];
      for (const group of [1, 2]) {
        const machines = world.places.map(() => new BusyJournal(world));
        const { leader } = await world.ledGroup({ group, machines });
        groups.push({ leader, machines });
      }
      const apps = world.places.map(({ host }) => appOf(host));
      const slow = [1, 2, 3]
        .find((id) => groups.every(({ leader }) => leader.id !== id));
      groups[0].machines[slow - 1].delayMs = 2_000;
      groups[1].machines[slow - 1].delayMs = 6_000;
      const loads = groups.map(({ leader }) => startLoad(world, leader));
      world.network.isolate(addressOf(slow));
      await world.advance(3_000);
      world.network.heal();
      for (const end = world.clock.now() + 10_000; world.clock.now() < end;) {
        const app = apps[groups[0].leader.id - 1];
        const { json } = await world.value(call(app, "GET /restart-plan"));
        const free = json.members.filter(({ reason }) => reason === null);
        assertEquals(free.map(({ id }) => id), [slow]);
        await world.advance(100);
      }
      for (const endLoad of loads) endLoad();
      await world.advance(7_000);
    }));

  it("is not ready while it receives a snapshot", () =>
    withWorld(3, async (world) => {
      const { follower } = await behind(world);
      const disk = world.disk(follower.id);
      disk.holdsChunks = true;
      world.network.heal();
      await world.advance(2_000);
      assert(follower.status().leader !== null && !follower.status().ready);
      disk.releaseChunks();
      await world.until("it is ready", () => follower.status().ready);
    }));
});
