/**
 * Tests initial members whose `members` option differs from the group's
 * configuration.
 */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  INITIAL_MEMBERS,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

const at = (id: number, address = addressOf(id)) => ({ id, address });

/** Bootstraps a group of three members, of which `count` keep running. */
function start(world: World, count = 3): Promise<TestGroup[]> {
  return world.group({ members: INITIAL_MEMBERS, count, ...NOTHING_TRAILS });
}

describe("an initial member that starts late", () => {
  it("restarts at its new address even if its log is missing the address change", () =>
    withWorld(4, async (world) => {
      world.network.sendsStorageIds = true;
      const leader = await world.leader(await start(world, 2));
      for (let count = 0; count < 30; count++) {
        await write(world, leader, lines(`${count}`, 20, 20_000));
      }
      const update = [at(3, addressOf(4))];
      await world.value(leader.changeMembership({ update }, { force: true }));
      // Deliver only the first entries.
      world.network.dropEntries(addressOf(4), 10);
      const late = await world.member(4, new Journal(), {
        id: 3,
        members: [at(1), at(2), ...update],
      });
      await world.until(
        "the late member has entries",
        () => late.status().lastIndex > 0,
      );
      await world.advance(500);
      await world.crash(4);
      const { disk, events } = world.place(4);
      const host = await world.startHost(addressOf(4), disk, events);
      world.place(4).host = host;
      assertEquals(host.address, addressOf(4));
    }));
});

describe("an initial member with a wrong peer address", () => {
  it("takes the address from the leader", () =>
    withWorld(3, async (world) => {
      world.network.sendsStorageIds = true;
      const leader = await world.leader(await start(world, 2));
      await write(world, leader, ["a"]);
      const late = await world.replaceDisk(3, {
        members: [at(1), at(2, "wrong:2"), at(3)],
      });
      await world.until("the late member is ready", () => late.status().ready);
      assertEquals(
        late.status().conf.addresses,
        leader.status().conf.addresses,
      );
    }));
});

describe("a new member that was started with `members` instead of `join`", () => {
  it("catches up with a snapshot", () =>
    withWorld(4, async (world) => {
      const members = await start(world);
      const leader = await world.leader(members);
      await write(world, leader, lines("a", 20));
      for (const member of members) await world.value(member.snapshot());
      const all = [1, 2, 3, 4].map((id) => at(id));
      const comer = await world.member(4, new Journal(), { members: all });
      await world.value(leader.changeMembership({ add: [at(4)] }));
      await world.until("the new member is ready", () => comer.status().ready);
      assertEquals(comer.status().conf, leader.status().conf);
    }));
});

describe("a member that was added with the address of another group's member", () => {
  it("can immediately be added again with the correct address", () =>
    withWorld(5, async (world) => {
      world.network.sendsStorageIds = true;
      const wrong = at(4, addressOf(5));
      const options = { id: 4, members: [wrong] };
      const foreign = await world.member(5, new Journal(), options);
      await write(world, await world.leader([foreign]), ["f"]);
      const leader = await world.leader(await start(world));
      await world.member(4, new Journal(), { join: true, members: [] });
      await world.error(leader.changeMembership({ add: [wrong] }));
      await world.advance(1_000);
      let again: Promise<unknown> | undefined;
      world.network.onSend = ({ to }) => {
        if (to !== addressOf(5)) return;
        again ??= leader.changeMembership({ add: [at(4)] });
      };
      await world.until(
        "the leader contacts the wrong address again",
        () => again !== undefined,
      );
      await world.value(again ?? Promise.reject());
    }));
});
