/**
 * Machines that fail to capture, stream or restore their state. Such a failure
 * must stop the member only if the machine is partly restored.
 */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStrictEquals,
} from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { SnapshotSource } from "../../../../src/contracts/state_machine.ts";
import type { GroupEvent } from "../../../../src/contracts/status.ts";
import { caughtUp, DelayedJournal } from "../../../support/host/behind.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  collectEvents,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  withWorld,
  write,
} from "../../../support/host/world.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";
import { assertMentions } from "../../../support/messages.ts";

type Step = "snapshot" | "chunks" | "restore";

/** A journal that fails at one step until `failsAt` is reset. */
class Fragile extends Journal {
  readonly thrown = new Error("it broke");
  failsAt: Step | null;
  /** Number of requested snapshots. */
  snapshotCount = 0;
  /** Number of snapshots that were not released yet. */
  heldCount = 0;

  constructor(failsAt: Step | null = null) {
    super();
    this.failsAt = failsAt;
  }

  override snapshot(): SnapshotSource {
    this.snapshotCount++;
    if (this.failsAt === "snapshot") throw this.thrown;
    this.heldCount++;
    const source = super.snapshot();
    return {
      chunks: () => this.#chunks(source),
      release: () => void this.heldCount--,
    };
  }

  override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    if (this.failsAt === "restore") throw this.thrown;
    await super.restore(chunks);
  }

  async *#chunks(source: SnapshotSource): AsyncGenerator<Uint8Array> {
    for await (const chunk of source.chunks()) {
      yield chunk;
      if (this.failsAt === "chunks") throw this.thrown;
    }
  }
}

function problemsIn(events: readonly GroupEvent[]): GroupEvent[] {
  return events.filter(({ type }) => type === "snapshotProblem");
}

/** Checks that a member still works after its machine has failed. */
async function assertServes(
  world: Parameters<typeof write>[0],
  member: TestGroup,
  written: readonly string[],
): Promise<void> {
  await write(world, member, ["on"]);
  assertEquals(await world.value(member.read(null)), [...written, "on"]);
  assertEquals(member.status().stopped, null);
}

for (const step of ["snapshot", "chunks"] as const) {
  describe(`a machine whose ${step}() throws`, () => {
    it("does not stop its member, which reports the problem, keeps the log and tries again", () =>
      withWorld(1, async (world) => {
        const machine = new Fragile(step);
        const member = await world.member(1, machine, {
          snapshots: { entries: 10, trailing: 0 },
        });
        await world.leader([member]);
        const { events, stop, ended } = collectEvents(member);
        const written = lines("a", 10);
        await write(world, member, written);
        await world.until(
          "the problem is reported",
          () => problemsIn(events).length > 0,
        );
        const [problem] = problemsIn(events);
        assert(problem?.type === "snapshotProblem");
        const { code, index, reason, cause } = problem;
        const { appliedIndex } = member.status();
        assertEquals([code, index], ["machineFailed", appliedIndex]);
        assertMentions(reason, `index ${index}`, "it broke");
        assertStrictEquals(cause, machine.thrown);
        const reasons = [
          `snapshotFailed: cannot take a snapshot, so the log grows until you fix the cause: ${reason}`,
        ];
        assertEquals(member.explain(), { serving: true, reasons });
        await assertServes(world, member, written);
        const { firstIndex, snapshotIndex } = member.status();
        assertEquals([firstIndex, snapshotIndex], [1, 0]);
        machine.failsAt = null;
        // The snapshot must succeed without further writes.
        await world.until(
          "the snapshot is taken",
          () => member.status().snapshotIndex > 0,
        );
        await world.settle();
        assert(member.status().firstIndex > 1);
        assertEquals(member.explain().reasons, []);
        assertEquals(machine.heldCount, 0);
        stop();
        await ended;
      }));

    it("is retried with backoff", () =>
      withWorld(1, async (world) => {
        const machine = new Fragile(step);
        const member = await world.member(1, machine, {
          snapshots: { entries: 10 },
        });
        await world.leader([member]);
        await write(world, member, lines("a", 10));
        const counts: number[] = [];
        for (let minute = 0; minute < 3; minute++) {
          const before = machine.snapshotCount;
          await world.advance(60_000);
          counts.push(machine.snapshotCount - before);
        }
        const [first = 0, second = 0, third = 0] = counts;
        assert(first > second && second >= third, `${counts}`);
        assert(first < 10, `${counts}`);
      }));

    it("is retried while the group is quiesced, but not after the member has stopped", () =>
      withWorld(1, async (world) => {
        const machine = new Fragile(step);
        const options = {
          snapshots: { entries: 10 },
          tuning: { quiesceTicks: 20 },
        };
        const member = await world.member(1, machine, options);
        await world.leader([member]);
        await write(world, member, lines("a", 10));
        await world.until("the group quiesces", () => member.status().quiesced);
        machine.failsAt = null;
        await world.until(
          "the snapshot is taken",
          () => member.status().snapshotIndex > 0,
        );
        assertEquals(member.status().quiesced, true);
        assertEquals(world.clock.timerCount, 0);
        machine.failsAt = step;
        await write(world, member, lines("b", 10));
        await world.until("the group quiesces", () => member.status().quiesced);
        assertEquals(world.clock.timerCount, 1);
        await world.value(member.stop());
        assertEquals(world.clock.timerCount, 0);
      }));

    it("makes group.snapshot() reject, while other calls still succeed", () =>
      withWorld(1, async (world) => {
        const machine = new Fragile(step);
        const member = await world.member(1, machine, NOTHING_TRAILS);
        await world.leader([member]);
        await write(world, member, ["a"]);
        const error = await world.error(member.snapshot());
        assertInstanceOf(error, RaftError);
        assertEquals(error.code, "machineFailed");
        assertStrictEquals(error.cause, machine.thrown);
        assertEquals(machine.heldCount, 0);
        await assertServes(world, member, ["a"]);
        assertEquals(member.explain().reasons.length, 1);
        machine.failsAt = null;
        // The member tries again without another call.
        await world.until(
          "the problem is over",
          () => member.explain().reasons.length === 0,
        );
        const index = await world.value(member.snapshot());
        assertEquals(index, member.status().appliedIndex);
      }));

    it("makes a backup fail, and the member continues", () =>
      withWorld(1, async (world) => {
        const machine = new Fragile(step);
        const member = await world.member(1, machine);
        await world.leader([member]);
        await write(world, member, ["a"]);
        const draw = async () => {
          const backup = await member.backup();
          for await (const _ of backup.chunks());
        };
        const error = await world.error(draw());
        assertInstanceOf(error, RaftError);
        assertEquals(error.code, "machineFailed");
        assertStrictEquals(error.cause, machine.thrown);
        assertEquals(machine.heldCount, 0);
        await assertServes(world, member, ["a"]);
      }));

    it("does not disturb a backup in progress", () =>
      withWorld(1, async (world) => {
        const machine = new Fragile();
        const member = await world.member(1, machine);
        await world.leader([member]);
        await write(world, member, ["a"]);
        const backup = await world.value(member.backup());
        machine.failsAt = step;
        assertEquals(
          codeAndOutcome(await world.error(member.snapshot()))[0],
          "machineFailed",
        );
        machine.failsAt = null;
        let byteCount = 0;
        const draw = async () => {
          for await (const { length } of backup.chunks()) byteCount += length;
        };
        await world.value(draw());
        assert(byteCount > 0);
      }));

    it("delays a lagging follower while the leader's stored snapshot is damaged, but does not stop the group", () =>
      withWorld(3, async (world) => {
        const machines = [1, 2, 3].map(() => new Fragile());
        const { leader, follower } = await world.ledGroup({
          ...NOTHING_TRAILS,
          machines,
        });
        isolate(world, follower);
        await write(world, leader, lines("a", 20));
        await world.value(leader.snapshot());
        const { events, stop, ended } = collectEvents(leader);
        const machine = machines[leader.id - 1];
        assert(machine !== undefined);
        machine.failsAt = step;
        const disk = world.disk(leader.id);
        disk.isDamaged = true;
        world.network.heal();
        const codes = () =>
          problemsIn(events).map((event) =>
            event.type === "snapshotProblem" && event.code
          );
        await world.until(
          "both problems are reported",
          () =>
            codes().includes("corrupt") && codes().includes("machineFailed"),
        );
        await write(world, leader, ["on"]);
        disk.isDamaged = false;
        machine.failsAt = null;
        await caughtUp(world, leader, follower);
        assertEquals(leader.status().stopped, null);
        stop();
        await ended;
      }));
  });
}

describe("a snapshot source", () => {
  it("is reported if it yields anything but bytes, and no snapshot is stored", () =>
    withWorld(1, async (world) => {
      const machine = new Journal();
      const member = await world.member(1, machine, NOTHING_TRAILS);
      await world.leader([member]);
      await write(world, member, ["a"]);
      const text = (async function* () {
        yield* ["a text"];
      })();
      machine.snapshot = () =>
        Object.assign(Object.create(null), {
          chunks: () => text,
        });
      const error = await world.error(member.snapshot());
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "machineFailed");
      await assertServes(world, member, ["a"]);
    }));

  it("causes a snapshotProblem event if its release() throws, but the snapshot is stored", () =>
    withWorld(1, async (world) => {
      const machine = new Journal();
      const member = await world.member(1, machine, NOTHING_TRAILS);
      await world.leader([member]);
      await write(world, member, ["a"]);
      const { events, stop, ended } = collectEvents(member);
      const thrown = new Error("it clings");
      const { chunks } = machine.snapshot();
      machine.snapshot = () => ({
        chunks,
        release() {
          throw thrown;
        },
      });
      const index = await world.value(member.snapshot());
      assertEquals(member.status().snapshotIndex, index);
      await assertServes(world, member, ["a"]);
      const causes = problemsIn(events).map((event) =>
        event.type === "snapshotProblem" && event.cause
      );
      assertEquals(causes, [thrown]);
      stop();
      await ended;
    }));
});

describe("a snapshot that hangs", () => {
  it("is reported every minute while the group is quiesced, but not after the member has stopped", () =>
    withWorld(1, async (world) => {
      const options = {
        snapshots: { entries: 10 },
        tuning: { quiesceTicks: 20 },
      };
      const member = await world.member(1, new Journal(), options);
      await world.leader([member]);
      const { events } = collectEvents(member);
      const disk = world.disk(1);
      disk.holdsChunks = true;
      await write(world, member, lines("a", 10));
      await world.until("the group quiesces", () => member.status().quiesced);
      for (const count of [1, 2]) {
        await world.advance(60_000);
        assertEquals(problemsIn(events).length, count);
        assertEquals(member.status().quiesced, true);
      }
      disk.releaseChunks();
      await world.until(
        "the snapshot is taken",
        () => member.problems().length === 0,
      );
      assertEquals(world.clock.timerCount, 0);
      disk.holdsChunks = true;
      await write(world, member, lines("b", 10));
      await world.until("the group quiesces", () => member.status().quiesced);
      assertEquals(world.clock.timerCount, 1);
      await world.value(member.stop());
      assertEquals(world.clock.timerCount, 0);
    }));
});

describe("a machine whose restore() never ends", () => {
  it("does not prevent its host from stopping", () =>
    withWorld(3, async (world) => {
      const machines = [1, 2, 3].map(() => new DelayedJournal());
      const { leader, follower } = await world.ledGroup({
        ...NOTHING_TRAILS,
        machines,
      });
      isolate(world, follower);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      let isRestoring = false;
      for (const machine of machines) {
        machine.onRestore = () => {
          isRestoring = true;
          return new Promise(() => {});
        };
      }
      world.network.heal();
      await world.until("the restore started", () => isRestoring);
      const { host } = world.place(follower.id);
      await world.value(host.stop());
      assertEquals(follower.status().stopped?.code, "stopped");
    }));
});

describe("a machine whose restore() throws", () => {
  it("makes the start of its member fail, but a later start with another machine succeeds", () =>
    withWorld(1, async (world) => {
      const { leader: first } = await world.ledGroup(NOTHING_TRAILS);
      await write(world, first, ["a"]);
      await world.value(first.snapshot());
      await world.value(first.stop());
      const machine = new Fragile("restore");
      const error = await world.error(world.member(1, machine));
      assertInstanceOf(error, RaftError);
      assertEquals(error.code, "machineFailed");
      assertStrictEquals(error.cause, machine.thrown);
      const again = await world.member(1);
      await world.leader([again]);
      await assertServes(world, again, ["a"]);
    }));

  it("stops its own member, because the state is only partly replaced", () =>
    withWorld(3, async (world) => {
      const machines = [1, 2, 3].map(() => new Fragile());
      const { leader, follower } = await world.ledGroup({
        ...NOTHING_TRAILS,
        machines,
      });
      isolate(world, follower);
      const written = lines("a", 20);
      await write(world, leader, written);
      await world.value(leader.snapshot());
      const machine = machines[follower.id - 1];
      assert(machine !== undefined);
      machine.failsAt = "restore";
      world.network.heal();
      await world.until(
        "the follower stopped",
        () => follower.status().stopped !== null,
      );
      const { stopped } = follower.status();
      assertEquals(stopped?.code, "machineFailed");
      assertStrictEquals(stopped?.cause, machine.thrown);
      await assertServes(world, leader, written);
      const again = await world.member(follower.id, new Journal());
      await caughtUp(world, leader, again);
    }));
});
