import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  INITIAL_MEMBERS,
  memberAt,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import { NOT_UTF8 } from "../../../support/plain_data.ts";

const JOINING = { join: true, members: [] } as const;

/** Admits a server and returns its id. */
async function admit(
  world: World,
  member: TestGroup,
  host: number,
): Promise<number> {
  const address = addressOf(host);
  return (await world.value(member.admit({ address }))).id;
}

describe("admit()", () => {
  it("gives an address the same id through every member, and never reuses the id of a removed member", () =>
    withWorld(5, async (world) => {
      const { follower, leader } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      assertEquals(await admit(world, follower, 4), 4);
      assertEquals(await admit(world, leader, 4), 4);
      await world.value(leader.changeMembership({ remove: [4] }));
      const address = addressOf(5);
      const both = [
        watch(leader.admit({ address })),
        watch(follower.admit({
          address: addressOf(4),
        })),
      ];
      const ids = [];
      for (const one of both) ids.push((await world.value(one)).id);
      assertEquals(ids.sort(), [5, 6]);
    }));

  it("returns all members, and the new member votes after it has caught up", () =>
    withWorld(4, async (world) => {
      const { follower, leader } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      await write(world, leader, ["a"]);
      const address = addressOf(4);
      const { id, members, version } = await world.value(
        follower.admit({ address }),
      );
      assertEquals(members, [...INITIAL_MEMBERS, memberAt(4)]);
      assertEquals(version, follower.status().conf.version);
      assertEquals(leader.status().conf.voters, [1, 2, 3]);
      const joined = await world.member(id, new Journal(), JOINING);
      await world.until(
        "the new member votes",
        () => leader.status().conf.voters.includes(id),
      );
      assertEquals(await world.value(joined.read(null)), ["a"]);
      assertEquals(
        codeAndOutcome(await world.error(leader.admit({ address }))),
        ["addressInUse", "notAppended"],
      );
    }));

  it("admits the address as it was at the time of the call", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const newcomer = { address: addressOf(4) };
      const admitting = leader.admit(newcomer);
      newcomer.address = addressOf(5);
      const { members } = await world.value(admitting);
      assertEquals(members, [...INITIAL_MEMBERS, memberAt(4)]);
    }));

  it("waits while another membership change is in progress", () =>
    withWorld(5, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      const changing = watch(leader.changeMembership({ add: [memberAt(4)] }));
      await world.settle();
      const newcomer = { address: addressOf(5) };
      const short = leader.admit(newcomer, { timeoutMs: 500 });
      assertEquals(codeAndOutcome(await world.error(short)), [
        "changePending",
        "notAppended",
      ]);
      const admitting = watch(leader.admit(newcomer));
      await world.advance(1_000);
      assertEquals(admitting().type, "pending");
      await world.member(4, new Journal(), JOINING);
      assertEquals((await world.value(admitting)).id, 5);
      assertEquals(changing().type, "resolved");
    }));

  it("rejects on a follower with `forward: false`, even if the server was already admitted", () =>
    withWorld(4, async (world) => {
      const { follower, leader } = await world.ledGroup({
        members: INITIAL_MEMBERS,
      });
      await admit(world, leader, 4);
      const newcomer = { address: addressOf(4) };
      const admitting = follower.admit(newcomer, { forward: false });
      const error = await world.error(admitting);
      assertEquals(codeAndOutcome(error), ["notLeader", "notAppended"]);
    }));

  it("rejects if its signal aborts or the address is empty", () =>
    withWorld(4, async (world) => {
      const { leader } = await world.ledGroup({ members: INITIAL_MEMBERS });
      watch(leader.changeMembership({ add: [memberAt(4)] }));
      await world.settle();
      const controller = new AbortController();
      const { signal } = controller;
      const admitting = leader.admit({ address: "host-5:1" }, { signal });
      const state = watch(admitting);
      await world.advance(200);
      controller.abort("enough");
      assertEquals(await world.error(state), "enough");
      // A byte order mark at the start is trimmed.
      for (const address of ["", ...NOT_UTF8.map((text) => `b${text}`)]) {
        await assertRejects(() => leader.admit({ address }), RangeError);
      }
    }));
});
