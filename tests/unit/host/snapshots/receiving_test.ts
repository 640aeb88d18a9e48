import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertRejects,
} from "@std/assert";
import type { SnapshotTransfer } from "../../../../src/contracts/transport.ts";
import {
  behind,
  caughtUp,
  createTransfer,
  holdAt,
  inject,
} from "../../../support/host/behind.ts";
import { lines, watch, withWorld, write } from "../../../support/host/world.ts";
import { isolate } from "../../../support/host/outcomes.ts";

describe("a received snapshot", () => {
  it("is ignored but acknowledged if its entries are committed (H63)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const old = await createTransfer(world, scene);
      world.network.heal();
      await caughtUp(world, leader, follower);
      await write(world, leader, ["b"]);
      await caughtUp(world, leader, follower);
      const before = follower.status();
      const sent = world.network.sent.length;
      await assertRejects(
        () => world.value(inject(world, scene, old)),
        Error,
        "this member has committed index",
      );
      assertEquals(follower.status().appliedIndex, before.appliedIndex);
      assertEquals(follower.status().snapshotIndex, before.snapshotIndex);
      const answers = world.network.sent.slice(sent).filter(({ envelopes }) =>
        envelopes.some(({ message }) =>
          message.type === "appendEntriesResponse" &&
          message.from === follower.id &&
          message.index === before.commitIndex
        )
      );
      assert(answers.length > 0);
      const machine = await world.value(
        follower.read(null, { consistency: "stale" }),
      );
      assertEquals(machine, [...written, "b"]);
    }));

  it("is refused from a deposed leader, a wrong address or an unknown group (H131)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower } = scene;
      const disk = world.disk(follower.id);
      const { address } = world.place(follower.id);
      const refusals: [Partial<SnapshotTransfer>, string, string][] = [
        [{}, "elsewhere:1", "wrongAddress"],
        [{ to: 7 }, "", "wrongReceiver"],
        [{ from: follower.id }, address, "unknownSender"],
        [{ group: 9 }, "", "is not running on this host"],
        [{ term: 0 }, "", "is lower than"],
      ];
      for (const [changes, from, why] of refusals) {
        const transfer = await createTransfer(world, scene, changes);
        const attempt = inject(world, scene, transfer, from || undefined);
        await assertRejects(() => world.value(attempt), Error, why);
      }
      assertEquals(disk.snapshotEvents, []);
      const ignored = world.place(follower.id).events.filter(({ type }) =>
        type === "ignored"
      );
      assertEquals(ignored.length, 4);
    }));

  it("is refused before it is stored if no correct leader could have sent it", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower } = scene;
      const good = await createTransfer(world, scene);
      const conf = { ...good.meta.conf, voters: [1, 2, 2] };
      const changes: Partial<SnapshotTransfer>[] = [
        { meta: { ...good.meta, conf } },
        { meta: { ...good.meta, term: good.term + 1 } },
      ];
      for (const change of changes) {
        await assertRejects(
          () => world.value(inject(world, scene, { ...good, ...change })),
          Error,
          "its term or its configuration is invalid",
        );
      }
      assertEquals(world.disk(follower.id).snapshotEvents, []);
      assertEquals(follower.status().stopped, null);
    }));

  it("is refused before it is stored if it comes from a second leader of the term", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower, leader, members } = scene;
      const other = members.find((it) => it !== leader && it !== follower);
      assert(other !== undefined);
      const transfer = await createTransfer(world, scene, { from: other.id });
      const { address } = world.place(other.id);
      await assertRejects(
        () => world.value(inject(world, scene, transfer, address)),
        Error,
        `member ${leader.id} leads term ${transfer.term}`,
      );
      assertEquals(world.disk(follower.id).snapshotEvents, []);
    }));

  it("is not installed if it contradicts a committed entry (H64)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower, leader } = scene;
      const term = leader.status().term + 1;
      const transfer = await createTransfer(world, scene, { term });
      const { commitIndex: index } = follower.status();
      const meta = { ...transfer.meta, index, term };
      const state = watch(inject(world, scene, { ...transfer, meta }));
      await world.until("the transfer ends", () => state().type !== "pending");
      const { commitIndex, stopped } = follower.status();
      assertEquals([commitIndex, stopped?.code], [index, "logConflict"]);
      assertEquals(world.disk(follower.id).snapshotEvents, []);
    }));

  it("is not stored if its term is older than a committed entry's (H145)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower } = scene;
      const transfer = await createTransfer(world, scene);
      const meta = { ...transfer.meta, term: 0 };
      await world.error(inject(world, scene, { ...transfer, meta }));
      assertEquals(follower.status().stopped?.code, "logConflict");
      assertEquals(world.disk(follower.id).snapshotEvents, []);
    }));

  it("replaces an older one that is still being received (H73)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const disk = world.disk(follower.id);
      disk.holdsChunks = true;
      const first = watch(
        inject(world, scene, await createTransfer(world, scene)),
      );
      await world.settle();
      await write(world, leader, ["b"]);
      await world.value(leader.snapshot());
      const transfer = await createTransfer(world, scene);
      const second = watch(inject(world, scene, transfer));
      await world.settle();
      disk.releaseChunks();
      await world.until(
        "both transfers have ended",
        () => first().type !== "pending" && second().type !== "pending",
      );
      assertEquals(first().type, "rejected");
      assertEquals(second().type, "resolved");
      assertEquals(follower.status().snapshotIndex, transfer.meta.index);
      world.network.heal();
      await caughtUp(world, leader, follower);
      const lines = follower.read(null, { consistency: "stale" });
      assertEquals(await world.value(lines), [...written, "b"]);
    }));

  it("is refused while a newer one is being received (H73)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower } = scene;
      const older = await createTransfer(world, scene);
      await write(world, leader, ["b"]);
      await world.value(leader.snapshot());
      const disk = world.disk(follower.id);
      disk.holdsChunks = true;
      const newer = await createTransfer(world, scene);
      const first = watch(inject(world, scene, newer));
      await world.settle();
      await assertRejects(
        () => world.value(inject(world, scene, older)),
        Error,
        "a newer snapshot is arriving",
      );
      disk.releaseChunks();
      await world.value(first);
      assertEquals(follower.status().snapshotIndex, newer.meta.index);
    }));

  it("waits while another one is being installed (H73)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const disk = world.disk(follower.id);
      holdAt(disk, "committed");
      const first = watch(
        inject(world, scene, await createTransfer(world, scene)),
      );
      await world.until(
        "the first snapshot is being installed",
        () => disk.hold,
      );
      await write(world, leader, ["b"]);
      await world.value(leader.snapshot());
      const transfer = await createTransfer(world, scene);
      const second = watch(inject(world, scene, transfer));
      await world.advance(200);
      assertEquals([first().type, second().type], ["pending", "pending"]);
      disk.release();
      await world.value(second);
      assertEquals(first().type, "resolved");
      assertEquals(follower.status().snapshotIndex, transfer.meta.index);
      const lines = follower.read(null, { consistency: "stale" });
      assertEquals(await world.value(lines), [...written, "b"]);
    }));

  it("is cancelled if the sending leader is replaced before the transfer ends (H65)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower } = scene;
      const { bulk } = world.network;
      bulk.isHeld = true;
      const coming = watch(
        inject(world, scene, await createTransfer(world, scene)),
      );
      await world.settle();
      const other = [1, 2, 3].find((id) =>
        id !== leader.id && id !== follower.id
      );
      await world.value(leader.transferLeadership(other));
      world.network.heal();
      const error = await world.error(coming);
      assertInstanceOf(error, Error);
      assert(/is lower than|a newer/.test(error.message));
    }));

  it("lets the member take its own snapshot after the transfer has failed (H72)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, members } = await world.ledGroup({
        snapshots: { entries: 10, trailing: 0 },
      });
      const disk = world.disk(follower.id);
      disk.holdsChunks = true;
      await write(world, leader, lines("a", 10));
      await world.until(
        "the member's own snapshot started",
        () => disk.snapshotEvents.includes("open"),
      );
      isolate(world, follower);
      await write(world, leader, lines("b", 10));
      await world.value(leader.snapshot());
      const scene = { leader, follower, members, written: [] };
      const { bulk } = world.network;
      bulk.breaks = () => true;
      const coming = watch(
        inject(world, scene, await createTransfer(world, scene)),
      );
      await world.settle();
      disk.releaseChunks();
      await world.error(coming);
      await world.until(
        "the member's own snapshot is taken",
        () => follower.status().snapshotIndex > 0,
      );
      const { appliedIndex, snapshotIndex } = follower.status();
      assertEquals(snapshotIndex, appliedIndex);
      // The member started its own snapshot, then received the leader's
      // snapshot, and then started its own snapshot again.
      const begun = disk.snapshotEvents.filter((event) => event === "open");
      assertEquals(begun.length, 3);
    }));

  it("replaces the member's own snapshot (H73)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower } = scene;
      const disk = world.disk(follower.id);
      disk.holdsChunks = true;
      const own = watch(follower.snapshot());
      await world.settle();
      const transfer = await createTransfer(world, scene);
      const coming = watch(inject(world, scene, transfer));
      await world.settle();
      disk.releaseChunks();
      await world.value(coming);
      await world.settle();
      assertEquals(own(), { type: "resolved", value: transfer.meta.index });
      const commits = disk.snapshotEvents.filter((it) => it === "commit");
      assertEquals(commits.length, 1);
    }));

  it("is kept if the member stops, so that a later transfer can resume (H66)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { follower } = scene;
      world.network.bulk.isHeld = true;
      const coming = watch(
        inject(world, scene, await createTransfer(world, scene)),
      );
      await world.settle();
      await world.value(follower.stop());
      await world.settle();
      assertEquals(coming().type, "rejected");
      const events = world.disk(follower.id).snapshotEvents;
      assertEquals(events, ["open", "suspend", "abort"]);
    }));
});
