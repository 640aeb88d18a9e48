import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import {
  behind,
  caughtUp,
  DelayedJournal,
  holdAt,
  type Scene,
  storedIndex,
  transfers,
} from "../../../support/host/behind.ts";
import { SlowJournal } from "../../../support/host/machines.ts";
import {
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { isolate } from "../../../support/host/outcomes.ts";
import { present } from "../../../support/present.ts";

describe("a member that receives a snapshot", () => {
  it("answers no read from the old state after its log was replaced (H93)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower, written } = scene;
      const disk = world.disk(follower.id);
      holdAt(disk, "committed");
      world.network.heal();
      await world.until("the data is stored", () => disk.hold);
      const read = watch(follower.read(null));
      await world.advance(300);
      const stale = follower.read(null, { consistency: "stale" });
      assertEquals(await world.value(stale), ["first"]);
      assertEquals(read().type, "pending");
      disk.release();
      assertEquals(await world.value(read), written);
    }));

  it("restores it only once, even if the leader times out meanwhile", () =>
    withWorld(3, async (world) => {
      const machines = [1, 2, 3].map(() => new DelayedJournal());
      const { follower, leader, written } = await behind(world, machines);
      const machine = machines[follower.id - 1];
      assert(machine !== undefined);
      let restores = 0;
      let finish = () => {};
      machine.onRestore = () => {
        restores++;
        return new Promise((resolve) => finish = resolve);
      };
      world.network.heal();
      await world.until("the restore begins", () => restores === 1);
      for (const line of lines("b", 7)) {
        await write(world, leader, [line]);
        written.push(line);
        await world.value(leader.snapshot());
        await world.advance(20_000);
      }
      finish();
      assertEquals(await world.value(follower.read(null)), written);
      assertEquals(restores, 1);
    }));

  it("finishes a running apply() call, drops the queued entries, and then restores the snapshot (H67)", () =>
    withWorld(3, async (world) => {
      const slow = new SlowJournal();
      const members: TestGroup[] = [];
      for (const id of [1, 2]) {
        members.push(
          await world.member(id, new DelayedJournal(), NOTHING_TRAILS),
        );
      }
      const follower = await world.member(3, slow, NOTHING_TRAILS);
      const leader = await world.leader(members);
      const first = lines("a", 3);
      await write(world, leader, first);
      await world.until("an apply started", () => slow.applyCount === 1);
      await write(world, leader, ["b"]);
      await world.until(
        "the follower has the commit index",
        () => follower.status().commitIndex === leader.status().commitIndex,
      );
      isolate(world, follower);
      await write(world, leader, ["c"]);
      const index = await world.value(leader.snapshot());
      world.network.heal();
      const [transfer] = await transfers(world);
      await world.advance(500);
      assertEquals([transfer?.state, slow.lines], ["running", []]);
      slow.pass();
      await world.until(
        "the snapshot is restored",
        () => follower.status().snapshotIndex === index,
      );
      assertEquals(slow.lines, [...first, "b", "c"]);
      assertEquals(slow.applyCount, 1);
      const more = write(world, leader, ["d"]);
      await world.until("an apply started", () => slow.applyCount === 2);
      slow.pass();
      await more;
      await world.settle();
      assertEquals(slow.lines, [...first, "b", "c", "d"]);
      assertEquals(follower.status().stopped, null);
    }));

  it("takes no snapshot while it restores one (H68, H73)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower } = scene;
      const index = leader.status().snapshotIndex;
      const slow = new DelayedJournal();
      let pass = () => {};
      let isRestoring = false;
      slow.onRestore = () => {
        isRestoring = true;
        return new Promise((resolve) => {
          pass = resolve;
        });
      };
      await world.crash(follower.id);
      const again = await world.restart(follower.id, slow, NOTHING_TRAILS);
      world.network.heal();
      await world.until("the restore started", () => isRestoring);
      const disk = world.disk(follower.id);
      const before = disk.snapshotEvents.length;
      await write(world, leader, ["b"]);
      const forced = watch(again.snapshot());
      await world.advance(500);
      pass();
      assertEquals(await world.value(forced), index);
      assertEquals(disk.snapshotEvents.slice(before), []);
    }));

  it("does not compact to its own, older snapshot at any point of the installation", async () => {
    for (let microtasks = 0; microtasks < 20; microtasks += 2) {
      await withWorld(3, async (world) => {
        const members = [
          await world.member(1, new DelayedJournal(), NOTHING_TRAILS),
          await world.member(2, new DelayedJournal(), NOTHING_TRAILS),
        ];
        // Only this member keeps trailing entries, which it can drop later.
        const follower = await world.member(3, new DelayedJournal());
        const leader = await world.leader(members);
        await write(world, leader, ["a"]);
        await caughtUp(world, leader, follower);
        await world.value(follower.snapshot());
        isolate(world, follower);
        await write(world, leader, ["b", "c"]);
        await world.value(leader.snapshot());
        // Both a purge and the host's limit on logs can compact at any time.
        const { snapshots } = present(LocalGroup.memberOf(follower));
        const compactSoon = async () => {
          for (let left = microtasks; left > 0; left--) await Promise.resolve();
          const wait = { deadline: Infinity, signal: undefined };
          await snapshots.purge(wait, () => Promise.resolve());
        };
        world.disk(follower.id).onSnapshot = (event) => {
          if (event === "committed") watch(compactSoon());
        };
        world.network.heal();
        await world.advance(2_000);
        assertEquals(follower.status().stopped, null);
        assertEquals(await world.value(follower.read(null)), ["a", "b", "c"]);
      });
    }
  });
});

describe("a member that crashes while it receives a snapshot", () => {
  const stages: Readonly<
    Record<string, (world: World, scene: Scene) => Promise<void>>
  > = {
    "while the data arrives": async (world) => {
      const { bulk } = world.network;
      bulk.isHeld = true;
      world.network.heal();
      await transfers(world);
      bulk.step();
      await world.settle();
      bulk.step();
      await world.settle();
      assert((bulk.running[0]?.chunkCount ?? 0) > 0);
    },
    "before the data is durable": async (world, { follower }) => {
      const disk = world.disk(follower.id);
      holdAt(disk, "commit");
      world.network.heal();
      await world.until("all data is written", () => disk.hold);
      await world.advance(200);
      assertEquals(disk.snapshotEvents.includes("committed"), false);
    },
    "before the log is replaced": async (world, { follower }) => {
      const disk = world.disk(follower.id);
      holdAt(disk, "committed");
      world.network.heal();
      await world.until("the data is stored", () => disk.hold);
      await world.advance(200);
      assertEquals(follower.status().snapshotIndex, 0);
    },
  };

  for (const [stage, arrive] of Object.entries(stages)) {
    it(`restarts with its old state and catches up if it crashes ${stage} (H54, H65)`, () =>
      withWorld(3, async (world) => {
        const scene = await behind(world);
        const { leader, follower, written } = scene;
        await arrive(world, scene);
        await world.crash(follower.id);
        assertEquals(await storedIndex(world, follower), 0);
        world.network.bulk.release();
        const machine = new DelayedJournal();
        const again = await world.restart(
          follower.id,
          machine,
          NOTHING_TRAILS,
        );
        assertEquals(again.status().snapshotIndex, 0);
        await caughtUp(world, leader, again);
        assertEquals(machine.lines, written);
        assertEquals(world.network.bulk.transfers.at(-1)?.state, "taken");
      }));
  }

  it("restores its machine from the snapshot if the log was already replaced (H54)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, written } = await behind(world);
      const index = leader.status().snapshotIndex;
      const slow = new DelayedJournal();
      let isRestoring = false;
      let pass = () => {};
      slow.onRestore = () => {
        isRestoring = true;
        return new Promise((resolve) => {
          pass = resolve;
        });
      };
      await world.crash(follower.id);
      await world.restart(follower.id, slow, NOTHING_TRAILS);
      world.network.heal();
      await world.until("the restore started", () => isRestoring);
      const died = world.crash(follower.id);
      pass();
      await died;
      assertEquals(await storedIndex(world, follower), index);
      const machine = new DelayedJournal();
      const again = await world.restart(follower.id, machine, NOTHING_TRAILS);
      assertEquals(again.status().snapshotIndex, index);
      assertEquals(again.status().appliedIndex, index);
      await caughtUp(world, leader, again);
      assertEquals(machine.lines, written);
    }));
});
