import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Message } from "../../../../src/core/message.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  lines,
  memberAt,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { leaderAndFollower } from "../../../support/host/outcomes.ts";

/**
 * Starts a group. Waits until its configuration contains the data directory ids
 * of all members.
 */
async function registered(world: World): Promise<{
  readonly leader: TestGroup;
  readonly follower: TestGroup;
  readonly members: readonly TestGroup[];
}> {
  world.network.sendsStorageIds = true;
  const members = await world.group();
  const [leader, follower] = await leaderAndFollower(world, members);
  await world.until(
    "all members are registered",
    () =>
      members.every((member) => member.status().conf.storageIds.length === 3),
  );
  return { leader, follower, members };
}

describe("the data directory of a member", () => {
  it("is recorded in the configuration, with at most two changes for three members", () =>
    withWorld(3, async (world) => {
      const { leader } = await registered(world);
      const { conf } = leader.status();
      assertEquals(conf.storageIds.map(({ id }) => id), [1, 2, 3]);
      assertEquals(
        new Set(conf.storageIds.map(({ storageId }) => storageId)).size,
        3,
      );
      assert(conf.version <= 2);
      assertEquals(conf.votersOutgoing, []);
    }));

  it("stops the member if replaced by an empty one (H80)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await registered(world);
      await write(world, leader, lines("a", 10));
      const again = await world.replaceDisk(follower.id);
      await world.until(
        "the member stopped",
        () => again.status().stopped !== null,
      );
      const { stopped } = again.status();
      assertEquals(stopped?.code, "replacedDisk");
      assert(stopped?.message.includes("add it under a new id"));
      const ignored = world.place(leader.id).events.filter((event) =>
        event.type === "ignored"
      );
      assert(ignored.some(({ reason }) => reason === "replacedDisk"));
    }));

  it("is reported as lost by the leader until it is restored, even if the member has stopped (H80)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await registered(world);
      const id = follower.id;
      const lostLog = () =>
        leader.status().members.find((one) => one.id === id)?.lostLog;
      const again = await world.replaceDisk(id);
      await world.until(
        "the member stopped",
        () => again.status().stopped !== null,
      );
      await world.advance(5_000);
      assertEquals(lostLog(), true);
      const { reasons } = leader.explain();
      assert(
        reasons.some((reason) =>
          reason.startsWith(`member ${id} has lost log entries`)
        ),
      );
      const restored = await world.restart(id);
      await world.value(restored.ready);
      assertEquals(lostLog(), false);
    }));

  it("is recognised as lost even if the options allow the member to create the group again (H80)", () =>
    withWorld(3, async (world) => {
      world.network.sendsStorageIds = true;
      const alone = { members: [memberAt(1)] };
      const initial = await world.member(1, new Journal(), alone);
      await world.leader([initial]);
      const join = { join: true, members: [] };
      const joined: TestGroup[] = [];
      for (const id of [2, 3]) {
        joined.push(await world.member(id, new Journal(), join));
        const add = [memberAt(id)];
        await world.value(initial.changeMembership({ add }));
      }
      await write(world, initial, ["a"]);
      // Start the member with the options with which it created the group.
      const wiped = await world.replaceDisk(1, alone);
      await world.until(
        "the member stopped",
        () => wiped.status().stopped !== null,
      );
      await write(world, await world.leader(joined), ["b"]);
    }));

  it("is unaffected by a notice meant for an earlier process with an empty directory", () =>
    withWorld(3, async (world) => {
      const { follower, leader } = await registered(world);
      const { conf: { version } } = leader.status();
      const message: Message = {
        ...{ type: "removed", from: leader.id, to: follower.id, term: 0 },
        // A member that replays its log still has an older configuration.
        ...{ reason: "replacedDisk", version: version + 1 },
        storageId: "0".repeat(32),
      };
      const link = [addressOf(leader.id), addressOf(follower.id)] as const;
      world.network.inject(...link, [{ group: 1, message }]);
      await world.advance(1_000);
      assertEquals(follower.status().stopped, null);
    }));

  it("distinguishes the member from a second process with its id and address", () =>
    withWorld(3, async (world) => {
      const { follower, leader, members } = await registered(world);
      const from = follower.id;
      const { address, events } = world.place(from);
      const { conf: { clusterId }, lastIndex, term } = follower.status();
      // The second process was started with an empty directory.
      for (const { id: to } of members) {
        if (to === from) continue;
        const message: Message = {
          ...{ type: "requestPreVote", from, to, term: term + 1 },
          ...{ lastLogIndex: lastIndex, lastLogTerm: term },
        };
        const envelopes = [{ group: 1, clusterId, message }];
        world.network.inject(address, addressOf(to), envelopes, "0".repeat(32));
      }
      await world.advance(3_000);
      assertEquals(follower.status().stopped, null);
      const answers = events.filter((event) => event.type === "ignored");
      assertEquals(
        answers.map(({ reason }) => reason),
        ["secondProcess", "secondProcess"],
      );
      await write(world, leader, ["a"]);
    }));

  it("is needed to vote, so a member without it cannot help to elect a leader (H80)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, members } = await registered(world);
      const third = members.find((it) => it !== leader && it !== follower);
      assert(third !== undefined);
      await world.crash(third.id);
      await world.crash(leader.id);
      // The follower must not become leader with the vote of the wiped member.
      const wiped = await world.replaceDisk(leader.id);
      await world.advance(20_000);
      assertEquals(follower.status().role === "leader", false);
      assertEquals(wiped.status().stopped?.code, "replacedDisk");
      // The third member still has its disk, so it and the follower can elect a
      // leader.
      await world.restart(third.id);
      await world.until(
        "the group has a leader",
        () => follower.status().leader !== null,
      );
    }));

  it("is not considered lost if the member has only voted so far (H80)", () =>
    withWorld(3, async (world) => {
      world.network.sendsStorageIds = true;
      const { leader } = await world.ledGroup({ count: 2 });
      await write(world, leader, lines("a", 10));
      // Member 3 returns without entries after the leader has crashed. Its
      // vote is needed to elect a new leader.
      await world.crash(leader.id);
      const late = await world.member(3);
      await world.until(
        "the late member follows a leader",
        () => late.status().leader !== null,
      );
      assertEquals(late.status().stopped, null);
    }));

  it("can move to another host together with its member (H88)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await registered(world);
      const id = follower.id;
      const address = "elsewhere:1";
      await world.value(
        leader.changeMembership({ update: [{ id, address }] }),
      );
      await world.crash(id);
      const place = world.place(id);
      const moved = { recovery: { moved: true } };
      place.host = await world.startHost(address, place.disk, [], moved);
      const again = await world.member(id);
      await write(world, leader, ["there"]);
      await world.value(again.ready);
      assertEquals(again.status().stopped, null);
    }));
});
