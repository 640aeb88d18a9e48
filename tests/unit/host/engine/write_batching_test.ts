import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const GROUP_COUNT = 20;

/** Starts many groups. Each group has one member on each of the three hosts. */
async function manyGroups(world: World): Promise<TestGroup[][]> {
  const groups: TestGroup[][] = [];
  for (let group = 1; group <= GROUP_COUNT; group++) {
    groups.push(await world.group({ group }));
  }
  return groups;
}

/** Makes host 1 the leader of all groups. */
async function leadOnHostOne(world: World): Promise<TestGroup[]> {
  const leaders: TestGroup[] = [];
  for (const members of await manyGroups(world)) {
    await world.leader(members);
    const [first] = members;
    assert(first !== undefined);
    await world.value(first.transferLeadership(1));
    await world.leader(members);
    leaders.push(first);
  }
  await world.advance(500);
  return leaders;
}

describe("the event handling of a host", () => {
  it("combines the writes of all groups, and sends one frame per peer", () =>
    withWorld(3, async (world) => {
      const leaders = await leadOnHostOne(world);
      const before = world.places.map(({ disk }) => disk.writes.length);
      const framesBefore = world.network.sent.length;
      const proposals = leaders.map((leader) => watch(leader.propose("a")));
      await world.settle();
      for (const state of proposals) assertEquals(state().type, "resolved");
      const writes = world.places.map(({ disk }, position) =>
        disk.writes.length - (before[position] ?? 0)
      );
      assertEquals(writes, [1, 1, 1]);
      const frames = world.network.sent.slice(framesBefore);
      const appends = frames.filter(({ envelopes }) =>
        envelopes.some(({ message }) =>
          message.type === "appendEntries" && message.entries.length > 0
        )
      );
      assertEquals(appends.map(({ envelopes }) => envelopes.length), [
        GROUP_COUNT,
        GROUP_COUNT,
      ]);
      const answers = frames.filter(({ envelopes }) =>
        envelopes.some(({ message }) =>
          message.type === "appendEntriesResponse"
        )
      );
      assert(answers.length <= 4, `${answers.length} frames with answers`);
    }));

  it("sends the appends before it starts its own write (§10.2.1)", () =>
    withGroup(3, async ({ world, leader }) => {
      const { disk } = world.place(leader.id);
      await world.advance(500);
      const before = disk.writes.length;
      const writesAtSend: number[] = [];
      world.network.onSend = ({ envelopes }) => {
        if (envelopes.some(({ message }) => message.type === "appendEntries")) {
          writesAtSend.push(disk.writes.length - before);
        }
      };
      disk.hold = true;
      const proposal = watch(leader.propose("a"));
      await world.settle();
      assertEquals(writesAtSend.slice(0, 2), [0, 0]);
      // A quorum of followers has stored the entry, so it is committed without
      // the leader's disk.
      assertEquals(disk.heldCount, 1);
      assertEquals(leader.status().commitIndex, 2);
      // The proposal is still pending, because the leader applies only entries
      // that are durable on its own disk (H46).
      assertEquals(proposal().type, "pending");
      disk.release();
      await world.settle();
      assertEquals(proposal().type, "resolved");
    }));

  it("combines all proposals that arrive during a write into the next write", () =>
    withGroup(1, async ({ world, leader: member }) => {
      const { disk } = world.place(1);
      await world.advance(500);
      const before = disk.writes.length;
      disk.hold = true;
      const states = [];
      for (let count = 0; count < 10; count++) {
        states.push(watch(member.propose(`${count}`)));
        await world.settle();
      }
      assertEquals(disk.writes.length - before, 1);
      disk.release();
      await world.settle();
      assertEquals(disk.writes.length - before, 2);
      assertEquals(
        states.map((state) => state().type),
        states.map(() => "resolved"),
      );
    }));

  it("appends many proposals in order, with a single write", () =>
    withGroup(3, async ({ world, leader }) => {
      const before = world.place(leader.id).disk.writes.length;
      const proposals = Array.from(
        { length: 100 },
        (_, number) => leader.propose(`${number}`),
      );
      const committed = await world.value(Promise.all(proposals));
      assertEquals(
        committed.map(({ result }) => result),
        committed.map((_, position) => position + 1),
      );
      assertEquals(
        world.place(leader.id).disk.writes.length - before,
        1,
      );
    }));

  it("does not request a flush if only a commit index changed", () =>
    withGroup(3, async ({ world, leader }) => {
      await world.advance(500);
      const { disk } = world.place(leader.id);
      const before = disk.writes.length;
      await world.value(leader.propose("a"));
      await world.advance(4 * TICK_MS);
      assertEquals(
        disk.writes.slice(before).map(({ sync }) => sync),
        [true, false],
      );
    }));

  it("runs only once per tick if the host is idle, and then writes nothing", () =>
    withGroup(1, async ({ world }) => {
      await world.advance(1_000);
      const { host, disk } = world.place(1);
      const turns = host.status().turnCount;
      const writes = disk.writes.length;
      await world.advance(100 * TICK_MS);
      assertEquals(host.status().turnCount - turns, 100);
      assertEquals(disk.writes.length, writes);
    }));

  it("shares one round of heartbeats among all reads of a group that start together", () =>
    withGroup(3, async ({ world, leader }) => {
      const before = world.network.sent.length;
      const reads = Array.from({ length: 50 }, () => watch(leader.read(null)));
      await world.settle();
      for (const state of reads) assertEquals(state().type, "resolved");
      const rounds = world.network.sent.slice(before)
        .flatMap(({ envelopes }) => envelopes)
        .filter(({ message }) => message.type === "heartbeat");
      assertEquals(rounds.length, 2);
    }));
});

describe("ticks", () => {
  it("of a thousand groups share one timer", () =>
    withWorld(1, async (world) => {
      for (let group = 1; group <= 1_000; group++) {
        const starting = world.place(1).host.startGroup({
          group,
          id: 1,
          members: [{ id: 1, address: world.place(1).address }],
          machine: new Journal(),
        });
        await world.settle();
        await starting;
      }
      // The other timer reviews the problems of all groups.
      assertEquals(world.clock.timerCount, 2);
    }));

  it("do not start a campaign after all hosts were suspended (H116)", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const { term } = leader.status();
      await world.advance(200);
      // All three hosts are suspended for a hundred election timeouts.
      world.clock.skip(100_000);
      await world.advance(400);
      assertEquals(
        members.map((member) => [member.status().term, member.status().leader]),
        members.map(() => [term, leader.id]),
      );
    }));

  it("do not start a campaign after a suspension if heartbeats wait in the host's buffer (H116)", () =>
    withWorld(3, async (world) => {
      const { members, leader } = await world.ledGroup({
        tuning: { preVote: false },
      });
      const { term } = leader.status();
      for (let count = 0; count < 20; count++) {
        world.clock.skip(30 * TICK_MS);
        await world.advance(TICK_MS);
      }
      assertEquals(
        members.map((member) => member.status().term),
        members.map(() => term),
      );
    }));

  it("are processed after the messages of the same turn (H116)", () =>
    withWorld(3, async (world) => {
      world.clock.random = () => 0;
      const member = await world.member(1, new Journal(), {
        tuning: { electionTicks: 10, preVote: false },
      });
      const heartbeat = {
        type: "heartbeat",
        from: 2,
        to: 1,
        term: 1,
        commitIndex: 0,
        round: 0,
        sentAt: 0,
      } as const;
      // A member without an entry would not campaign at all (H80).
      const append = {
        type: "appendEntries",
        from: 2,
        to: 1,
        term: 1,
        prevLogIndex: 0,
        prevLogTerm: 0,
        commitIndex: 0,
        entries: [{ type: "noop", term: 1, index: 1 }],
      } as const;
      world.network.inject(addressOf(2), addressOf(1), [{
        group: 1,
        message: append,
      }]);
      const beat = () =>
        world.network.inject(addressOf(2), addressOf(1), [
          { group: 1, message: heartbeat },
        ]);
      for (let count = 0; count < 10; count++) {
        beat();
        await world.settle();
        // The election timeout is ten ticks. The next heartbeat arrives in the
        // same turn as the tenth tick.
        for (let tick = 0; tick < 9; tick++) {
          world.clock.fireNext(Infinity);
          await world.settle();
        }
        world.clock.fireNext(Infinity);
        beat();
        world.network.deliver();
        await world.settle();
      }
      assertEquals([member.status().term, member.status().leader], [1, 2]);
    }));
});
