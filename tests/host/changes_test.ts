import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { ConfChange, Entry } from "../../src/core/types.ts";
import type { FakeFrame } from "./support/fake_network.ts";
import {
  addressOf,
  collectEvents,
  followerOf,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "./support/world.ts";

/** Sends entries to member 1. The sender is member 2, the leader of term 3. */
async function append(
  world: World,
  entries: readonly Entry[],
  commitIndex: number,
): Promise<void> {
  world.network.inject(addressOf(2), addressOf(1), [{
    group: 1,
    message: {
      type: "appendEntries",
      from: 2,
      to: 1,
      term: 3,
      prevLogIndex: 0,
      prevLogTerm: 0,
      commitIndex,
      entries,
    },
  }]);
  await world.settle();
}

const ADD_FOURTH: ConfChange = {
  transition: "auto",
  steps: [{ type: "addLearner", node: 4, address: "fourth:1" }],
};

describe("an applied membership change", () => {
  it("takes effect, causes an event, is stored, and lets the new member send messages", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const collected = collectEvents(member);
      const fromFourth = {
        group: 1,
        message: {
          type: "readIndex",
          from: 4,
          to: 1,
          term: 0,
          context: 1,
        },
      } as const;
      const entry: Entry = {
        type: "confChange",
        term: 3,
        index: 1,
        change: ADD_FOURTH,
      };
      world.network.inject("fourth:1", addressOf(1), [fromFourth]);
      await append(world, [entry], 1);
      assertEquals(world.place(1).host.status().ignoredCount, 1);
      const { conf, members } = member.status();
      assertEquals(conf.learners, [4]);
      assertEquals(members.at(-1)?.address, "fourth:1");
      const last = collected.events.findLast(({ type }) =>
        type === "membership"
      );
      assertEquals(last, {
        type: "membership",
        conf,
        index: 1,
      });
      await world.advance(200);
      const stored = await world.value(world.place(1).disk.stored());
      assertEquals(stored?.conf, { index: 1, conf });
      world.network.inject("fourth:1", addressOf(1), [fromFourth]);
      await world.settle();
      assertEquals(world.place(1).host.status().ignoredCount, 1);
      assert(member.status().members.at(-1)?.lastContactMs !== null);
      collected.stop();
    }));

  it("is not needed to follow a leader that the member's configuration lacks (thesis §4.1)", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const type = "heartbeat";
      const header = { from: 4, to: 1, term: 3, commitIndex: 0 };
      world.network.inject("fourth:1", addressOf(1), [{
        group: 1,
        message: { type, ...header, round: 0, sentAt: 0 },
      }]);
      await world.settle();
      assertEquals(world.place(1).host.status().ignoredCount, 0);
      assertEquals(member.status().leader, 4);
    }));

  it("takes effect again when the log is replayed", () =>
    withWorld(3, async (world) => {
      const entry: Entry = {
        type: "confChange",
        term: 3,
        index: 1,
        change: ADD_FOURTH,
      };
      await world.member(1);
      await append(world, [entry], 1);
      await world.advance(200);
      const again = await world.restart(1);
      await world.settle();
      assertEquals(again.status().conf.learners, [4]);
    }));
});

describe("an unreachable peer", () => {
  function stateOf(leader: TestGroup, node: number): string | null | undefined {
    return leader.status().members.find(({ id }) => id === node)?.state;
  }

  it("is probed after the transport has reported it as unreachable", () =>
    withGroup(3, async ({ world, leader }) => {
      const peer = leader.id % 3 + 1;
      await world.value(leader.propose("a"));
      await world.advance(200);
      assertEquals(stateOf(leader, peer), "replicate");
      world.network.isolate(addressOf(peer));
      world.network.peerState(addressOf(leader.id), addressOf(peer), {
        type: "unreachable",
        reason: "refused",
        refused: true,
      });
      await world.settle();
      assertEquals(stateOf(leader, peer), "probe");
    }));

  it("gets each entry once although its queue was full", () =>
    withGroup(3, async ({ world, leader }) => {
      const peer = leader.id % 3 + 1;
      await world.value(leader.propose("a"));
      await world.advance(200);
      const sent: number[] = [];
      const held: FakeFrame[] = [];
      // Heartbeats overtake the entries.
      world.network.drop = (frame) => {
        const entries = frame.to !== addressOf(peer)
          ? []
          : frame.envelopes.flatMap(({ message }) =>
            message.type === "appendEntries" ? message.entries : []
          );
        sent.push(...entries.map(({ index }) => index));
        if (entries.length > 0) held.push(frame);
        return entries.length > 0;
      };
      await world.value(leader.propose("b".repeat(1 << 20)));
      world.network.full.add(addressOf(peer));
      await world.value(leader.propose("c"));
      world.network.full.clear();
      await world.advance(2 * TICK_MS);
      world.network.drop = () => false;
      for (const { from, to, envelopes } of held) {
        world.network.inject(from, to, envelopes);
      }
      await world.advance(500);
      const { lastIndex } = leader.status();
      assertEquals(sent, [lastIndex - 1, lastIndex]);
      assertEquals(
        leader.status().members.find(({ id }) => id === peer)?.matchIndex,
        lastIndex,
      );
    }));
});

describe("log entries that are no longer in memory", () => {
  const small = { tuning: { maxTailBytes: 0 } };

  /**
   * Returns a leader and an isolated follower. The follower lacks entries that
   * the leader no longer has in memory.
   */
  async function laggard(
    world: World,
    members: readonly TestGroup[],
  ): Promise<readonly [TestGroup, TestGroup]> {
    const leader = await world.leader(members);
    const follower = followerOf(members, leader);
    world.network.isolate(addressOf(follower.id));
    for (let number = 0; number < 30; number++) {
      await world.value(leader.propose(`${number}`));
    }
    await world.advance(200);
    return [leader, follower];
  }

  it("are read from the storage for a slow follower", () =>
    withWorld(3, async (world) => {
      const members = await world.group(small);
      const [leader, follower] = await laggard(world, members);
      world.network.heal();
      await world.leader(members);
      await world.value(leader.propose("more"));
      assertEquals((await world.value(follower.read(null))).length, 31);
      assert(world.places.some(({ disk }) => disk.readCount > 0));
    }));

  it("make the leader step down if it cannot read them for a follower, but do not stop the member (H42)", () =>
    withWorld(3, async (world) => {
      const members = await world.group(small);
      const [leader, follower] = await laggard(world, members);
      world.place(leader.id).disk.failReads = true;
      world.network.heal();
      await world.until(
        "another member leads",
        () =>
          members.some((member) =>
            member !== leader && member.status().role === "leader"
          ),
      );
      await world.until(
        "the follower has everything",
        () => follower.status().appliedIndex >= 31,
      );
      assertEquals(leader.status().stopped, null);
    }));

  it("are read from the storage and applied after a restart", () =>
    withGroup(1, async ({ world, leader: member }) => {
      for (let number = 0; number < 30; number++) {
        await world.value(member.propose(`${number}`));
      }
      await world.advance(200);
      const { disk } = world.place(1);
      disk.tailCount = 3;
      const again = await world.restart(1);
      await world.leader([again]);
      assertEquals((await world.value(again.read(null))).length, 30);
      assert(disk.readCount > 0);
    }));

  it("stop the member if they cannot be read for applying", () =>
    withGroup(1, async ({ world, leader: member }) => {
      for (let number = 0; number < 30; number++) {
        await world.value(member.propose(`${number}`));
      }
      await world.advance(200);
      const { disk } = world.place(1);
      disk.tailCount = 3;
      disk.failReads = true;
      const again = await world.restart(1);
      const read = watch(again.read(null));
      await world.until(
        "the member stopped",
        () => again.status().stopped !== null,
      );
      assertEquals(again.status().stopped?.code, "corrupt");
      await world.settle();
      assertEquals(read().type, "rejected");
    }));
});
