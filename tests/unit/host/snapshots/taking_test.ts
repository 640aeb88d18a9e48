import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { GroupSlots } from "../../../../src/host/limits/group_slots.ts";
import { parseGroupOptions } from "../../../../src/host/settings.ts";
import type { SnapshotSource } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import type { MemoryDisk } from "../../../support/host/memory_disk.ts";
import {
  collectEvents,
  lines,
  NOTHING_TRAILS,
  type PromiseState,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";

/** A journal whose snapshots contain only the last line. */
class SmallJournal extends Journal {
  override snapshot(): SnapshotSource {
    const last = new Journal();
    last.lines.push(...this.lines.slice(-1));
    return last.snapshot();
  }
}

/** Returns how many snapshots were started on a disk. */
function openCount(disk: MemoryDisk): number {
  return disk.snapshotEvents.filter((event) => event === "open").length;
}

/**
 * Returns the index of the stored snapshot and the first index of the stored
 * log.
 */
async function storedBounds(
  disk: MemoryDisk,
): Promise<readonly [number | undefined, number | undefined]> {
  const stored = await disk.stored();
  return [stored?.snapshot.index, stored?.firstIndex];
}

describe("A member with a damaged log entry", () => {
  it("takes a snapshot at once, so that the storage can drop the entry", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      await write(world, member, ["a"]);
      const damage = { file: "log", offset: 7, reason: "a wrong checksum" };
      const { observer } = world.disk(1);
      observer?.damaged({ ...damage, group: 2 });
      await world.settle();
      assertEquals(member.status().snapshotIndex, 0);
      observer?.damaged({ ...damage, group: 1 });
      await world.settle();
      const { appliedIndex, snapshotIndex } = member.status();
      assertEquals(snapshotIndex, appliedIndex);
    }));
});

describe("group.snapshot()", () => {
  it("resolves with the index of a durable snapshot, and compacts the log only then (H54)", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      await write(world, member, lines("a", 10));
      const index = await world.value(member.snapshot());
      assertEquals(index, member.status().appliedIndex);
      assertEquals(member.status().snapshotIndex, index);
      await world.settle();
      assertEquals(member.status().firstIndex, index + 1);
      const { snapshotEvents } = world.disk(1);
      assert(
        snapshotEvents.indexOf("committed") < snapshotEvents.indexOf("compact"),
      );
    }));

  it("does not report a snapshot that is not durable (H75)", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      const collected = collectEvents(member);
      await write(world, member, lines("a", 10));
      const disk = world.disk(1);
      disk.hold = true;
      const forced = watch(member.snapshot());
      await world.advance(500);
      assertEquals(disk.snapshotEvents.at(-1), "commit");
      assertEquals(forced().type, "pending");
      const { firstIndex, snapshotIndex } = member.status();
      assertEquals([firstIndex, snapshotIndex], [1, 0]);
      const told = () =>
        collected.events.filter((it) => it.type === "snapshot");
      assertEquals(told(), []);
      disk.release();
      await world.value(forced);
      const { snapshotIndex: index, term } = member.status();
      assertEquals(told(), [{ type: "snapshot", index, term, kind: "taken" }]);
      collected.stop();
      await collected.ended;
    }));

  it("takes no second snapshot if no entry was applied since the first one", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      const first = await world.value(member.snapshot());
      const both = Promise.all([member.snapshot(), member.snapshot()]);
      assertEquals(await world.value(both), [first, first]);
      assertEquals(openCount(world.disk(1)), 1);
    }));

  it("includes everything that was applied before the call, even if another snapshot is being taken", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      await write(world, member, ["a"]);
      const disk = world.disk(1);
      disk.holdsChunks = true;
      const early = member.snapshot();
      await world.settle();
      await write(world, member, ["b"]);
      const late = member.snapshot();
      const { appliedIndex } = member.status();
      disk.releaseChunks();
      assertEquals(await world.value(early), appliedIndex - 1);
      assertEquals(await world.value(late), appliedIndex);
    }));

  it("reports a snapshot that makes no progress for a minute, and finishes it later", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      await write(world, member, ["a"]);
      const disk = world.disk(1);
      disk.holdsChunks = true;
      const { events } = collectEvents(member);
      const taken = watch(member.snapshot({ timeoutMs: 200_000 }));
      await world.advance(61_000);
      const problem = events.find(({ type }) => type === "snapshotProblem");
      assert(problem?.type === "snapshotProblem");
      assertStringIncludes(problem.reason, "no data was stored");
      disk.releaseChunks();
      await world.advance(1_000);
      assertEquals(taken().type, "resolved");
      assertEquals(member.problems(), []);
    }));

  it("waits for a running apply() call (H68)", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember(
        NOTHING_TRAILS,
      );
      const forced = member.snapshot();
      await world.advance(200);
      assertEquals(openCount(world.disk(1)), 0);
      machine.pass();
      const index = await world.value(forced);
      assertEquals(proposal().type, "resolved");
      assertEquals(index, member.status().appliedIndex);
    }));

  it("runs between two apply() calls of a machine that is always busy (H72)", () =>
    withWorld(1, async (world) => {
      const { member, machine } = await world.busyMember(NOTHING_TRAILS);
      const { appliedIndex } = member.status();
      watch(member.propose("b"));
      const forced = watch(member.snapshot());
      const late = watch(member.propose("c"));
      await world.advance(200);
      machine.pass();
      await world.until(
        "the next apply started",
        () => machine.applyCount === 2,
      );
      await world.advance(200);
      assertEquals(openCount(world.disk(1)), 1);
      assertEquals(forced(), { type: "resolved", value: appliedIndex + 1 });
      assertEquals(late().type, "pending");
      machine.pass();
      await world.value(late);
    }));

  it("rejects with unsupported if the storage does not support snapshots, and asks the storage only once", () =>
    withWorld(1, async (world) => {
      const disk = world.disk(1);
      disk.refusesSnapshots = true;
      const member = await world.member(1, new Journal(), {
        snapshots: { entries: 5 },
      });
      await world.leader([member]);
      await write(world, member, lines("a", 30));
      await world.advance(500);
      const error = await world.error(member.snapshot());
      assertEquals(codeAndOutcome(error)[0], "unsupported");
      assertEquals(openCount(disk), 1);
      assertEquals(member.status().stopped, null);
    }));

  it("rejects at its deadline, on abort and when the member stops (H124)", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup(NOTHING_TRAILS);
      const disk = world.disk(1);
      disk.holdsChunks = true;
      const controller = new AbortController();
      const { signal } = controller;
      const late = world.error(member.snapshot({ timeoutMs: 300 }));
      const aborted = watch(member.snapshot({ signal }));
      const stopped = watch(member.snapshot());
      assertEquals(codeAndOutcome(await late)[0], "timeout");
      controller.abort(new Error("enough"));
      await world.settle();
      const state = aborted();
      assert(state.type === "rejected");
      assertInstanceOf(state.error, Error);
      assertEquals(state.error.message, "enough");
      assertEquals(member.pendingCount, 1);
      const stopping = member.stop();
      await world.error(stopped);
      disk.releaseChunks();
      await world.value(stopping);
      assertEquals(member.pendingCount, 0);
      assertEquals(disk.snapshotEvents.includes("commit"), false);
    }));
});

describe("automatic snapshots", () => {
  it("start after a number of applied entries, and leave the newest entries in the log", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        snapshots: { entries: 10, trailing: 3 },
      });
      await world.leader([member]);
      await write(world, member, lines("a", 8));
      await world.advance(200);
      assertEquals(member.status().snapshotIndex, 0);
      await write(world, member, lines("b", 1));
      await world.until(
        "the snapshot is taken",
        () => member.status().snapshotIndex > 0,
      );
      const { firstIndex, snapshotIndex } = member.status();
      assertEquals(snapshotIndex, 10);
      assertEquals(firstIndex, snapshotIndex - 3 + 1);
      await world.crash(1);
      const bounds = await storedBounds(world.disk(1));
      assertEquals(bounds, [snapshotIndex, firstIndex]);
    }));

  it("leave at most `snapshots.bytes` of old entries in the log, or the size of the snapshot if it is larger", async () => {
    const cases = [
      { machine: new SmallJournal(), limit: 50_000 },
      { machine: new Journal(), limit: 200_000 },
    ];
    for (const { machine, limit } of cases) {
      await withWorld(1, async (world) => {
        const options = { snapshots: { bytes: 50_000 } };
        const member = await world.member(1, machine, options);
        await world.leader([member]);
        await write(world, member, lines("a", 20, 10_000));
        await world.value(member.snapshot());
        // Until that snapshot, a lower limit applied.
        await write(world, member, lines("b", 8, 10_000));
        await world.advance(200);
        const { firstIndex, logBytes } = member.status();
        // The log is trimmed in steps of a sixteenth.
        const [min, max] = [limit - 10_000, limit * 17 / 16];
        assert(logBytes > min && logBytes <= max, `${logBytes}`);
        await world.crash(1);
        assertEquals((await storedBounds(world.disk(1)))[1], firstIndex);
      });
    }
  });

  it("start after a number of applied bytes", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        snapshots: { bytes: 50_000 },
      });
      await world.leader([member]);
      await write(world, member, lines("a", 4, 10_000));
      await world.advance(200);
      assertEquals(member.status().snapshotIndex, 0);
      await write(world, member, lines("b", 1, 10_000));
      await world.until(
        "the snapshot is taken",
        () => member.status().snapshotIndex > 0,
      );
    }));

  for (
    const [name, stateBytes, count, isTaken, snapshots] of [
      ["wait for 1 MiB of log", 1, 10, false, {}],
      ["replace a tiny state after 1 MiB of log", 1, 11, true, {}],
      ["wait for four times a small state", 510_000, 20, false, {}],
      [
        "replace a small state after four times its size",
        510_000,
        21,
        true,
        {},
      ],
      ["do not start early for a large state", 4_200_000, 180, false, {}],
      ["do not start early if `entries` is set", 1, 11, false, { entries: 99 }],
    ] as const
  ) {
    it(name, () =>
      withWorld(1, async (world) => {
        const member = await world.member(1, new SmallJournal(), { snapshots });
        await world.leader([member]);
        await write(world, member, lines("a", 1, stateBytes));
        await world.advance(2_000);
        const first = await world.value(member.snapshot());
        await write(world, member, lines("b", count, 100_000));
        await world.advance(200);
        assertEquals(member.status().snapshotIndex, first, "within a second");
        await world.advance(1_000);
        assertEquals(member.status().snapshotIndex > first, isTaken);
      }));
  }

  it("replace a large snapshot only once the log has grown by its size", () =>
    withWorld(1, async (world) => {
      const options = { snapshots: { entries: 5 } };
      const member = await world.member(1, new Journal(), options);
      await world.leader([member]);
      await write(world, member, lines("a", 8, 700_000));
      const first = await world.value(member.snapshot());
      await write(world, member, lines("b", 10));
      await world.advance(200);
      assertEquals(member.status().snapshotIndex, first);
      await write(world, member, lines("c", 9, 700_000));
      await world.until(
        "the next snapshot is taken",
        () => member.status().snapshotIndex > first,
      );
    }));

  it("are also taken on followers (H74)", () =>
    withWorld(3, async (world) => {
      const { members, leader } = await world.ledGroup({
        snapshots: { entries: 10 },
      });
      await write(world, leader, lines("a", 10));
      await world.until(
        "all members have a snapshot",
        () => members.every((member) => member.status().snapshotIndex > 0),
      );
      assertEquals(world.network.bulk.transfers.length, 0);
    }));

  it("are taken later if they become due during another snapshot (H72)", () =>
    withWorld(1, async (world) => {
      const member = await world.member(1, new Journal(), {
        snapshots: { entries: 10 },
      });
      await world.leader([member]);
      const disk = world.disk(1);
      disk.holdsChunks = true;
      await write(world, member, lines("a", 10));
      await world.until(
        "the first snapshot started",
        () => openCount(disk) === 1,
      );
      await write(world, member, lines("b", 15));
      assertEquals(openCount(disk), 1);
      disk.releaseChunks();
      // The second snapshot must follow without further writes.
      await world.until(
        "both snapshots are taken",
        () =>
          disk.snapshotEvents.filter((it) => it === "committed").length === 2,
      );
      assertEquals(member.status().snapshotIndex, member.status().appliedIndex);
    }));

  it("do not delay later writes, and do not include them (H68, H74)", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup(NOTHING_TRAILS);
      await write(world, leader, lines("a", 10));
      const { appliedIndex, term } = leader.status();
      const disk = world.disk(leader.id);
      disk.holdsChunks = true;
      const forced = leader.snapshot();
      await world.settle();
      await write(world, leader, lines("b", 10));
      await world.advance(3_000);
      await write(world, leader, lines("c", 10));
      assertEquals(leader.status().term, term);
      disk.releaseChunks();
      assertEquals(await world.value(forced), appliedIndex);
      const all = ["a", "b", "c"].flatMap((prefix) => lines(prefix, 10));
      await world.crash(leader.id);
      const again = await world.restart(
        leader.id,
        new Journal(),
        NOTHING_TRAILS,
      );
      await world.until("the member has caught up", () => again.status().ready);
      assertEquals(await world.value(again.read(null)), all);
      assertEquals(again.status().snapshotIndex, appliedIndex);
    }));

  it("count the entries since the last snapshot, even across a restart", () =>
    withWorld(1, async (world) => {
      const options = { snapshots: { entries: 20 } };
      let member: TestGroup = await world.member(1, new Journal(), options);
      await world.leader([member]);
      await write(world, member, lines("a", 10));
      const forced = await world.value(member.snapshot());
      await write(world, member, lines("b", 10));
      await world.crash(1);
      member = await world.restart(1, new Journal(), options);
      await world.leader([member]);
      assertEquals(member.status().snapshotIndex, forced);
      await write(world, member, lines("c", 10));
      await world.until(
        "the snapshot is taken",
        () => member.status().snapshotIndex > forced,
      );
      const all = ["a", "b", "c"].flatMap((prefix) => lines(prefix, 10));
      assertEquals(await world.value(member.read(null)), all);
    }));
});

describe("the snapshots of many groups", () => {
  /** Starts groups on one host and requests a snapshot of each one. */
  async function requested(world: World, count: number) {
    const snapshots: (() => PromiseState<number>)[] = [];
    const members: TestGroup[] = [];
    for (let group = 1; group <= count; group++) {
      const member = await world.member(1, new Journal(), { group });
      await world.leader([member]);
      members.push(member);
    }
    world.disk(1).holdsChunks = true;
    for (const member of members) {
      snapshots.push(watch(member.snapshot({ timeoutMs: 200_000 })));
      await world.settle();
    }
    return { members, snapshots };
  }

  const typesOf = (states: readonly (() => PromiseState<number>)[]) =>
    states.map((state) => state().type);

  it("are taken three at a time, also after a member has stopped (H110)", () =>
    withWorld(1, async (world) => {
      const { members, snapshots } = await requested(world, 9);
      const disk = world.disk(1);
      await world.advance(1_000);
      assertEquals(openCount(disk), 3);
      const stopped = members.splice(3, 1).map((member) => member.stop());
      await world.value(Promise.all(stopped));
      disk.releaseChunks();
      await world.settle();
      await world.advance(100);
      const [rejected] = snapshots.splice(3, 1);
      assertEquals(rejected?.().type, "rejected");
      assertEquals(new Set(typesOf(snapshots)), new Set(["resolved"]));
    }));

  it("do not wait longer than a minute for snapshots that make no progress", () =>
    withWorld(1, async (world) => {
      const { snapshots } = await requested(world, 6);
      const disk = world.disk(1);
      await world.advance(59_000);
      assertEquals(openCount(disk), 3);
      await world.advance(2_000);
      assertEquals(openCount(disk), 6);
      disk.releaseChunks();
      await world.advance(1_000);
      assertEquals(new Set(typesOf(snapshots)), new Set(["resolved"]));
    }));

  it("do not wait for machines that return no data", () =>
    withWorld(1, async (world) => {
      const hanging = { next: () => new Promise<never>(() => {}) };
      const chunks = () => ({ [Symbol.asyncIterator]: () => hanging });
      const snapshots = [];
      for (let group = 1; group <= 4; group++) {
        const machine = new Journal();
        if (group < 4) machine.snapshot = () => ({ chunks });
        const member = await world.member(1, machine, { group });
        await world.leader([member]);
        snapshots.push(watch(member.snapshot()));
      }
      await world.advance(2_100);
      assertEquals(typesOf(snapshots), [
        ...Array(3).fill("pending"),
        "resolved",
      ]);
    }));

  it("do not wait for a group whose machine is busy", () => {
    const clock = new ManualClock();
    const slots = new GroupSlots(clock, 3);
    const woken: string[] = [];
    const [a, b, c, ...others] = [..."abc123"].map((name) => () => {
      woken.push(name);
    });
    assert(a && b && c);
    for (const other of others) {
      assert(slots.mayBegin(other));
      slots.begin(other);
    }
    for (const wake of [a, b, c, a]) assertEquals(slots.mayBegin(wake), false);
    for (const other of others.slice(0, 2)) slots.end(other);
    assertEquals(woken, ["a", "b"]);
    assert(slots.mayBegin(b));
    slots.begin(b);
    clock.fireNext(10_000);
    assertEquals(woken, ["a", "b", "c"]);
    assertEquals([a, c].map((wake) => slots.mayBegin(wake)), [false, true]);
  });
});

describe("snapshot options", () => {
  const options = {
    group: 1,
    id: 1,
    members: [{ id: 1, address: "a:1" }],
    machine: new Journal(),
  };

  it("have defaults", () => {
    assertEquals(parseGroupOptions(options).snapshots, {
      bytes: 64 << 20,
      trailing: 10_000,
    });
  });

  it("are refused if they are out of range", () => {
    for (
      const wrong of [
        { entries: 0 },
        { bytes: 1.5 },
        { trailing: -1 },
        { trailing: Infinity },
      ]
    ) {
      assertThrows(
        () => parseGroupOptions({ ...options, snapshots: wrong }),
        RangeError,
        Object.keys(wrong)[0],
      );
    }
  });
});
