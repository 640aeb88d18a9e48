/**
 * Tests snapshots that fail to arrive: the connection breaks, the disk is full,
 * or the stored snapshot is damaged. A transfer must resume if possible, and
 * must not be retried for ever (H56, H60, H65, H66).
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import type { GroupEvent } from "../../../../src/contracts/status.ts";
import {
  behind,
  caughtUp,
  DelayedJournal,
  type Scene,
} from "../../../support/host/behind.ts";
import {
  addressOf,
  collectEvents,
  lines,
  NOTHING_TRAILS,
  type TestGroup,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { isolate } from "../../../support/host/outcomes.ts";

/** Number of chunks after which a connection breaks. */
const CHUNKS_PER_CONNECTION = 2;

/** Makes every connection break after some chunks, until `heal` is called. */
function breakConnections(world: World): { heal: () => void } {
  const { bulk } = world.network;
  bulk.breaks = ({ chunkCount }) => chunkCount >= CHUNKS_PER_CONNECTION;
  return { heal: () => void (bulk.breaks = () => false) };
}

/** Waits until this number of transfers has failed. */
async function failures(world: World, count: number): Promise<void> {
  const { bulk } = world.network;
  await world.until(
    `${count} transfers failed`,
    () =>
      bulk.transfers.filter(({ state }) => state === "failed").length >= count,
  );
}

/** Checks that the machine of a member has every line. */
async function assertHolds(
  world: World,
  member: TestGroup,
  written: readonly string[],
): Promise<void> {
  const held = await world.value(member.read(null, { consistency: "stale" }));
  assertEquals(held, written);
}

/** Returns the number of chunks in the leader's snapshot. */
async function chunkCount(world: World, scene: Scene): Promise<number> {
  const storage = world.disk(scene.leader.id).storage();
  const reader = await storage.snapshotReader(1);
  assert(reader !== undefined);
  reader.release?.();
  return Math.ceil(reader.bytes / (64 << 10));
}

function problemsIn(events: readonly GroupEvent[]): string[] {
  return events.flatMap((event) =>
    event.type === "snapshotProblem" ? [`${event.code} ${event.index}`] : []
  );
}

describe("a snapshot whose connection breaks repeatedly", () => {
  it("arrives without sending any byte twice (H66)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const { bulk } = world.network;
      const total = await chunkCount(world, scene);
      assert(total > 3 * CHUNKS_PER_CONNECTION);
      breakConnections(world);
      world.network.heal();
      await caughtUp(world, leader, follower);
      await assertHolds(world, follower, written);
      const sent = bulk.transfers.reduce((sum, it) => sum + it.chunkCount, 0);
      assertEquals(sent, total);
      assert(bulk.transfers.length > 3, "the connection did not break");
      assertEquals(world.disk(leader.id).readerCount, 0);
    }));

  it("is given up at a purge, so that no old state arrives afterwards", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await behind(world);
      const line = breakConnections(world);
      world.network.heal();
      await failures(world, 1);
      const old = leader.status().snapshotIndex;
      await world.value(leader.purge());
      line.heal();
      await caughtUp(world, leader, follower);
      const taken = world.network.bulk.transfers
        .filter(({ state }) => state === "taken");
      assert(taken.length > 0);
      assert(taken.every(({ transfer }) => transfer.meta.index > old));
      assertEquals(world.disk(leader.id).readerCount, 0);
    }));

  it("resumes after a restart of its receiver", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const { bulk } = world.network;
      const total = await chunkCount(world, scene);
      const line = breakConnections(world);
      world.network.heal();
      await failures(world, 2);
      await world.crash(follower.id);
      line.heal();
      const again = await world.restart(
        follower.id,
        new DelayedJournal(),
        NOTHING_TRAILS,
      );
      world.network.heal();
      await caughtUp(world, leader, again);
      await assertHolds(world, again, written);
      const last = bulk.transfers.find(({ state }) => state === "taken");
      assert(last !== undefined && last.fromOffset > 0, "it did not resume");
      const sent = bulk.transfers.reduce((sum, it) => sum + it.chunkCount, 0);
      assert(
        sent <= total + CHUNKS_PER_CONNECTION,
        `${sent} of ${total} chunks`,
      );
    }));

  it("is sent completely, even if the leader takes a newer snapshot (H66)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const { bulk } = world.network;
      const line = breakConnections(world);
      world.network.heal();
      await failures(world, 1);
      const begun = bulk.transfers[0]?.transfer.meta.index ?? 0;
      await write(world, leader, ["b"]);
      const newer = await world.value(leader.snapshot());
      assert(newer > begun);
      await failures(world, 3);
      line.heal();
      await caughtUp(world, leader, follower);
      await assertHolds(world, follower, [...written, "b"]);
      const indexes = bulk.transfers.map(({ transfer }) => transfer.meta.index);
      assertEquals(new Set(indexes), new Set([begun]));
    }));

  it("is replaced by a newer snapshot if the log after the old one becomes too long (H66)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const { bulk } = world.network;
      bulk.breaks = ({ chunkCount }) => chunkCount >= 1;
      world.network.heal();
      await failures(world, 1);
      const begun = bulk.transfers[0]?.transfer.meta.index ?? 0;
      bulk.breaks = () => true;
      const more = lines("b", 6);
      for (const each of more) {
        await write(world, leader, [each]);
        await world.value(leader.snapshot());
      }
      bulk.breaks = () => false;
      await caughtUp(world, leader, follower);
      await assertHolds(world, follower, [...written, ...more]);
      const last = bulk.transfers.find(({ state }) => state === "taken");
      assert(last !== undefined && last.transfer.meta.index > begun);
      assertEquals(last.fromOffset, 0);
      assertEquals(world.disk(leader.id).readerCount, 0);
    }));
});

describe("a snapshot that the leader cannot deliver to a voter needed for quorum", () => {
  it("comes from another voter, which becomes leader", () =>
    withWorld(5, async (world) => {
      const { leader: first, members } = await world.ledGroup(NOTHING_TRAILS);
      // A learner has the lowest id, because it must not be asked to lead.
      if (first.id === 1) await world.value(first.transferLeadership(2));
      const leader = await world.leader(members);
      await world.value(leader.changeMembership({ demote: [1] }));
      const others = members.filter((it) => it !== leader && it.id !== 1);
      const [successor, receiver, down] = others;
      assert(successor !== undefined && receiver && down);
      isolate(world, receiver);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      world.network.bulk.breaks = ({ from }) => from === addressOf(leader.id);
      world.network.heal();
      isolate(world, down);
      const written = watch(leader.propose("b"));
      await world.until(
        "another voter leads",
        () => successor.status().role === "leader",
      );
      await caughtUp(world, successor, receiver);
      assertEquals(written().type, "resolved");
    }));

  it("makes the leader step down if an asymmetric partition prevents a leadership transfer", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await world.ledGroup(NOTHING_TRAILS);
      const [unheard, receiver] = members.filter((it) => it !== leader);
      assert(unheard && receiver);
      isolate(world, receiver);
      await write(world, leader, lines("a", 20));
      await world.value(leader.snapshot());
      const leaderAddress = addressOf(leader.id);
      world.network.bulk.breaks = ({ from }) => from === leaderAddress;
      world.network.heal();
      world.network.drop = ({ from, to }) =>
        from === addressOf(unheard.id) && to === leaderAddress;
      // The receiver's heartbeat responses satisfy check-quorum, but the leader
      // cannot commit this entry.
      watch(leader.propose("b"));
      await world.until(
        "the other voter leads",
        () => unheard.status().role === "leader",
      );
      await write(world, unheard, ["c"]);
    }));
});

describe("a member that starts from its snapshot", () => {
  it("releases the snapshot afterwards, so that it can be replaced", () =>
    withWorld(1, async (world) => {
      const member = await world.member(
        1,
        new DelayedJournal(),
        NOTHING_TRAILS,
      );
      await world.leader([member]);
      await write(world, member, ["a"]);
      await world.value(member.snapshot());
      await world.crash(1);
      const again = await world.restart(
        1,
        new DelayedJournal(),
        NOTHING_TRAILS,
      );
      await world.leader([again]);
      await assertHolds(world, again, ["a"]);
      assertEquals(world.disk(1).readerCount, 0);
    }));
});

describe("a stored snapshot that is found damaged when it is sent", () => {
  it("is reported and replaced by a new one for the follower (H60)", () =>
    withWorld(3, async (world) => {
      const scene = await behind(world);
      const { leader, follower, written } = scene;
      const disk = world.disk(leader.id);
      const { events, stop, ended } = collectEvents(leader);
      const index = leader.status().snapshotIndex;
      disk.isDamaged = true;
      disk.onSnapshot = (event) => {
        if (event === "committed") disk.isDamaged = false;
      };
      world.network.heal();
      await caughtUp(world, leader, follower);
      await assertHolds(world, follower, written);
      assertEquals(problemsIn(events), [`corrupt ${index}`]);
      const taken = events.filter((event) => event.type === "snapshot");
      assertEquals(taken.length, 1, "no new snapshot was taken");
      assertEquals(leader.status().stopped, null);
      assertEquals(disk.readerCount, 0);
      stop();
      await ended;
    }));
});

describe("a member without disk space for a snapshot", () => {
  it("continues, reports the problem, and takes a snapshot when there is space again (H56)", () =>
    withWorld(1, async (world) => {
      const options = { snapshots: { entries: 5, trailing: 0 } };
      const member = await world.member(1, new DelayedJournal(), options);
      await world.leader([member]);
      const disk = world.disk(1);
      const { events, stop, ended } = collectEvents(member);
      disk.isFull = true;
      await write(world, member, lines("a", 20));
      await world.until(
        "the problem is reported",
        () => problemsIn(events).length > 0,
      );
      await write(world, member, lines("b", 20));
      assertEquals(member.status().stopped, null);
      await world.advance(60_000);
      const tries = problemsIn(events).length;
      assert(tries > 1 && tries < 12, `${tries} attempts in a minute`);
      assertEquals(member.status().snapshotIndex, 0);
      disk.isFull = false;
      await world.advance(60_000);
      assertEquals(
        member.status().snapshotIndex,
        member.status().appliedIndex,
      );
      stop();
      await ended;
    }));

  it("rejects a snapshot() call, and tries again immediately at the next call", () =>
    withWorld(1, async (world) => {
      const member = await world.member(
        1,
        new DelayedJournal(),
        NOTHING_TRAILS,
      );
      await world.leader([member]);
      const disk = world.disk(1);
      await write(world, member, ["a"]);
      disk.isFull = true;
      const error = await world.error(member.snapshot());
      assert(isRaftError(error, "snapshotFailed"), String(error));
      disk.isFull = false;
      const index = await world.value(member.snapshot());
      assertEquals(index, member.status().appliedIndex);
    }));

  it("reports that it cannot store a received snapshot, and installs the snapshot when there is space again (H56)", () =>
    withWorld(3, async (world) => {
      const { leader, follower, written } = await behind(world);
      const disk = world.disk(follower.id);
      const { events, stop, ended } = collectEvents(follower);
      disk.isFull = true;
      world.network.heal();
      await world.until(
        "the problem is reported twice",
        () => problemsIn(events).length > 1,
      );
      assertEquals(follower.status().stopped, null);
      disk.isFull = false;
      await caughtUp(world, leader, follower);
      await assertHolds(world, follower, written);
      stop();
      await ended;
    }));
});
