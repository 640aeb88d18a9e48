import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../src/contracts/errors.ts";
import type { Message } from "../../../src/core/message.ts";
import { isHealthy } from "../../../src/host/access.ts";
import { LAST_TICK_MS } from "../../../src/host/engine/last_ticks.ts";
import { Journal } from "../../support/host/machines.ts";
import { type FakeFrame, LOST } from "../../support/host/fake_network.ts";
import { delay } from "../../support/host/overload.ts";
import {
  addressOf,
  followerOf,
  type LedGroup,
  memberAt,
  type TestGroup,
  type TestMachine,
  TICK_MS,
  withWorld,
  type World,
} from "../../support/host/world.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";

const LATE = {
  type: "unreachable",
  reason: "late",
  refused: false,
  isOpen: true,
} as const;

/** Quiesced groups, on hosts that nine groups without quiescing keep crowded. */
function withCrowd(
  count: number,
  test: (world: World, groups: TestGroup[][]) => Promise<void>,
  { leaseReads = true, newMachine = (): TestMachine => new Journal() } = {},
): Promise<void> {
  return withWorld(3, async (world) => {
    const groups: TestGroup[][] = [];
    for (let group = 1; group <= count + 9; group++) {
      const tuning = { quiesceTicks: group > count ? 0 : 20, leaseReads };
      const machines = world.places.map(newMachine);
      groups.push(await world.group({ group, machines, tuning }));
    }
    await world.advance(4_000);
    assertEquals(countAwake(groups), 9);
    world.network.sent.length = 0;
    await test(world, groups.slice(0, count));
  });
}

function countAwake(groups: TestGroup[][]): number {
  return groups.filter((it) => it.some((one) => !one.status().quiesced)).length;
}

function countSent(world: World, groups: number, type?: Message["type"]) {
  return world.network.sent.flatMap(({ envelopes }) => envelopes)
    .filter(({ group }) => group <= groups)
    .filter(({ message }) => message.type === (type ?? message.type)).length;
}

function reportLate(world: World, id: number): void {
  for (const other of [1, 2, 3].filter((it) => it !== id)) {
    world.network.peerState(addressOf(other), addressOf(id), LATE);
    world.network.peerState(addressOf(id), addressOf(other), LATE);
  }
}

describe("a group on a crowded host", () => {
  it("needs few messages for a call, and no election, whatever the pauses", () =>
    withCrowd(4, async (world, groups) => {
      const draw = drawFrom(1);
      for (let call = 0; call < 100; call++) {
        const member = present(groups[draw(4)]?.[draw(3)]);
        await world.value<unknown>(
          draw(3) === 0 ? member.read(null) : member.propose("a"),
        );
        await world.advance(draw(2 ** draw(11)));
      }
      await world.advance(6 * TICK_MS);
      assertEquals(countAwake(groups), 0);
      assertEquals(countSent(world, 4, "requestPreVote"), 0);
      assert(countSent(world, 4) < 100 * 18, `${countSent(world, 4)} messages`);
    }));

  it("holds no election if `quiesce` is lost", () =>
    withCrowd(1, async (world, groups) => {
      world.network.drop = ({ envelopes }) =>
        envelopes.some(({ message }) =>
          message.type === "quiesce" || "quiesce" in message
        );
      await world.value(present(groups[0]?.[0]).propose("a"));
      await world.advance(5_000);
      assertEquals(countSent(world, 1, "requestPreVote"), 0);
    }));

  it("stores its commit index soon after it quiesces", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      const { index } = await world.value(leader.propose("a"));
      await world.advance(LAST_TICK_MS + 3 * TICK_MS);
      // Only the fsync of a later write makes it durable.
      await world.group({ group: 99 });
      for (const { id } of members) await world.crash(id);
      for (const { id } of members) {
        world.network.isolate(addressOf(id));
        assertEquals((await world.restart(id)).status().commitIndex, index);
      }
    }));

  it("renews its lease and `staleMs` with one read, and with steady writes", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      const assertRenewed = async (maxMs: number) => {
        assertEquals(countAwake([members]), 0);
        await world.value(leader.read(null, { consistency: "lease" }));
        assertEquals(countAwake([members]), 0);
        for (const member of members) {
          const staleMs = Math.floor(member.status().staleMs ?? Infinity);
          assert(staleMs <= maxMs, `${staleMs} ms`);
        }
      };
      await world.value(followerOf(members, leader).read(null));
      await world.advance(5 * TICK_MS);
      await assertRenewed(5 * TICK_MS);
      for (let write = 0; write < 50; write++) {
        await world.value(leader.propose("a"));
        await world.advance(100);
        await assertRenewed(1_000);
      }
    }));

  it("loses a leader that is cut off between a write and the next tick", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      await world.value(leader.propose("a"));
      world.network.isolate(addressOf(leader.id));
      reportLate(world, leader.id);
      await world.advance(3_000);
      assertEquals(leader.status().ready, false);
    }));

  it("ends the lease of a write before a successor is elected (H95)", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      const others = members.filter((it) => it !== leader);
      await world.value(leader.propose("a"));
      // The leader learns of nothing, and so stays quiesced.
      world.network.isolate(addressOf(leader.id));
      for (const { id } of others) {
        world.network.peerState(addressOf(id), addressOf(leader.id), LATE);
      }
      await world.value((await world.leader(others)).propose("b"));
      assertEquals(leader.status().role, "leader");
      await assertRejects(
        () =>
          world.value(
            leader.read(null, { consistency: "lease", timeoutMs: 500 }),
          ),
        RaftError,
      );
    }));

  it("finds a successor and no silent member just after it has woken", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      world.network.drop = ({ to }) => to === addressOf(leader.id);
      const write = leader.propose("a");
      await world.advance(2 * TICK_MS);
      assert(leader.explain().serving);
      const transfer = leader.transferLeadership();
      await world.settle();
      world.network.heal();
      await world.value(Promise.all([write, transfer]));
    }));

  it("does not hand over to the member whose failure has woken it", async () => {
    for (const at of [0, 1]) {
      await withCrowd(1, async (world, [members = []]) => {
        const leader = await world.leader(members);
        const { id } = present(members.filter((it) => it !== leader)[at]);
        await world.crash(id);
        const broken = { ...LATE, isOpen: false };
        world.network.peerState(addressOf(leader.id), addressOf(id), broken);
        await world.advance(2 * TICK_MS);
        await world.value(leader.transferLeadership());
      });
    }
  });

  it("delays a heartbeat while the last one is unanswered", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      world.network.drop = ({ to }) => to === addressOf(leader.id);
      leader.propose("a").catch(() => {});
      await world.advance(12 * TICK_MS);
      assertEquals(countSent(world, 1, "heartbeat"), 2 * 2);
    }));
});

/** One quiesced group without leases, on crowded hosts. */
function withQuietGroup(
  test: (group: LedGroup) => Promise<void>,
): Promise<void> {
  return withCrowd(1, async (world, [members = []]) => {
    const leader = await world.leader(members);
    const follower = followerOf(members, leader);
    await test({ world, members, leader, follower });
  }, { leaseReads: false });
}

/** Writes every 100 ms, and calls `check` before each pause. */
async function writeSteadily(
  { leader, world }: Pick<LedGroup, "leader" | "world">,
  count: number,
  check = () => {},
): Promise<void> {
  for (let write = 0; write < count; write++) {
    await world.value(leader.propose("a"));
    await world.advance(1);
    check();
    await world.advance(99);
  }
}

/** Delays each frame from or to the hosts `ids`. */
function delayFrames(
  { clock, network }: World,
  ids: number[],
  ms: number,
): void {
  network.drop = (frame) => {
    const isSlow = ids.map(addressOf).some((it) =>
      it === frame.from || it === frame.to
    );
    if (isSlow) clock.setTimer(() => network.deliverFrame(frame), ms);
    return isSlow;
  };
}

function assertFresh(members: readonly TestGroup[], maxMs: number): void {
  for (const member of members) {
    const { ready, staleMs } = member.status();
    assert(ready && Math.floor(staleMs ?? Infinity) <= maxMs, `${staleMs} ms`);
  }
}

describe("a write to a quiesced group on a crowded host", () => {
  it("takes six messages on the leader, eight on a follower, and is applied everywhere within a millisecond", () =>
    withQuietGroup(async ({ follower, leader, members, world }) => {
      const draw = drawFrom(2);
      for (let write = 0; write < 40; write++) {
        const member = draw(2) === 0 ? leader : follower;
        world.network.sent.length = 0;
        const { index } = await world.value(member.propose("a"));
        await world.advance(1);
        for (const it of members) assertEquals(it.status().appliedIndex, index);
        assertEquals(countAwake([members]), 0);
        await world.advance(11 + draw(2 ** draw(11)));
        assertEquals(countSent(world, 1), member === leader ? 6 : 8);
      }
    }));

  it("sends little more than appends in a burst", () =>
    withQuietGroup(async ({ leader, members, world }) => {
      for (let write = 0; write < 500; write++) {
        await world.value(leader.propose("a"));
        await world.advance(1);
      }
      assert(
        countSent(world, 1) < 500 * 4.2,
        `${countSent(world, 1)} messages`,
      );
      assertFresh(members, 4 * TICK_MS);
    }));

  it("renews `staleMs` on all members without heartbeats", () =>
    withQuietGroup(async (group) => {
      await writeSteadily(group, 1);
      await writeSteadily(group, 30, () => assertFresh(group.members, 101));
      assertEquals(countSent(group.world, 1, "heartbeat"), 0);
    }));

  it("renews `staleMs` and quiesces if the followers run an older release", () =>
    withQuietGroup(async (group) => {
      const { clock, network } = group.world;
      network.drop = (frame) => {
        const envelopes = frame.envelopes.map(({ message, ...rest }) => ({
          ...rest,
          message: message.type === "appendEntries"
            ? {
              ...message,
              sentAt: undefined,
              quiesce: undefined,
              echoedTimestamp: undefined,
            }
            : message,
        }));
        const deliver = () => network.deliverFrame({ ...frame, envelopes });
        // The leader is then still awake when the other follower responds.
        if (frame.from === addressOf(group.follower.id)) {
          clock.setTimer(deliver, 5);
        } else deliver();
        return true;
      };
      await writeSteadily(group, 6);
      for (let write = 0; write < 20; write++) {
        await writeSteadily(group, 1, () => assertFresh(group.members, 601));
        assertEquals(countAwake([group.members]), 0);
      }
    }));

  it("does not wait for a distant follower, which learns of the commit in one trip", () =>
    withQuietGroup(async ({ follower, leader, members, world }) => {
      const near = present(
        members.find((it) => it !== leader && it !== follower),
      );
      delayFrames(world, [follower.id], 40);
      const { index } = await world.value(leader.propose("a"));
      await world.advance(1);
      assertEquals(near.status().appliedIndex, index);
      await world.advance(40);
      assertEquals(follower.status().appliedIndex, index);
      await world.advance(80);
      assertEquals(countAwake([members]), 0);
      assertEquals(countSent(world, 1), 6);
    }));

  for (const ms of [20, 100, 200]) {
    it(`holds no election if messages take ${ms} ms`, () =>
      withQuietGroup(async ({ follower, members, world }) => {
        delayFrames(world, [1, 2, 3], ms);
        await writeSteadily({ leader: follower, world }, 8);
        await world.advance(2_000);
        assertEquals(countAwake([members]), 0);
        assertEquals(countSent(world, 1, "requestPreVote"), 0);
      }));
  }

  it("reaches every member without an election, whichever messages are lost (H32)", () =>
    withQuietGroup(async ({ leader, members, world }) => {
      for (let lost = 0; lost < 64; lost++) {
        let at = 0;
        world.network.drop = ({ envelopes }) =>
          envelopes.some(({ group }) => group === 1) && at < 6 &&
          (lost >> at++ & 1) === 1;
        const write = leader.propose("a");
        await world.advance(1_000);
        const { index } = await world.value(write);
        for (const it of members) assertEquals(it.status().appliedIndex, index);
        world.network.heal();
        await world.until(
          "the group is quiesced",
          () => countAwake([members]) === 0,
        );
      }
      assertEquals(countSent(world, 1, "requestPreVote"), 0);
    }));

  it("reaches a witness, and leaves it quiesced", () =>
    withQuietGroup(async ({ world }) => {
      const members = await world.group({
        group: 50,
        members: [memberAt(1), memberAt(2), {
          ...memberAt(3),
          role: "witness",
        }],
        tuning: { quiesceTicks: 20 },
      });
      const leader = await world.leader(members);
      await world.advance(2_000);
      world.network.sent.length = 0;
      await writeSteadily({ leader, world }, 10, () => {
        assertEquals(countAwake([members]), 0);
        assertEquals(
          members[2]?.status().commitIndex,
          leader.status().lastIndex,
        );
      });
      assertEquals(countSent(world, 50) - countSent(world, 49), 10 * 6);
    }));

  it("is stored as committed by a follower that gets both appends at once", () =>
    withQuietGroup(async ({ follower, leader, world }) => {
      const held: FakeFrame[] = [];
      const address = addressOf(follower.id);
      world.network.drop = (frame) =>
        frame.to === address && held.push(frame) > 0;
      const { index } = await world.value(leader.propose("a"));
      await world.advance(1);
      world.network.heal();
      for (const frame of held) world.network.deliverFrame(frame);
      await world.advance(1_100);
      // Only the fsync of a later write makes it durable.
      await world.group({ group: 99 });
      await world.crash(follower.id);
      world.network.isolate(address);
      const restarted = await world.restart(follower.id);
      assertEquals(restarted.status().commitIndex, index);
    }));

  it("is followed by a new leader if it stops the leader after the followers quiesced", () =>
    withQuietGroup(async ({ world }) => {
      const broken = new Set<Journal>();
      class Fragile extends Journal {
        override async apply(entries: Parameters<Journal["apply"]>[0]) {
          if (!broken.has(this)) return super.apply(entries);
          await delay(world, 20);
          throw new Error("the machine broke");
        }
      }
      const machines = world.places.map(() => new Fragile());
      const tuning = { quiesceTicks: 20 };
      const members = await world.group({ group: 50, machines, tuning });
      const leader = await world.leader(members);
      const others = members.filter((it) => it !== leader);
      await world.advance(2_000);
      broken.add(present(machines[leader.id - 1]));
      leader.propose("a").catch(() => {});
      await world.advance(10);
      assertEquals(countAwake([others]), 0);
      await world.advance(3_000);
      assert(others.some((it) => it.status().role === "leader"));
    }));

  it("keeps a quiesced follower healthy while it applies, unless its machine hangs", () =>
    withQuietGroup(async ({ world }) => {
      class Slow extends Journal {
        override async apply(entries: Parameters<Journal["apply"]>[0]) {
          await delay(world, Number(entries[0]?.command));
          return super.apply(entries);
        }
      }
      const machines = world.places.map(() => new Slow());
      const tuning = { quiesceTicks: 20 };
      const members = await world.group({ group: 50, machines, tuning });
      const leader = await world.leader(members);
      const follower = followerOf(members, leader);
      const draw = drawFrom(3);
      for (let write = 0; write < 20; write++) {
        await world.advance(draw(3_000));
        // Every other time, both appends arrive in one turn.
        const held: FakeFrame[] = [];
        world.network.drop = (frame) =>
          write % 2 === 0 && frame.to === addressOf(follower.id) &&
          held.push(frame) > 0;
        leader.propose("20").catch(() => {});
        await world.advance(2);
        world.network.heal();
        for (const frame of held) world.network.deliverFrame(frame);
        await world.advance(10);
        assert(members.every((it) => isHealthy(it)), `write ${write}`);
        await world.advance(20);
      }
      leader.propose("9000").catch(() => {});
      await world.until("the follower is unready", () => !isHealthy(follower));
      await world.advance(9_000);
    }));

  it("renews a lease while slow writes overlap", () =>
    withCrowd(1, async (world, [members = []]) => {
      const leader = await world.leader(members);
      delayFrames(world, [1, 2, 3], 40);
      for (let write = 0; write < 40; write++) {
        leader.propose("a").catch(() => {});
        await world.advance(50);
      }
      world.network.isolate(addressOf(leader.id));
      const now = world.clock.now();
      await world.value(leader.read(null, { consistency: "lease" }));
      assertEquals(world.clock.now(), now);
    }));

  it("quiesces no follower if it removes the leader", () =>
    withQuietGroup(async ({ follower, leader, members, world }) => {
      const { clock, network } = world;
      // The leader quiesces again before the forwarded change arrives.
      network.drop = (frame) => {
        const isSlow = frame.envelopes.some(({ message }) =>
          message.type === "propose"
        );
        if (isSlow) clock.setTimer(() => network.deliverFrame(frame), 300);
        return isSlow;
      };
      await world.value(
        follower.changeMembership({ remove: [leader.id] }, { forward: true }),
      );
      await world.advance(3_000);
      const appends = network.sent.flatMap(({ envelopes }) => envelopes)
        .flatMap(({ message }) =>
          message.type === "appendEntries" ? [message] : []
        );
      assert(appends.some(({ sentAt }) => sentAt !== undefined));
      assert(!appends.some(({ quiesce }) => quiesce));
      const others = members.filter((it) => it !== leader);
      assert(others.some((it) => it.status().role === "leader"));
    }));

  it("needs no heartbeat while slow writes overlap, until a follower is silent", () =>
    withQuietGroup(async ({ follower, leader, members, world }) => {
      const writeOften = async (check = () => {}) => {
        for (let write = 0; write < 40; write++) {
          leader.propose("a").catch(() => {});
          await world.advance(50);
          if (write > 10) check();
        }
      };
      delayFrames(world, [1, 2, 3], 40);
      await writeOften(() => assertFresh(members, 8 * TICK_MS));
      assertEquals(countSent(world, 1, "heartbeat"), 0);
      world.network.drop = ({ from }) => from === addressOf(follower.id);
      await writeOften();
      assert(countSent(world, 1, "heartbeat") > 0);
    }));

  for (const [failure, maxMs] of [["dies", 1], ["hangs", 2_000]] as const) {
    it(`is followed by a new leader if the host ${failure} at any of its messages`, async () => {
      for (let count = 0; count <= 4; count++) {
        await withQuietGroup(async (group) => {
          const { leader, members, world } = group;
          const address = addressOf(leader.id);
          const others = members.filter((it) => it !== leader);
          await writeSteadily(group, 3);
          let sentCount = 0;
          world.network.drop = ({ envelopes, from }) =>
            from === address && envelopes.some(({ group }) => group === 1) &&
            sentCount++ >= count;
          leader.propose("a").catch(() => {});
          await world.advance(1);
          world.network.isolate(address);
          const state = failure === "dies" ? LOST : LATE;
          for (const { id } of others) {
            world.network.peerState(addressOf(id), address, state);
          }
          await world.advance(maxMs);
          assert(others.some((it) => it.status().role === "leader"));
        });
      }
    });
  }
});

describe("a crowded host", () => {
  it("wakes few groups, briefly, if pings were only late", () =>
    withCrowd(120, async (world, groups) => {
      reportLate(world, 1);
      await world.settle();
      assert(countAwake(groups) <= 4 * 16);
      await world.advance(10 * TICK_MS);
      assertEquals(countAwake(groups), 0);
      assert(countSent(world, 120) < 120 * 25);
    }));

  it("replaces every leader of a host that is cut off, without a call", () =>
    withCrowd(90, async (world, groups) => {
      world.network.isolate(addressOf(1));
      reportLate(world, 1);
      await world.advance(5_000);
      for (const members of groups) {
        const ready = members.map((member) => member.status().ready);
        assertEquals(ready, [false, true, true]);
      }
    }));

  it("lets the state checks of its groups take turns", () => {
    const checked = new Set<object>();
    class Checked extends Journal {
      checksum(): number {
        checked.add(this);
        return 0;
      }
    }
    return withCrowd(90, async (world, groups) => {
      await world.value(Promise.all(groups.map(([it]) => it?.propose("a"))));
      await world.advance(10_100);
      assertEquals(checked.size, 3 * 60);
      await world.advance(15_000);
      assertEquals(checked.size, 3 * 90);
    }, { newMachine: () => new Checked() });
  });

  /** Starts groups whose machines take as many milliseconds as a command says. */
  async function startSlowGroups(
    world: World,
    count: number,
    work: (ms: number) => Promise<void>,
  ): Promise<(at: number, ms: number) => Promise<string>> {
    const members: TestGroup[] = [];
    for (let group = 1; group <= count; group++) {
      const machine: TestMachine = new Journal();
      machine.apply = async (commands) => {
        await work(Number(commands[0]?.command));
        return commands.map(() => 0);
      };
      const tuning = { quiesceTicks: 20, stallTicks: 0 };
      members.push(await world.member(1, machine, { group, tuning }));
    }
    await world.advance(3_000);
    return (at, ms) =>
      present(members[at % count]).propose(`${ms}`).then(
        () => "ok",
        (error) => isRaftError(error) ? `${error.code} ${error.outcome}` : "",
      );
  }

  /** Returns work that all groups must take turns at. */
  function sharedWork(world: World): (ms: number) => Promise<void> {
    let busyUntil = 0;
    return (ms) => {
      busyUntil = Math.max(busyUntil, world.clock.now()) + ms;
      return delay(world, busyUntil - world.clock.now());
    };
  }

  for (const [perSecond, isOverload] of [[8, false], [25, true]] as const) {
    it(`${isOverload ? "sheds" : "serves"} ${perSecond} scattered writes a second if it can apply 10`, () =>
      withWorld(1, async (world) => {
        const write = await startSlowGroups(world, 200, sharedWork(world));
        const outcomes = [];
        for (let at = 0; at < 60 * perSecond; at++) {
          outcomes.push(write(at, 100));
          await world.advance(1_000 / perSecond);
        }
        const all = await world.value(Promise.all(outcomes));
        assertEquals(
          [...new Set(all)],
          isOverload ? ["ok", "overloaded notAppended"] : ["ok"],
        );
        const okCount = all.filter((outcome) => outcome === "ok").length;
        assert(okCount >= 60 * Math.min(perSecond, 10));
      }));
  }

  it("sheds a wave of writes while it works off one that has timed out", () =>
    withWorld(1, async (world) => {
      const write = await startSlowGroups(world, 200, sharedWork(world));
      const sendWave = () =>
        Promise.all(Array.from({ length: 200 }, (_, at) => write(at, 100)));
      const first = sendWave();
      await world.advance(12_000);
      assert((await first).includes("timeout unknown"));
      const second = sendWave();
      await world.advance(12_000);
      assert((await second).includes("overloaded notAppended"));
    }));

  for (
    const [history, slowMs, waitMs] of [
      ["a slow write that still waits", [700, 9_000], 3_000],
      ["a slow write that has timed out", [700, 11_000], 12_000],
      ["an overload long ago", [700, ...Array(20).fill(11_000)], 40_000],
    ] as const
  ) {
    it(`serves a burst after ${history}`, () =>
      withWorld(1, async (world) => {
        const work = (ms: number) => delay(world, ms);
        const write = await startSlowGroups(world, 102, work);
        for (const [at, ms] of slowMs.entries()) void write(at, ms);
        await world.advance(waitMs);
        const outcomes = [];
        for (let at = 2; at < 102; at++) {
          outcomes.push(write(at, 200));
          if (at < 22) await world.advance(14);
        }
        const all = await world.value(Promise.all(outcomes));
        assertEquals([...new Set(all)], ["ok"]);
      }));
  }
});
