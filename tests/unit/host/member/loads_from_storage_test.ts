import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  addressOf,
  followerOf,
  type TestGroup,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

describe("log entries that are no longer in memory", () => {
  const small = { tuning: { maxTailBytes: 0 } };

  /**
   * Returns a leader and an isolated follower. The follower needs entries that
   * the leader no longer has in memory.
   */
  async function laggard(
    world: World,
    members: readonly TestGroup[],
  ): Promise<readonly [TestGroup, TestGroup]> {
    const leader = await world.leader(members);
    const follower = followerOf(members, leader);
    world.network.isolate(addressOf(follower.id));
    for (let number = 0; number < 30; number++) {
      await world.value(leader.propose(`${number}`));
    }
    await world.advance(200);
    return [leader, follower];
  }

  it("are read from the storage for a slow follower", () =>
    withWorld(3, async (world) => {
      const members = await world.group(small);
      const [leader, follower] = await laggard(world, members);
      world.network.heal();
      await world.leader(members);
      await world.value(leader.propose("more"));
      assertEquals((await world.value(follower.read(null))).length, 31);
      assert(world.places.some(({ disk }) => disk.readCount > 0));
    }));

  it("make the leader step down if it cannot read them for a follower, but do not stop the member (H42)", () =>
    withWorld(3, async (world) => {
      const members = await world.group(small);
      const [leader, follower] = await laggard(world, members);
      world.place(leader.id).disk.failReads = true;
      world.network.heal();
      await world.until(
        "another member leads",
        () =>
          members.some((member) =>
            member !== leader && member.status().role === "leader"
          ),
      );
      await world.until(
        "the follower has everything",
        () => follower.status().appliedIndex >= 31,
      );
      assertEquals(leader.status().stopped, null);
    }));

  it("are read from the storage and applied after a restart", () =>
    withGroup(1, async ({ world, leader: member }) => {
      for (let number = 0; number < 30; number++) {
        await world.value(member.propose(`${number}`));
      }
      await world.advance(200);
      const { disk } = world.place(1);
      disk.tailCount = 3;
      const again = await world.restart(1);
      await world.leader([again]);
      assertEquals((await world.value(again.read(null))).length, 30);
      assert(disk.readCount > 0);
    }));

  it("stop the member if they cannot be read for applying", () =>
    withGroup(1, async ({ world, leader: member }) => {
      for (let number = 0; number < 30; number++) {
        await world.value(member.propose(`${number}`));
      }
      await world.advance(200);
      const { disk } = world.place(1);
      disk.tailCount = 3;
      disk.failReads = true;
      const again = await world.restart(1);
      const read = watch(again.read(null));
      await world.until(
        "the member stopped",
        () => again.status().stopped !== null,
      );
      assertEquals(again.status().stopped?.code, "corrupt");
      await world.settle();
      assertEquals(read().type, "rejected");
    }));
});
