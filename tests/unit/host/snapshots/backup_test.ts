import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { BackupReader } from "../../../../src/codec/backup_format.ts";
import { SnapshotFrameReader } from "../../../../src/codec/snapshot_frames.ts";
import { readSessions } from "../../../../src/rsm/session_snapshot.ts";
import type { SnapshotSource } from "../../../../src/contracts/state_machine.ts";
import { behind, holdAt } from "../../../support/host/behind.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  lines,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import {
  codeAndOutcome,
  isolate,
  lose,
} from "../../../support/host/outcomes.ts";
import type { GroupBackup } from "../../../../src/host/snapshots/backup.ts";

/** Returns the lines of the journal in a backup. */
async function readLines(backup: GroupBackup): Promise<readonly string[]> {
  const reader = await BackupReader.open(backup.chunks());
  assertEquals(reader.manifest, backup.manifest);
  const frames = new SnapshotFrameReader(reader.chunks());
  const { index } = await readSessions(frames);
  assertEquals(index, backup.manifest.index);
  const journal = new Journal();
  await journal.restore(frames.rest());
  assert(reader.digest !== null);
  return journal.lines;
}

/** Reads a backup while the clock runs. */
function read(world: World, backup: GroupBackup): Promise<readonly string[]> {
  return world.value(readLines(backup));
}

/** A journal that counts how often its snapshots are released. */
class CountedJournal extends Journal {
  releaseCount = 0;

  override snapshot(): SnapshotSource {
    const source = super.snapshot();
    return {
      chunks: () => source.chunks(),
      release: () => {
        this.releaseCount++;
      },
    };
  }
}

describe("group.backup()", () => {
  it("rejects on a member that has not joined its group yet", () =>
    withWorld(1, async (world) => {
      const joining = await world.member(1, new Journal(), {
        join: true,
        members: [],
      });
      for (const consistency of ["linearizable", "stale"] as const) {
        const error = await world.error(joining.backup({ consistency }));
        assertEquals(codeAndOutcome(error)[0], "notMember");
      }
    }));

  it("includes every write acknowledged before the call, even if a follower makes the backup", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await world.ledGroup();
      // The follower receives the entries, but learns late that they are
      // committed.
      lose(world, leader, "heartbeat");
      await write(world, leader, lines("a", 20));
      const backup = await world.value(follower.backup());
      world.network.heal();
      assertEquals(await read(world, backup), lines("a", 20));
      const { manifest } = backup;
      assertEquals([manifest.deployment, manifest.group], ["tests", 1]);
      assertEquals(manifest.conf.voters, [1, 2, 3]);
      assertEquals(manifest.term, leader.status().term);
    }));

  it("does not include writes after the call, even if they happen before the backup is read", () =>
    withWorld(1, async (world) => {
      const { leader: member } = await world.ledGroup();
      await write(world, member, lines("a", 5));
      const backup = await world.value(member.backup());
      await write(world, member, lines("b", 5));
      assertEquals(await read(world, backup), lines("a", 5));
      assertEquals(member.status().appliedIndex, backup.manifest.index + 5);
    }));

  it("waits until a running apply() call has finished", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember();
      const asked = watch(member.backup({ consistency: "stale" }));
      await world.settle();
      assertEquals(asked().type, "pending");
      assertEquals(member.pendingCount, 2);
      machine.pass();
      await world.value(proposal);
      const backup = await world.value(asked);
      assertEquals(await read(world, backup), ["a"]);
    }));

  it("waits until the state of a received snapshot is restored (H68)", () =>
    withWorld(3, async (world) => {
      const { follower, written } = await behind(world);
      const disk = world.disk(follower.id);
      holdAt(disk, "committed");
      world.network.heal();
      await world.until("the data is stored", () => disk.hold);
      await world.advance(300);
      const asked = watch(follower.backup({ consistency: "stale" }));
      await world.advance(300);
      assertEquals(asked().type, "pending");
      disk.release();
      const backup = await world.value(asked);
      assertEquals(await read(world, backup), written);
    }));

  it('rejects without a quorum, except with `consistency: "stale"`', () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup();
      await write(world, leader, ["a"]);
      isolate(world, leader);
      await world.advance(3_000);
      const error = await world.error(leader.backup({ timeoutMs: 500 }));
      assertEquals(codeAndOutcome(error), ["noLeader", undefined]);
      const backup = await world.value(leader.backup({ consistency: "stale" }));
      assertEquals(await read(world, backup), ["a"]);
    }));

  it("rejects on abort, at the deadline and when the member stops (H124)", () =>
    withWorld(1, async (world) => {
      const { member, machine, proposal } = await world.busyMember();
      const stale = { consistency: "stale" } as const;
      const controller = new AbortController();
      const { signal } = controller;
      const aborted = watch(member.backup({ ...stale, signal }));
      await world.settle();
      controller.abort(new Error("enough"));
      await world.settle();
      assertEquals(aborted().type, "rejected");
      const late = await world.error(
        member.backup({ ...stale, timeoutMs: 200 }),
      );
      assertEquals(codeAndOutcome(late), ["timeout", undefined]);
      const orphan = watch(member.backup(stale));
      await world.settle();
      const stopping = watch(member.stop());
      await world.error(orphan);
      machine.pass();
      await world.value(stopping);
      await world.outcome(proposal);
      assertEquals(member.pendingCount, 0);
      const after = await world.error(member.backup());
      assertEquals(codeAndOutcome(after), ["stopped", undefined]);
    }));

  it("releases the captured state exactly once, whether the caller reads all of it, a part or nothing", () =>
    withWorld(1, async (world) => {
      const machine = new CountedJournal();
      const member = await world.member(1, machine);
      await world.leader([member]);
      await write(world, member, lines("a", 3));
      const whole = await world.value(member.backup());
      await read(world, whole);
      whole.release();
      assertEquals(machine.releaseCount, 1);
      const part = await world.value(member.backup());
      for await (const _ of part.chunks()) break;
      assertEquals(machine.releaseCount, 2);
      const unread = await world.value(member.backup());
      unread.release();
      assertEquals(machine.releaseCount, 3);
    }));

  it("reads from the machine only as fast as the caller reads", () =>
    withWorld(1, async (world) => {
      const machine = new Journal();
      const member = await world.member(1, machine);
      await world.leader([member]);
      let drawn = 0;
      machine.snapshot = () => ({
        async *chunks() {
          for (; drawn < 1_000; drawn++) {
            await Promise.resolve();
            yield new Uint8Array(100_000);
          }
        },
      });
      const backup = await world.value(member.backup());
      const chunks = backup.chunks();
      for (let count = 1; count <= 100; count++) {
        await world.value(chunks.next());
        assert(drawn <= count, `${drawn} chunks were read instead of ${count}`);
      }
      await chunks.return();
    }));

  it("ends with an error if the machine's stream breaks", () =>
    withWorld(1, async (world) => {
      const machine = new Journal();
      const member = await world.member(1, machine);
      await world.leader([member]);
      machine.snapshot = () => ({
        // deno-lint-ignore require-yield
        async *chunks() {
          await Promise.resolve();
          throw new Error("the source broke");
        },
      });
      const backup = await world.value(member.backup());
      await assertRejects(() => read(world, backup), Error, "the source broke");
      assertEquals(member.status().stopped, null);
    }));
});
