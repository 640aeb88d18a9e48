import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import {
  addressOf,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";
import {
  assertEachMentions,
  assertMentions,
} from "../../../support/messages.ts";

describe("explain() on a follower", () => {
  it("says why the follower cannot connect to the leader", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const follower = members.find((member) => member !== leader);
      assert(follower !== undefined);
      const [from, to] = [addressOf(follower.id), addressOf(leader.id)];
      world.network.breakLink(from, to);
      await world.advance(100);
      assertEachMentions(follower.explain().reasons, [
        "cannot connect",
        `member ${leader.id}`,
        to,
        "timed out",
      ]);
      const reason = "wrongSecret";
      world.network.peerState(from, to, { type: "handshakeRefused", reason });
      assertMentions(
        follower.explain().reasons[0],
        to,
        "refused",
        "wrongSecret",
      );
    }));

  it("reports an election until the other members have had time to respond", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const follower = members.find((member) => member !== leader);
      assert(follower !== undefined);
      world.network.drop = () => true;
      while (follower.status().leader !== null) await world.advance(10);
      assertEquals(follower.explain().serving, false);
      assertEachMentions(follower.explain().reasons, ["election"]);
      await world.advance(3_000);
      assertMatch(follower.explain().reasons.join(), / s: no quorum$/);
    }));

  it("says that the follower is missing entries if there is no other reason", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const follower = members.find((member) => member !== leader);
      assert(follower !== undefined);
      world.network.drop = ({ to, envelopes }) =>
        to === addressOf(follower.id) &&
        envelopes.some(({ message }) => message.type === "appendEntries");
      await world.value(leader.propose("a"));
      await world.advance(3_000);
      assertEquals(follower.explain().serving, false);
      assertEachMentions(follower.explain().reasons, [
        `member ${follower.id}`,
        "is missing entries",
      ]);
    }));
});

describe("explain() without a leader", () => {
  it("says why the member cannot connect to the others", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const reason = "ENOENT: no such file or directory, open 'secret'";
      for (const id of [2, 3]) {
        world.network.peerState(addressOf(1), addressOf(id), {
          type: "unreachable",
          reason,
          refused: false,
        });
      }
      assertEachMentions(
        member.explain().reasons.slice(1),
        ["member 2", addressOf(2), reason],
        ["member 3", addressOf(3), reason],
      );
    }));
});

describe("explain() on a leader", () => {
  it("names a member that can reach the leader but is itself unreachable", () =>
    withGroup(3, async ({ world, leader }) => {
      const other = 1 + leader.id % 3;
      const [from, to] = [addressOf(leader.id), addressOf(other)];
      world.network.breakLink(from, to);
      await world.advance(100);
      assertEquals(leader.explain().serving, true);
      assertEachMentions(leader.explain().reasons, [
        "cannot connect",
        `member ${other}`,
        to,
        "timed out",
      ]);
    }));
});
