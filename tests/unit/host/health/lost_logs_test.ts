import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  addressOf,
  lines,
  withWorld,
  write,
} from "../../../support/host/world.ts";
import { leaderAndFollower } from "../../../support/host/outcomes.ts";

describe("a member that has lost acknowledged entries", () => {
  it("stops after its leader has detected the loss, and can return with its old disk (H80)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await world.ledGroup();
      await write(world, leader, lines("a", 10));
      const id = follower.id;
      const again = await world.replaceDisk(id);
      world.network.peerState(addressOf(leader.id), addressOf(id), {
        type: "unreachable",
        reason: "closed",
        refused: false,
      });
      await write(world, leader, ["b"]);
      await world.until(
        "the member stopped",
        () => again.status().stopped !== null,
      );
      const { stopped } = again.status();
      assertEquals(stopped?.code, "replacedDisk");
      assert(stopped?.message.includes("bring the old directory back"));
      await write(world, leader, ["c"]);
      assertEquals(leader.status().role, "leader");
      // The leader accepts the member again, although it leads in the same term.
      const restored = await world.restart(id);
      await world.until("the member is ready", () => restored.status().ready);
      await world.advance(3_000);
      assertEquals(restored.status().stopped, null);
      assertEquals(leader.status().term, restored.status().term);
      const known = leader.status().members.find((one) => one.id === id);
      assertEquals(known?.lostLog, false);
    }));

  it("does not get its empty data directory registered (H80)", () =>
    withWorld(3, async (world) => {
      // The members send no directory ids yet, so the configuration contains
      // none.
      const members = await world.group();
      const [leader, follower] = await leaderAndFollower(world, members);
      await write(world, leader, lines("a", 10));
      const id = follower.id;
      world.network.sendsStorageIds = true;
      const again = await world.replaceDisk(id);
      await world.until(
        "the member has a leader",
        () => again.status().leader !== null,
      );
      await world.advance(3_000);
      assert(
        leader.status().conf.storageIds.every((one) => one.id !== id),
      );
    }));

  it("is distinguished from a member that has lost only uncommitted entries (H26)", () =>
    withWorld(3, async (world) => {
      const { members, leader, follower } = await world.ledGroup();
      world.network.isolate(world.place(leader.id).address);
      const states = lines("lost", 5).map((line) =>
        leader.propose(line).catch(() => null)
      );
      const others = members.filter((member) => member !== leader);
      await write(world, await world.leader(others), lines("kept", 5));
      world.network.heal();
      await world.leader(members);
      await world.value(Promise.all(states));
      await world.advance(3_000);
      for (const member of members) {
        assertEquals(member.status().stopped, null);
      }
      assert((await world.value(follower.read(null))).length >= 5);
    }));
});

describe("a member that still has its disk", () => {
  it("is always accepted, however often it restarts", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await world.ledGroup();
      for (let life = 0; life < 5; life++) {
        await write(world, leader, lines(`${life}-`, 5));
        await world.crash(follower.id);
        const again = await world.restart(follower.id);
        await world.value(again.ready);
        assertEquals(again.status().stopped, null);
      }
    }));
});
