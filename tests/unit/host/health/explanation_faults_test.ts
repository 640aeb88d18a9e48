/** Tests what `explain()` reports when members, links or disks fail. */
import { describe, it } from "node:test";
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { behind, caughtUp, transfers } from "../../../support/host/behind.ts";
import {
  addressOf,
  memberAt,
  NOTHING_TRAILS,
  watch,
  withGroup,
  withWorld,
  write,
} from "../../../support/host/world.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../support/messages.ts";

describe("explain()", () => {
  it("names a silent member even if the group serves", () =>
    withWorld(3, async (world) => {
      const leader = await world.leader(await world.group());
      assertEquals(leader.explain(), { serving: true, reasons: [] });
      const lost = 1 + leader.id % 3;
      world.network.drop = ({ from }) => from === addressOf(lost);
      await world.advance(10_000);
      const { reasons, serving } = leader.explain();
      assertEquals([serving, reasons.length], [true, 1]);
      assertMatch(
        `${reasons[0]}`,
        new RegExp(`^no message from member ${lost} for`),
      );
    }));

  it("says which connection is refused and why", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const why = 'wrongDeployment: host-1:1 belongs to "a", host-2:1 to "b"';
      world.network.peerState(addressOf(1), addressOf(2), {
        type: "handshakeRefused",
        reason: why,
      });
      assertEquals(member.explain().serving, false);
      assertEachMentions(
        member.explain().reasons,
        ["bootstrap", "members 2 and 3"],
        ["member 2", addressOf(2), "refused", why],
      );
    }));

  it("names a connected host that does not run the group", () =>
    withWorld(3, async (world) => {
      const members = await world.group();
      const leader = await world.leader(members);
      const lost = 1 + leader.id % 3;
      world.network.peerState(addressOf(leader.id), addressOf(lost), {
        type: "connected",
        clientAddress: null,
        storageId: null,
      });
      await world.value(members[lost - 1]?.stop() ?? Promise.reject());
      // The host may only be busy.
      await world.advance(2_000);
      assertEquals(leader.explain().reasons.length, 1);
      await world.advance(2_000);
      assertMentions(
        leader.explain().reasons[1],
        `member ${lost}`,
        addressOf(lost),
        "is connected",
        "group 1",
      );
    }));

  it("names a member that is receiving a snapshot, with the progress", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      const facts = [`member ${follower.id}`, "receiving a snapshot"];
      for (const member of [leader, follower]) {
        assertEachMentions(member.explain().reasons, [...facts, /^[^%]*$/]);
      }
      for (let count = 0; count < 5; count++) {
        await world.advance(400);
        bulk.step();
      }
      await world.settle();
      for (const member of [leader, follower]) {
        assertEachMentions(member.explain().reasons, [
          ...facts,
          /\b[1-9]\d? %/,
        ]);
      }
      bulk.release();
      await caughtUp(world, leader, follower);
      assertEquals(leader.explain().reasons, []);
      assertEquals(follower.explain().reasons, []);
    }));

  it("says that a new member is receiving a snapshot", () =>
    withWorld(2, async (world) => {
      const members = [memberAt(1)];
      const { leader } = await world.ledGroup({ ...NOTHING_TRAILS, members });
      await write(world, leader, ["a"]);
      await world.value(leader.snapshot());
      const options = { join: true, members: [] };
      const comer = await world.member(2, new Journal(), options);
      assertEachMentions(comer.explain().reasons, [
        "member 2",
        "is waiting",
        "leader",
      ]);
      world.network.bulk.isHeld = true;
      const adding = leader.changeMembership({ add: [memberAt(2)] });
      await transfers(world);
      assertEachMentions(comer.explain().reasons, [
        "member 2",
        "receiving a snapshot",
      ]);
      world.network.bulk.release();
      await world.value(adding);
    }));

  it("reports that a new member's host refuses connections", () =>
    withWorld(2, async (world) => {
      const options = { join: true, members: [] };
      const comer = await world.member(2, new Journal(), options);
      const reason = 'a:1 belongs to "kv", a:2 to "kv-2"';
      world.network.refuse(addressOf(2), "10.0.0.1:7", reason);
      const [, why = ""] = comer.explain().reasons;
      assertStringIncludes(why, `connection from 10.0.0.1:7: ${reason}`);
      await world.advance(60_000);
      assertEquals(comer.explain().reasons.length, 1);
    }));

  it("names a follower whose disk hangs, on the leader", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.advance(1_000);
      const id = leader.id % 3 + 1;
      const { disk } = world.place(id);
      const before = leader.status().lastIndex;
      disk.hold = true;
      await world.value(leader.propose("a"));
      await world.advance(5_000);
      assertEquals(leader.explain().serving, true);
      assertEachMentions(leader.explain().reasons, [
        `member ${id}`,
        `${before} of ${before + 1}`,
        "disk",
      ]);
      disk.release();
      await world.advance(1_000);
      assertEquals(leader.explain().reasons, []);
    }));

  it("says that the disk completes no writes", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { disk } = world.place(1);
      disk.hold = true;
      const proposal = watch(member.propose("a"));
      await world.advance(5_000);
      assertEachMentions(
        member.explain().reasons,
        [1, "quorum"],
        ["disk", "member 1"],
      );
      disk.release();
      await world.value(proposal);
      assertEquals(member.explain().reasons, []);
    }));

  it("says that members were started as two groups", () =>
    withWorld(3, async (world) => {
      const members = [memberAt(1)];
      const old = await world.member(1, new Journal(), { members });
      await world.leader([old]);
      const others = { members: [memberAt(2), memberAt(3)] };
      const leader = await world.leader([
        await world.member(2, new Journal(), others),
        await world.member(3, new Journal(), others),
      ]);
      await world.error(leader.changeMembership({ add: members }));
      for (const [member, other] of [[old, leader], [leader, old]] as const) {
        const { reasons, serving } = member.explain();
        assertEquals([serving, reasons.length], [true, 1]);
        assertStringIncludes(
          `${reasons[0]}`,
          `member ${other.id} at "${
            addressOf(other.id)
          }" belongs to another group with the number 1`,
        );
      }
    }));
});
