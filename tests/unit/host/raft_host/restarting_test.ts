import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { CommittedCommand } from "../../../../src/contracts/state_machine.ts";
import { TOMBSTONE_GROUP } from "../../../../src/codec/host_records.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import { Journal } from "../../../support/host/machines.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import {
  addressOf,
  memberAt,
  type TestGroup,
  TICK_MS,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

/** Starts a group on host 1 whose only member has the given id. */
async function alone(world: World, id = 1): Promise<TestGroup> {
  const members = [{ id: id, address: addressOf(1) }];
  return await world.member(1, new Journal(), { id, members });
}

async function rejectionCode(
  world: World,
  promise: Promise<unknown>,
): Promise<string> {
  const error = await world.error(promise);
  assert(error instanceof RaftError, `${error}`);
  return error.code;
}

/** A journal that says which entries it has applied, as if it had its own disk. */
class StoredJournal extends Journal {
  appliedIndex = 0;

  override apply(entries: readonly CommittedCommand<string>[]) {
    this.appliedIndex = entries.at(-1)?.index ?? this.appliedIndex;
    return super.apply(entries);
  }
}

describe("a state machine with its own disk", () => {
  it("is refused if it has applied entries that are not in the log", () =>
    withWorld(1, async (world) => {
      const machine = new StoredJournal();
      const { host } = world.place(1);
      const group = await world.member(1, machine);
      await world.value(group.propose("a"));
      await world.value(group.stop());
      const again = await world.member(1, machine);
      await world.value(again.propose("b"));
      assertEquals(machine.lines, ["a", "b"]);
      await world.value(again.stop());
      await world.value(host.destroyGroup(1, { wholeGroup: true }));
      await assertRejects(
        () => world.member(1, machine),
        RaftError,
        "but the log ends at entry 0",
      );
      const replaced = await world.member(1, new StoredJournal());
      await world.value(replaced.propose("c"));
    }));
});

describe("a restarted member", () => {
  // Servers refuse calls until `ready` resolves, and probes read the status.
  for (const size of [3, 5]) {
    it(`reports readiness only once it has announced it, in a group of ${size}`, () =>
      withGroup(size, async ({ world, leader, members }) => {
        await world.value(leader.propose("a"));
        for (const member of members) {
          await world.value(member.stop());
          const again = await world.member(member.id);
          const inner = LocalGroup.memberOf(again);
          assert(inner !== undefined);
          const applySlice = inner.applySlice.bind(inner);
          let wasEarly = false;
          inner.applySlice = (now) => {
            applySlice(now);
            wasEarly ||= again.status().ready &&
              !inner.context.announcer.isReady;
          };
          await world.value(again.ready);
          assertEquals([wasEarly, again.status().ready], [false, true]);
        }
      }));
  }

  it("does not replace its stored configuration by an older one", () =>
    withWorld(3, async (world) => {
      const group = await alone(world);
      for (const id of [2, 3]) {
        const learner = { ...memberAt(id), role: "learner" } as const;
        await world.value(group.changeMembership({ add: [learner] }));
      }
      const { disk } = world.place(1);
      const newest = (await world.value(disk.stored()))?.conf;
      assertEquals(newest?.conf.learners, [2, 3]);
      disk.writes.length = 0;
      await world.restartHost(1);
      const again = await alone(world);
      await world.until("the member is ready", () => again.status().ready);
      assertEquals(again.status().conf, newest?.conf);
      const written = disk.writes.flatMap(({ batch }) =>
        batch.flatMap(({ conf }) => conf ?? [])
      );
      assertEquals(written, []);
    }));
});

describe("a stopped group", () => {
  it("starts again with all its data", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.value(leader.propose("a"));
      await world.value(leader.stop());
      assertEquals(world.place(leader.id).host.status().groupCount, 0);
      const again = await world.member(leader.id);
      const { term } = again.status();
      assert(term >= leader.status().term, "the member lost its term");
      await world.until("the member is ready", () => again.status().ready);
      await world.value(again.propose("b"));
      assertEquals(await world.value(again.read(null)), ["a", "b"]);
    }));

  it("stays in the list of groups until its data is destroyed", () =>
    withWorld(1, async (world) => {
      const { host } = world.place(1);
      const group = await alone(world);
      await world.value(group.stop());
      await world.settle();
      assertEquals(host.groups(), [1]);
      await world.value(host.destroyGroup(1));
      assertEquals(host.groups(), []);
    }));

  it("does not start again with the same machine", () =>
    withWorld(1, async (world) => {
      const machine = new Journal();
      const members = [memberAt(1)];
      const group = await world.member(1, machine, { members });
      await world.value(group.stop());
      const error = await world.error(world.member(1, machine, { members }));
      assert(error instanceof TypeError, `${error}`);
      await alone(world);
    }));

  it("does not start two groups with the same machine at the same time", () =>
    withWorld(1, async (world) => {
      const machine = new Journal();
      const members = [memberAt(1)];
      const starts = [1, 2].map((group) =>
        world.member(1, machine, { group, members })
      );
      const results = await world.value(Promise.allSettled(starts));
      const states = results.map(({ status }) => status).sort();
      assertEquals(states, ["fulfilled", "rejected"]);
    }));

  it("can be started again while its last write is still running", () =>
    withWorld(1, async (world) => {
      const group = await alone(world);
      await world.leader([group]);
      await world.value(group.propose("a"));
      const { disk } = world.place(1);
      disk.hold = true;
      const late = group.propose("b").catch(() => {});
      await world.settle();
      const stopped = group.stop();
      await world.advance(40 * TICK_MS);
      const starting = alone(world);
      await world.settle();
      disk.release();
      const again = await world.value(starting);
      await Promise.all([stopped, late]);
      await world.leader([again]);
      assertEquals(await world.value(again.read(null)), ["a", "b"]);
    }));

  it("continues from its snapshot", async () => {
    const disk = new MemoryDisk();
    await withWorld(1, async (world) => {
      const { host: first } = world.place(1);
      await world.value(first.stop());
      world.place(1).host = await world.startHost(addressOf(1), disk, []);
      const group = await alone(world);
      await world.leader([group]);
      for (const command of ["a", "b", "c"]) {
        await world.value(group.propose(command));
      }
      const index = await world.value(group.snapshot());
      await world.value(group.propose("d"));
      await world.value(group.stop());
      const again = await alone(world);
      assertEquals(again.status().snapshotIndex, index);
      await world.leader([again]);
      assertEquals(await world.value(again.read(null)), ["a", "b", "c", "d"]);
    });
  });

  it("can be started again after its machine has failed", () =>
    withWorld(1, async (world) => {
      const group = await alone(world);
      await world.leader([group]);
      await world.value(group.propose("a"));
      const { host } = world.place(1);
      const broken = await world.value(group.stop()).then(() =>
        world.member(1, new BrokenJournal(), {
          members: [memberAt(1)],
        })
      );
      await world.until(
        "the member stopped",
        () => host.status().groupCount === 0,
      );
      assertEquals(broken.status().stopped?.code, "machineFailed");
      const again = await alone(world);
      await world.leader([again]);
      assertEquals(await world.value(again.read(null)), ["a"]);
    }));

  it("cannot be started or destroyed while its machine is busy", () =>
    withWorld(1, async (world) => {
      const members = [memberAt(1)];
      const { member, machine, proposal } = await world.busyMember({ members });
      await world.value(member.stop());
      await world.error(proposal);
      const { host } = world.place(1);
      assertEquals(await rejectionCode(world, alone(world)), "groupRunning");
      assertEquals(
        await rejectionCode(world, host.destroyGroup(1)),
        "groupRunning",
      );
      machine.pass();
      await world.settle();
      const again = await alone(world);
      await world.leader([again]);
      assertEquals(await world.value(again.read(null)), ["a"]);
    }));

  it("cannot be started twice without a stop in between", () =>
    withWorld(1, async (world) => {
      await alone(world);
      assertEquals(await rejectionCode(world, alone(world)), "groupRunning");
    }));
});

describe("RaftHost.stop()", () => {
  it("waits for a starting member that restores its snapshot", async () => {
    const disk = new MemoryDisk();
    await withWorld(1, async (world) => {
      const place = world.place(1);
      await world.value(place.host.stop());
      place.host = await world.startHost(addressOf(1), disk, []);
      const group = await alone(world);
      await world.leader([group]);
      await world.value(group.propose("a"));
      await world.value(group.snapshot());
      await world.value(group.stop());
      const events: string[] = [];
      let release = () => {};
      const released = new Promise<void>((resolve) => release = resolve);
      const machine = new Journal();
      const restore = machine.restore.bind(machine);
      machine.restore = async (chunks) => {
        events.push("begins");
        await released;
        await restore(chunks);
        events.push("ends");
      };
      const starting = rejectionCode(
        world,
        world.member(1, machine, { members: [memberAt(1)] }),
      );
      await world.until("the restore begins", () => events.length === 1);
      const stopped = place.host.stop().then(() => events.push("stopped"));
      await world.settle();
      release();
      await world.value(stopped);
      assertEquals(events, ["begins", "ends", "stopped"]);
      assertEquals(await starting, "stopped");
    });
  });

  it("leaves no data of a group that was being created", () =>
    withWorld(1, async (world) => {
      const place = world.place(1);
      place.disk.hold = true;
      const starting = rejectionCode(world, alone(world));
      await world.settle();
      const stopped = place.host.stop();
      place.disk.release();
      await world.value(stopped);
      assertEquals(await starting, "stopped");
      place.host = await world.startHost(addressOf(1), place.disk, []);
      assertEquals(place.host.groups(), []);
    }));
});

describe("RaftHost.destroyGroup()", () => {
  it("deletes all data, so that a new group starts empty", () =>
    withWorld(1, async (world) => {
      const { disk, host } = world.place(1);
      const group = await alone(world);
      await world.leader([group]);
      await world.value(group.propose("a"));
      await world.value(group.stop());
      await world.value(host.destroyGroup(1, { wholeGroup: true }));
      assertEquals(await disk.groups(), []);
      const again = await alone(world);
      await world.leader([again]);
      assertEquals(await world.value(again.read(null)), []);
    }));

  it("never lets the destroyed member vote again (H80)", () =>
    withGroup(3, async ({ world, members, leader }) => {
      await world.value(leader.propose("a"));
      const id = leader.id === 3 ? 2 : 3;
      const place = world.place(id);
      await world.value(members[id - 1]?.stop() ?? Promise.reject());
      await world.value(place.host.destroyGroup(1));
      assertEquals(
        await rejectionCode(world, world.member(id)),
        "removedMember",
      );
      // The member cannot start after a restart of the process either.
      const again = world.restart(id);
      assertEquals(await rejectionCode(world, again), "removedMember");
      // The same host can run a new member with another id.
      await world.value(leader.changeMembership({ remove: [id] }));
      const other = await world.member(id, new Journal(), {
        id: 4,
        join: true,
        members: undefined,
      });
      const { address } = place;
      await world.value(
        leader.changeMembership({ add: [{ id: 4, address }] }),
      );
      await world.until("the new member is ready", () => other.status().ready);
      assertEquals(await world.value(other.read(null)), ["a"]);
    }));

  it("is completed at the next start if it was interrupted", () =>
    withWorld(1, async (world) => {
      const place = world.place(1);
      const group = await alone(world);
      await world.leader([group]);
      await world.value(group.stop());
      const groups = async () =>
        (await place.disk.groups()).map(({ group }) => group);
      place.disk.keepsGroups = true;
      await world.value(place.host.destroyGroup(1));
      assertEquals(await groups(), [1, TOMBSTONE_GROUP]);
      place.disk.keepsGroups = false;
      await world.restartHost(1);
      assertEquals(await groups(), [TOMBSTONE_GROUP]);
      assertEquals(await rejectionCode(world, alone(world)), "removedMember");
      await world.value(place.host.destroyGroup(1, { wholeGroup: true }));
      await alone(world);
    }));

  it("refuses a running group and invalid group numbers", () =>
    withWorld(1, async (world) => {
      const { host } = world.place(1);
      const group = await alone(world);
      assertEquals(
        await rejectionCode(world, host.destroyGroup(1)),
        "groupRunning",
      );
      await world.leader([group]);
      await world.value(group.propose("a"));
      for (const number of [0, 1.5, TOMBSTONE_GROUP]) {
        await assertRejects(() => host.destroyGroup(number), RangeError);
      }
      await world.value(host.destroyGroup(77));
    }));

  it("leaves no member, timer or task on the host", () =>
    withWorld(1, async (world) => {
      const { host } = world.place(1);
      const numbers = Array.from({ length: 50 }, (_, i) => i + 1);
      const members = [memberAt(1)];
      for (let round = 0; round < 2; round++) {
        const groups = [];
        for (const group of numbers) {
          groups.push(await world.member(1, new Journal(), { group, members }));
        }
        assertEquals(host.status().groupCount, numbers.length);
        await world.leader(groups);
        await world.value(Promise.all(groups.map((one) => one.propose("a"))));
        await world.value(Promise.all(groups.map((one) => one.stop())));
        await world.value(Promise.all(
          numbers.map((group) =>
            host.destroyGroup(group, { wholeGroup: true })
          ),
        ));
        assertEquals(host.status().groupCount, 0);
        assertEquals(await world.place(1).disk.groups(), []);
        assertEquals(world.clock.timerCount, 0);
      }
    }));
});

class BrokenJournal extends Journal {
  override apply(): never {
    throw new Error("This machine is broken");
  }
}
