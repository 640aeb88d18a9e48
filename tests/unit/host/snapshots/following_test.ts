import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { GroupEvent } from "../../../../src/contracts/status.ts";
import { behind, caughtUp, transfers } from "../../../support/host/behind.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  collectEvents,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";

const FOURTH = { id: 4, address: "host-4:1" };

/** Starts all members except the last one. */
const FIRST_TWO = { ...NOTHING_TRAILS, count: 2 } as const;

/** A machine that delays its restore. */
class SlowRestore extends Journal {
  isHeld = true;
  #waiting: (() => void)[] = [];

  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    if (this.isHeld) {
      await new Promise<void>((pass) => this.#waiting.push(pass));
    }
    await super.restore(chunks);
  }

  get isWaiting(): boolean {
    return this.#waiting.length > 0;
  }

  release(): void {
    this.isHeld = false;
    for (const pass of this.#waiting.splice(0)) pass();
  }
}

/** Returns the lines in a member's own state, without asking the leader. */
function held(world: World, member: TestGroup): Promise<string[]> {
  return world.value(member.read(null, { consistency: "stale" }));
}

describe("a follower that is behind the leader's log", () => {
  it("catches up by snapshot while writes continue", () =>
    withWorld(3, async (world) => {
      const { leader, follower, written } = await behind(world);
      world.network.bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      await write(world, leader, lines("b", 10));
      assertEquals(follower.status().snapshotIndex, 0);
      world.network.bulk.release();
      await write(world, leader, lines("c", 10));
      await caughtUp(world, leader, follower);
      const all = [...written, ...lines("b", 10), ...lines("c", 10)];
      assertEquals(await held(world, follower), all);
      assertEquals(world.network.bulk.transfers.length, 1);
    }));

  it("reports the installed snapshot and the changed membership in it (H69, H75)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup(FIRST_TWO);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      const known = [...leader.status().conf.addresses, FOURTH];
      const follower = await world.replaceDisk(3, {
        ...NOTHING_TRAILS,
        members: known,
      });
      const collected = collectEvents(follower);
      await caughtUp(world, leader, follower);
      const { conf } = leader.status();
      assertEquals(follower.status().conf, conf);
      const types: GroupEvent["type"][] = ["membership", "snapshot"];
      const told = collected.events.filter(({ type }) => types.includes(type))
        .slice(1);
      const { snapshotIndex, term } = follower.status();
      assertEquals(snapshotIndex, leader.status().snapshotIndex);
      assertEquals(told, [
        { type: "membership", conf, index: snapshotIndex },
        { type: "snapshot", index: snapshotIndex, term, kind: "installed" },
      ]);
      collected.stop();
      await collected.ended;
    }));

  it("uses the addresses in the snapshot for the other members (H69)", () =>
    withWorld(3, async (world) => {
      const { leader, follower: other } = await world.ledGroup(FIRST_TWO);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      const known = leader.status().conf.addresses.map((member) =>
        member.id === other.id ? { ...member, address: "moved:1" } : member
      );
      const comer = await world.replaceDisk(3, {
        ...NOTHING_TRAILS,
        members: known,
      });
      await caughtUp(world, leader, comer);
      await world.value(leader.transferLeadership(other.id));
      await caughtUp(world, other, comer);
      assertEquals(comer.status().leader, other.id);
    }));

  it("answers reads only from the restored state (H93)", () =>
    withWorld(3, async (world) => {
      const machine = new SlowRestore();
      const { leader } = await world.ledGroup(FIRST_TWO);
      const written = lines("a", 20);
      await write(world, leader, written);
      const index = await world.value(leader.snapshot());
      const comer = await world.member(3, machine, NOTHING_TRAILS);
      await world.until("the restore started", () => machine.isWaiting);
      const read = watch(comer.read(null));
      await world.advance(1_000);
      assertEquals(read().type, "pending");
      const { appliedIndex, ready, snapshotIndex } = comer.status();
      assertEquals([appliedIndex, ready, snapshotIndex], [0, false, 0]);
      await write(world, leader, ["b"]);
      machine.release();
      const value = await world.value(read);
      assertEquals(value.slice(0, 20), written);
      assertEquals(comer.status().snapshotIndex, index);
      await caughtUp(world, leader, comer);
      assertEquals(machine.lines, [...written, "b"]);
    }));

  it("does not apply session commands again (H70)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await world.ledGroup(NOTHING_TRAILS);
      isolate(world, follower);
      const first = await world.value(
        leader.session("client").propose("once", { sequence: 1 }),
      );
      await world.value(leader.snapshot());
      world.network.heal();
      await caughtUp(world, leader, follower);
      assertEquals(world.network.bulk.transfers.length, 1);
      await world.value(leader.transferLeadership(follower.id));
      const again = await world.value(
        follower.session("client").propose("once", { sequence: 1 }),
      );
      assertEquals(again.result, first.result);
      assertEquals(await held(world, follower), ["once"]);
    }));

  it("restarts from snapshot and log without missing or duplicate entries (H54)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, written } = await behind(world);
      world.network.heal();
      await caughtUp(world, leader, follower);
      await write(world, leader, lines("b", 10));
      await caughtUp(world, leader, follower);
      await world.crash(follower.id);
      const again = await world.restart(
        follower.id,
        new Journal(),
        NOTHING_TRAILS,
      );
      await caughtUp(world, leader, again);
      assertEquals(
        again.status().snapshotIndex,
        leader.status().snapshotIndex,
      );
      assertEquals(await held(world, again), [...written, ...lines("b", 10)]);
      assertEquals(world.network.bulk.transfers.length, 1);
    }));

  it("rejects its pending proposals with outcome unknown if the snapshot covers their indexes (H71)", () =>
    withWorld(3, async (world) => {
      const { members, leader: old } = await world.ledGroup(NOTHING_TRAILS);
      isolate(world, old);
      const states = lines("lost", 3).map((line) => watch(old.propose(line)));
      await world.settle();
      const others = members.filter((member) => member !== old);
      const leader = await world.leader(others);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      world.network.heal();
      await caughtUp(world, leader, old);
      for (const state of states) {
        const settled = state();
        assert(settled.type === "rejected");
        assertEquals(codeAndOutcome(settled.error)[1], "unknown");
      }
      assertEquals(old.pendingCount, 0);
      assertEquals(await held(world, old), lines("a", 20));
      assertEquals(world.network.bulk.transfers.length, 1);
    }));
});

describe("a snapshot transfer", () => {
  it("is reported and retried if it breaks, and leaves no partial snapshot (H65)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, written } = await behind(world);
      const { bulk } = world.network;
      bulk.breaks = ({ chunkCount }) =>
        chunkCount > 1 && bulk.transfers.length < 3;
      world.network.heal();
      await caughtUp(world, leader, follower);
      assertEquals(bulk.transfers.map(({ state }) => state), [
        "failed",
        "failed",
        "taken",
      ]);
      const events = world.disk(follower.id).snapshotEvents;
      assertEquals(events.filter((it) => it === "open").length, 3);
      assertEquals(events.filter((it) => it === "commit").length, 1);
      assertEquals(await held(world, follower), written);
    }));

  it("is not retried at every heartbeat if it keeps failing (H66)", () =>
    withWorld(3, async (world) => {
      const { leader } = await behind(world);
      const { bulk } = world.network;
      bulk.breaks = () => true;
      world.network.heal();
      await world.advance(6_000);
      const count = bulk.transfers.length;
      assert(count >= 3 && count <= 5, `there were ${count} attempts`);
      await write(world, leader, ["b"]);
    }));

  it("is not restarted while it runs, and pins the log after its snapshot (H66, H73)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, written } = await behind(world);
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      const sent = leader.status().snapshotIndex;
      for (const prefix of ["b", "c", "d"]) {
        await write(world, leader, lines(prefix, 10));
        await world.value(leader.snapshot());
        await world.advance(2_000);
      }
      assert(leader.status().snapshotIndex > sent);
      assertEquals(leader.status().firstIndex, sent + 1);
      bulk.release();
      await caughtUp(world, leader, follower);
      assertEquals(bulk.transfers.length, 1);
      const rest = ["b", "c", "d"].flatMap((prefix) => lines(prefix, 10));
      assertEquals(await held(world, follower), [...written, ...rest]);
      // The follower no longer needs the log, so the leader compacts it.
      const { snapshotIndex } = leader.status();
      await world.until(
        "the log is compacted",
        () => leader.status().firstIndex === snapshotIndex + 1,
      );
    }));

  it("is listed as a problem while it keeps failing", () =>
    withWorld(3, async (world) => {
      const { leader } = await behind(world);
      const codes = () => leader.problems().map(({ code }) => code).join();
      world.network.bulk.breaks = () => true;
      world.network.heal();
      await world.until("it is listed", () => codes() === "snapshotBlocked");
      world.network.bulk.breaks = () => false;
      await world.until("it is resolved", () => codes() === "");
    }));

  it("delays the compaction of the log only for a limited time (H66)", () =>
    withWorld(3, async (world) => {
      const { leader } = await behind(world);
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      for (const prefix of ["b", "c", "d", "e", "f", "g"]) {
        await write(world, leader, lines(prefix, 10));
        await world.value(leader.snapshot());
      }
      const { firstIndex, snapshotIndex } = leader.status();
      assertEquals(firstIndex, snapshotIndex + 1);
    }));

  it("ends when its sender stops leading, and the next leader starts a new one (H65, H73)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, members, written } = await behind(world);
      const { bulk } = world.network;
      const other = members.find((it) => it !== leader && it !== follower);
      assert(other !== undefined);
      await world.value(other.snapshot());
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      await world.value(leader.transferLeadership(other.id));
      await world.until(
        "the next leader is sending its snapshot",
        () => bulk.running.some(({ from }) => from.includes(`${other.id}`)),
      );
      assertEquals(bulk.transfers[0]?.state, "failed");
      bulk.release();
      await write(world, other, ["b"]);
      await caughtUp(world, other, follower);
      assertEquals(await held(world, follower), [...written, "b"]);
      assertEquals(bulk.transfers.at(-1)?.state, "taken");
    }));

  it("does not prevent its sender from stopping", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      await world.value(leader.stop());
      await world.until(
        "the transfer has ended",
        () => bulk.running.length === 0,
      );
      assertEquals(follower.status().snapshotIndex, 0);
      assertEquals(follower.status().stopped, null);
    }));
});
