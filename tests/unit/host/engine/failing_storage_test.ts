import { describe, it } from "node:test";
import { assert, assertEquals, assertInstanceOf } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { HostEvent } from "../../../../src/contracts/status.ts";
import {
  collectEvents,
  type Place,
  watch,
  withGroup,
  withWorld,
} from "../../../support/host/world.ts";
import { Journal } from "../../../support/host/machines.ts";

function code(error: unknown): string {
  assertInstanceOf(error, RaftError);
  return error.code;
}

/** Returns the events of one type that a host has reported. */
function reported<T extends HostEvent["type"]>(
  place: Place,
  type: T,
): Extract<HostEvent, { type: T }>[] {
  const found: Extract<HostEvent, { type: T }>[] = [];
  for (const event of place.events) {
    if (isType(event, type)) found.push(event);
  }
  return found;
}

function isType<T extends HostEvent["type"]>(
  event: HostEvent,
  type: T,
): event is Extract<HostEvent, { type: T }> {
  return event.type === type;
}

describe("a failing storage", () => {
  it("stops every member of its host, settles all calls and acknowledges nothing (H44)", () =>
    withWorld(3, async (world) => {
      const one = await world.group();
      const two = await world.group({ group: 2 });
      const leader = await world.leader(one);
      await world.leader(two);
      const place = world.place(leader.id);
      const other = two[leader.id - 1];
      assert(other !== undefined);
      const collected = collectEvents(leader);
      place.disk.fail = true;
      const proposal = watch(leader.propose("a"));
      const read = watch(other.read(null));
      await world.settle();
      await world.until(
        "both members stopped",
        () =>
          leader.status().stopped !== null && other.status().stopped !== null,
      );
      assertEquals(leader.status().stopped?.code, "storageFailed");
      const state = proposal();
      assert(state.type === "rejected");
      assertEquals(code(state.error), "storageFailed");
      assert(read().type !== "pending");
      assertEquals(leader.pendingCount + other.pendingCount, 0);
      await world.value(collected.ended);
      assertEquals(collected.events.at(-1)?.type, "stopped");
      assertEquals(
        reported(place, "stopped").map((
          { group, reason },
        ) => [group, reason.code]),
        [[1, "storageFailed"], [2, "storageFailed"]],
      );
    }));

  it("leaves the outcome of a proposal unknown, and the other members continue", () =>
    withGroup(3, async ({ world, members, leader }) => {
      world.place(leader.id).disk.fail = true;
      const error = await world.error(leader.propose("a"));
      assertInstanceOf(error, RaftError);
      assertEquals(error.outcome, "unknown");
      const rest = members.filter((member) => member !== leader);
      const next = await world.leader(rest);
      assert((await world.value(next.propose("b"))).result >= 1);
    }));

  it("prevents the start of further groups on that host", () =>
    withGroup(1, async ({ world, leader: member }) => {
      world.place(1).disk.fail = true;
      await world.error(member.propose("a"));
      world.place(1).disk.fail = false;
      const error = await world.error(
        world.member(1, new Journal(), { group: 2 }),
      );
      assertEquals(code(error), "storageFailed");
    }));

  it("makes the creation of a group fail", () =>
    withWorld(1, async (world) => {
      world.place(1).disk.fail = true;
      assertEquals(code(await world.error(world.member(1))), "storageFailed");
    }));

  it("delays acknowledgements while its writes hang (H45)", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.advance(500);
      for (const { disk } of world.places) disk.hold = true;
      const before = world.network.sent.length;
      const proposal = watch(leader.propose("a"));
      await world.advance(200);
      const answers = world.network.sent.slice(before)
        .flatMap(({ envelopes }) => envelopes)
        .filter(({ message }) => message.type === "appendEntriesResponse");
      assertEquals(answers, []);
      assertEquals(proposal().type, "pending");
      for (const { disk } of world.places) disk.release();
      await world.settle();
      assertEquals(proposal().type, "resolved");
    }));

  it("does not acknowledge a write that hangs right after a completed one (H45)", () =>
    withGroup(3, async ({ world, leader }) => {
      const disks = world.places.map(({ disk }) => disk);
      for (const disk of disks) disk.hold = true;
      const proposals = [];
      for (const command of ["a", "b"]) {
        proposals.push(watch(leader.propose(command)));
        await world.settle();
      }
      for (const disk of disks) {
        disk.release();
        disk.hold = true;
      }
      await world.settle();
      assertEquals(proposals.map((now) => now().type), ["resolved", "pending"]);
      for (const disk of disks) disk.release();
    }));

  it("makes the leader step down if a write hangs, although it still sends heartbeats (H20)", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const { disk } = world.place(leader.id);
      disk.hold = true;
      watch(leader.propose("a"));
      await world.settle();
      assertEquals(disk.heldCount, 1);
      const rest = members.filter((member) => member !== leader);
      await world.until(
        "another member leads",
        () => rest.some((member) => member.status().role === "leader"),
      );
      const next = await world.leader(rest);
      await world.value(next.propose("b"));
      disk.release();
      await world.leader(members);
    }));
});
