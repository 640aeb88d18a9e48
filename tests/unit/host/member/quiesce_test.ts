import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import { scaled } from "../../../support/effort.ts";
import { Journal } from "../../../support/host/machines.ts";
import { leaderAndFollower } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  memberAt,
  type TestGroup,
  TICK_MS,
  watch,
  withGroup,
  withWorld,
  type World,
} from "../../../support/host/world.ts";
import { drawFrom } from "../../../support/random.ts";

const QUIET = { tuning: { quiesceTicks: 20 } } as const;
const GONE = {
  type: "unreachable",
  reason: "refused",
  refused: true,
} as const;
const LATE = { ...GONE, reason: "late", refused: false, isOpen: true } as const;

/** Starts a group and waits until it is quiesced. */
async function quiescedGroup(world: World): Promise<{
  readonly leader: TestGroup;
  readonly follower: TestGroup;
  readonly members: readonly TestGroup[];
}> {
  const members = await world.group(QUIET);
  const [leader, follower] = await leaderAndFollower(world, members);
  await world.value(leader.propose("a"));
  await world.advance(60 * TICK_MS);
  await assertSilent(world);
  return { leader, follower, members };
}

async function assertSilent(world: World): Promise<void> {
  const before = world.network.sent.length;
  const turns = world.places.map(({ host }) => host.status().turnCount);
  await world.advance(200 * TICK_MS);
  assertEquals(world.network.sent.length, before);
  assertEquals(
    world.places.map(({ host }) => host.status().turnCount),
    turns,
  );
  assertEquals(world.clock.timerCount, 0);
}

/** Tells the member `to` that no process listens at the address of `gone`. */
function reportGone(world: World, gone: TestGroup, to: TestGroup): void {
  const [at, address] = [addressOf(to.id), addressOf(gone.id)];
  world.network.peerState(at, address, GONE);
}

describe("a quiesced group", () => {
  it("sends nothing, runs no turn and has no timer", () =>
    withWorld(3, async (world) => {
      await quiescedGroup(world);
    }));

  it("lets a restarted member become ready whose first message is `quiesce`", () =>
    withWorld(3, async (world) => {
      const members = await world.group(QUIET);
      const [leader, { id }] = await leaderAndFollower(world, members);
      await world.value(leader.propose("a"));
      await world.advance(15 * TICK_MS);
      world.network.drop = ({ to }) =>
        to === addressOf(id) && !leader.status().quiesced;
      const member = await world.restart(id, new Journal(), QUIET);
      await world.until("it quiesces", () => leader.status().quiesced);
      world.network.heal();
      await world.value(member.ready);
    }));

  it("wakes for a proposal on any member, and is quiesced again", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await quiescedGroup(world);
      const { term } = leader.status();
      await world.value(follower.propose("b"));
      assertEquals(await world.value(leader.read(null)), ["a", "b"]);
      await world.advance(60 * TICK_MS);
      await assertSilent(world);
      assertEquals(leader.status().term, term);
    }));

  it("forgets forwarded proposals that were lost, however their calls end", async () => {
    for (let seed = 1; seed <= 12; seed++) {
      await withWorld(3, async (world) => {
        const draw = drawFrom(seed);
        const { follower, leader } = await quiescedGroup(world);
        const aborter = new AbortController();
        const signal = seed % 3 === 0 ? aborter.signal : undefined;
        world.network.drop = ({ envelopes }) =>
          envelopes.some(({ message }) => message.type === "propose");
        // The last call ends after the group has quiesced again.
        watch(follower.propose("lost", { signal, timeoutMs: 9_000 }));
        for (let round = 3 + draw(3); round > 0; round--) {
          watch(follower.propose("lost", { timeoutMs: 100 + draw(300) }));
          await world.advance((10 + draw(10)) * TICK_MS);
          await world.value(leader.propose("b"));
        }
        await world.advance(40 * TICK_MS);
        world.network.heal();
        aborter.abort();
        await world.advance(15_000);
        await assertSilent(world);
        // If they still counted as load, this call would be shed.
        await world.value(follower.propose("c", { timeoutMs: 500 }));
      });
    }
  });

  it("rests again after more reads were lost than can be in flight", () =>
    withWorld(3, async (world) => {
      const { follower } = await quiescedGroup(world);
      world.network.drop = ({ envelopes }) =>
        envelopes.some(({ message }) => message.type === "readIndex");
      for (let count = 0; count < 8; count++) {
        watch(follower.read(null, { timeoutMs: 2 * TICK_MS }));
        await world.advance(1);
      }
      await world.advance(60 * TICK_MS);
      await assertSilent(world);
    }));

  it("rests again, whichever messages of its calls were lost", async () => {
    const types = ["propose", "readIndex", "appendEntries", "heartbeat"]
      .flatMap((type) => [type, `${type}Response`]);
    for (let seed = 1; seed <= scaled(50); seed++) {
      await withWorld(3, async (world) => {
        const draw = drawFrom(seed);
        const { members } = await quiescedGroup(world);
        for (const member of members) {
          const lost = types.filter(() => draw(3) === 0);
          world.network.drop = ({ envelopes }) =>
            envelopes.some(({ message }) => lost.includes(message.type));
          const aborter = new AbortController();
          for (let count = 8 + draw(16); count > 0; count--) {
            const wait = {
              signal: draw(2) ? aborter.signal : undefined,
              timeoutMs: 1 + draw(draw(2) ? 100 : 3_000),
            };
            if (draw(3) === 0) watch(member.propose("b", wait));
            else watch(member.read(null, wait));
            await world.advance(1 + draw(10));
          }
          await world.advance(draw(10) * TICK_MS);
          aborter.abort();
        }
        world.network.heal();
        await world.advance(20_000);
        await assertSilent(world);
        for (const member of members) {
          await world.value(member.propose("c", { timeoutMs: 500 }));
          await world.value(member.read(null, { timeoutMs: 500 }));
        }
      });
    }
  });

  for (const isCut of [true, false]) {
    it(`${isCut ? "replaces a silent" : "keeps a healthy"} leader after late pings`, () =>
      withWorld(3, async (world) => {
        const { leader, members } = await quiescedGroup(world);
        const others = members.filter((member) => member !== leader);
        const address = addressOf(leader.id);
        if (isCut) world.network.isolate(address);
        for (const { id } of others) {
          world.network.peerState(addressOf(id), address, LATE);
          world.network.peerState(address, addressOf(id), LATE);
        }
        await world.advance(60 * TICK_MS);
        assertEquals(leader.status().ready, !isCut);
        assertEquals(
          others.some((one) => one.status().role === "leader"),
          isCut,
        );
        if (!isCut) await assertSilent(world);
      }));
  }

  const direct = { forward: false } as const;
  for (
    const [what, call] of [
      ["proposal", (member) => member.propose("b", direct)],
      ["read", (member) => member.read(null, direct)],
      ["change", (member) => member.changeMembership({ demote: [1] }, direct)],
    ] satisfies [string, (member: TestGroup) => Promise<unknown>][]
  ) {
    it(`replaces a silent leader after a follower has refused a ${what}`, () =>
      withWorld(3, async (world) => {
        const { follower, leader, members } = await quiescedGroup(world);
        world.network.isolate(addressOf(leader.id));
        const error = await world.error(call(follower));
        assert(isRaftError(error, "notLeader"), String(error));
        await world.leader(members.filter((member) => member !== leader));
      }));
  }

  it("wakes for a read on any member", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await quiescedGroup(world);
      assertEquals(await world.value(follower.read(null)), ["a"]);
      await world.advance(60 * TICK_MS);
      await assertSilent(world);
      assertEquals(await world.value(leader.read(null)), ["a"]);
    }));

  it("transfers the leadership before its leader stops", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await quiescedGroup(world);
      const { term } = leader.status();
      await world.value(leader.stop());
      const others = members.filter((member) => member !== leader);
      const successor = others.find(({ id }) =>
        id === others[0]?.status().leader
      );
      assertEquals(successor?.status().role, "leader");
      assertEquals(successor?.status().term, term + 1);
    }));

  it("elects another leader when its leader's process has ended (H107)", () =>
    withWorld(3, async (world) => {
      const { leader, members } = await quiescedGroup(world);
      await world.value(world.place(leader.id).host.stop());
      const others = members.filter((member) => member !== leader);
      for (const other of others) reportGone(world, leader, other);
      await world.leader(others);
    }));

  it("elects another leader when apply() fails on its leader after a long time", () =>
    withWorld(3, async (world) => {
      const machines = [1, 2, 3].map(() => new Journal());
      const { leader, members } = await world.ledGroup({ ...QUIET, machines });
      let fail = (_error: Error) => {};
      const apply = () => new Promise((_, reject) => fail = reject);
      Object.assign(machines[leader.id - 1] ?? {}, { apply });
      const proposal = watch(leader.propose("a", { timeoutMs: 60_000 }));
      await world.advance(100 * TICK_MS);
      fail(new Error("There is no memory"));
      assertEquals((await world.outcome(proposal)).type, "rejected");
      await world.leader(members.filter((member) => member !== leader));
    }));

  it("keeps its leader when a follower restarts (H107)", () =>
    withWorld(3, async (world) => {
      const { leader, follower } = await quiescedGroup(world);
      const { term } = leader.status();
      const again = await world.restart(follower.id, new Journal(), QUIET);
      await world.until("the follower is ready", () => again.status().ready);
      assertEquals(again.status().leader, leader.id);
      assertEquals(leader.status().term, term);
    }));
});

describe("quiesced groups with a missing member (H107)", () => {
  const BACK = {
    type: "connected",
    clientAddress: null,
    storageId: null,
  } as const;

  /**
   * Isolates a quiesced follower while the other members write. Then heals the
   * network.
   */
  async function leftBehind(
    world: World,
  ): Promise<readonly [leader: TestGroup, follower: TestGroup]> {
    const { leader, follower } = await quiescedGroup(world);
    world.network.isolate(addressOf(follower.id));
    await world.value(leader.propose("b"));
    await world.until(
      "the leader is quiesced without the follower",
      () => leader.status().quiesced,
    );
    world.network.heal();
    assertEquals(follower.status().quiesced, true);
    assertEquals(await read(world, follower), ["a"]);
    return [leader, follower];
  }

  /** Reads the state of a member without waking the group. */
  function read(world: World, member: TestGroup): Promise<string[]> {
    return world.value(member.read(null, { consistency: "stale" }));
  }

  it("stay quiesced, except for one group per host that probes for the member", () =>
    withWorld(3, async (world) => {
      const groups: TestGroup[] = [];
      for (let group = 1; group <= 20; group++) {
        const options = { ...QUIET, group };
        for (const id of [1, 2, 3]) {
          groups.push(await world.member(id, undefined, options));
        }
      }
      await world.advance(100 * TICK_MS);
      assert(groups.every((member) => member.status().quiesced));
      await world.value(world.place(3).host.stop());
      for (const id of [1, 2]) {
        world.network.peerState(addressOf(id), addressOf(3), GONE);
      }
      const left = groups.filter(({ id }) => id !== 3);
      await world.advance(100 * TICK_MS);
      for (let times = 0; times < 100; times++) {
        await world.advance(7 * TICK_MS);
        const awake = left.filter((member) => !member.status().quiesced);
        // Each of the two hosts wakes one group at a time.
        const numbers = new Set(awake.map(({ group }) => group));
        assert(numbers.size <= 2, `groups ${[...numbers]} are awake`);
      }
    }));

  it("probe new members on connected hosts before members on unreachable ones", () =>
    withWorld(4, async (world) => {
      const members = [1, 2, 3].map(memberAt);
      const groups: TestGroup[] = [];
      for (let group = 1; group <= 20; group++) {
        const options = { ...QUIET, group, members };
        for (const id of [1, 2, 3]) {
          groups.push(await world.member(id, undefined, options));
        }
      }
      await world.advance(100 * TICK_MS);
      await world.value(world.place(3).host.stop());
      for (const id of [1, 2]) {
        world.network.peerState(addressOf(id), addressOf(3), GONE);
        world.network.peerState(addressOf(id), addressOf(4), BACK);
      }
      await world.advance(100 * TICK_MS);
      const leader = groups.findLast((it) =>
        it.id !== 3 && it.status().role === "leader"
      );
      assert(leader !== undefined);
      const newcomer = {
        id: 4,
        address: addressOf(4),
        role: "learner",
      } as const;
      await world.value(leader.changeMembership({ add: [newcomer] }));
      await world.advance(100 * TICK_MS);
      assertEquals(leader.status().quiesced, true);
      const joining = {
        ...QUIET,
        group: leader.group,
        join: true,
        members: [],
      };
      const member = await world.member(4, undefined, joining);
      await world.until("the member is ready", () => member.status().ready);
    }));

  it("find a new member while their leader answers a slow read", () =>
    withWorld(4, async (world) => {
      const machines = [1, 2, 3].map(() => {
        const journal = new Journal();
        return Object.assign(journal, { query: () => new Promise(() => {}) });
      });
      const members = [1, 2, 3].map(memberAt);
      const { leader } = await world.ledGroup({ ...QUIET, members, machines });
      const learner = { ...memberAt(4), role: "learner" } as const;
      await world.value(leader.changeMembership({ add: [learner] }));
      await world.advance(100 * TICK_MS);
      const reading = leader.read(null, {
        consistency: "stale",
        timeoutMs: 60_000,
      });
      const ended = assertRejects(() => reading, RaftError, "deadline");
      // The host looks for missing members every 5 seconds.
      await world.advance(11_000);
      const joining = { ...QUIET, join: true, members: [] };
      const member = await world.member(4, undefined, joining);
      await world.advance(11_000);
      assertEquals(member.status().ready, true);
      await world.advance(60_000);
      await ended;
    }));

  it("find the new members of all groups soon after their start", () =>
    withWorld(4, async (world) => {
      const members = [1, 2, 3].map(memberAt);
      const numbers = Array.from({ length: 20 }, (_, at) => at + 1);
      const learner = { ...memberAt(4), role: "learner" } as const;
      for (const id of [1, 2, 3]) {
        world.network.peerState(addressOf(id), addressOf(4), BACK);
      }
      for (const group of numbers) {
        const { leader } = await world.ledGroup({ ...QUIET, group, members });
        await world.value(leader.changeMembership({ add: [learner] }));
      }
      await world.advance(100 * TICK_MS);
      const joining = { ...QUIET, join: true, members: [] };
      const learners: TestGroup[] = [];
      for (const group of numbers) {
        learners.push(await world.member(4, undefined, { ...joining, group }));
      }
      // The hosts look for missing members every 5 seconds.
      await world.advance(11_000);
      const waiting = learners.filter((member) => !member.status().ready);
      assertEquals(waiting.map(({ group }) => group), []);
    }));

  it("find the member after some time, even if no event reports its connection", () =>
    withWorld(3, async (world) => {
      const [leader, follower] = await leftBehind(world);
      await world.advance(150 * TICK_MS);
      assertEquals(await read(world, follower), ["a", "b"]);
      assertEquals(leader.status().role, "leader");
      await assertSilent(world);
    }));

  it("find the member immediately when its host connects", () =>
    withWorld(3, async (world) => {
      const [leader, follower] = await leftBehind(world);
      const [at, address] = [addressOf(leader.id), addressOf(follower.id)];
      world.network.peerState(at, address, BACK);
      await world.advance(2 * TICK_MS);
      assertEquals(await read(world, follower), ["a", "b"]);
    }));
});

describe("a leader that is reported dead", () => {
  it("is replaced immediately, long before the election timeout", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const others = members.filter((member) => member !== leader);
      world.network.isolate(addressOf(leader.id));
      for (const other of others) reportGone(world, leader, other);
      await world.advance(2 * TICK_MS);
      const roles = others.map((member) => member.status().role);
      assert(roles.includes("leader"));
    }));

  it("stays leader after a false report to a single member", () =>
    withGroup(3, async ({ world, leader, follower }) => {
      const { term } = leader.status();
      for (let times = 0; times < 5; times++) {
        reportGone(world, leader, follower);
        await world.advance(3 * TICK_MS);
      }
      assertEquals(leader.status().role, "leader");
      assertEquals(leader.status().term, term);
      assertEquals(follower.status().leader, leader.id);
    }));
});
