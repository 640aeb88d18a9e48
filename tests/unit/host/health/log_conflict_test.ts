import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { forceNewClusterFrom } from "../../../../src/recovery/mod.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { scaled } from "../../../support/effort.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  followerOf,
  INITIAL_MEMBERS,
  lines,
  memberAt,
  NOTHING_TRAILS,
  type TestGroup,
  type TestOptions,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { assertMentions } from "../../../support/messages.ts";
import { present } from "../../../support/present.ts";
import { Random } from "../../../support/random.ts";

/** Member 3 is down, 1 and 2 commit, and 2 returns on an old copy. */
interface Story {
  /** Who leads when the copy is taken. With 3, both sides elect in one term. */
  readonly firstLeader: number;
  readonly lostCount: number;
  readonly newCount: number;
  /** Elections on the new side after its first. */
  readonly elections?: number;
  readonly compactsOld?: boolean;
  readonly compactsNew?: boolean;
  /** Member 1 is down meanwhile, rather than cut off. */
  readonly restarts?: boolean;
  /** Its crash loses the commit index of the lost writes. */
  readonly forgetsCommit?: boolean;
  readonly quiesces?: boolean;
  /** A learner has the same log as member 1. */
  readonly hasLearner?: boolean;
  /** The leader sends neither `termStarts` nor `sentThrough`. */
  readonly isPreviousRelease?: boolean;
}

async function lead(world: World, members: TestGroup[], id: number) {
  const leader = await world.leader(members);
  if (leader.id !== id) await world.value(leader.transferLeadership(id));
  return await world.leader(members);
}

/** Returns the intact members, once they can reach the others again. */
async function play(world: World, story: Story) {
  const options: TestOptions = {
    ...NOTHING_TRAILS,
    members: INITIAL_MEMBERS,
    tuning: { quiesceTicks: story.quiesces ? 20 : 0 },
  };
  const optionsOf = (id: number) =>
    id === 4 ? { ...options, members: undefined, join: true } : options;
  const first = await world.group(options);
  const [one, two] = first as [TestGroup, TestGroup];
  let intact = [one];
  const leader = await lead(world, first, story.firstLeader);
  if (story.hasLearner) {
    intact.push(await world.member(4, new Journal(), optionsOf(4)));
    const add = [{ ...memberAt(4), role: "learner" as const }];
    await world.value(leader.changeMembership({ add }));
  }
  await write(world, leader, ["shared"]);
  await world.advance(500);
  const rollBack = world.disk(2).copy();
  await world.crash(3);
  await world.advance(2_000);
  await write(world, one, lines("lost", story.lostCount));
  // A commit index becomes durable with the next entry.
  if (!story.forgetsCommit) await write(world, one, ["after"]);
  await world.advance(story.quiesces ? 3_000 : 500);
  for (const member of intact) {
    if (story.compactsOld) await world.value(member.snapshot());
    if (story.restarts) await world.crash(member.id);
  }
  world.network.drop = ({ from, to }) =>
    intact.some(({ id }) => [from, to].includes(addressOf(id)));
  await world.crash(two.id);
  rollBack();
  const others = [
    await world.restart(2, new Journal(), options),
    await world.restart(3, new Journal(), options),
  ];
  let next = await world.leader(others);
  await write(world, next, lines("new", story.newCount, 100));
  for (let count = story.elections ?? 0; count > 0; count--) {
    next = await lead(world, others, 5 - next.id);
  }
  await write(world, next, ["last"]);
  if (story.compactsNew) await world.value(next.snapshot());
  await world.advance(story.quiesces ? 3_000 : 0);
  world.network.drop = ({ envelopes }) => {
    for (const { message } of story.isPreviousRelease ? envelopes : []) {
      Object.assign(message, { termStarts: undefined, sentThrough: undefined });
    }
    return false;
  };
  const restart = (id: number) =>
    world.restart(id, new Journal(), optionsOf(id));
  if (story.restarts) {
    const ids = intact.map(({ id }) => id);
    intact = [];
    for (const id of ids) intact.push(await restart(id));
  }
  return { intact, others, restart };
}

async function logOf(world: World, id: number) {
  const { lastIndex, snapshot, tail } = await world.disk(id).stored() ?? {};
  return { lastIndex, snapshot, tail };
}

async function check(world: World, story: Story): Promise<void> {
  const { intact, others, restart } = await play(world, story);
  const logs = await Promise.all(intact.map(({ id }) => logOf(world, id)));
  const reads = [];
  for (let count = 0; count < 60; count++) {
    for (const member of intact) reads.push(watch(member.read(null)));
    await world.advance(100);
  }
  assertEquals(reads.filter((read) => read().type === "resolved").length, 0);
  for (const [at, member] of intact.entries()) {
    const { id } = member;
    assertEquals(member.status().stopped?.code, "logConflict");
    assertMentions(
      member.explain().reasons.join(),
      `Keep the data of member ${id}`,
    );
    await world.crash(id);
    const error = await restart(id).catch((error) => error);
    assert(isRaftError(error, "logConflict"));
    assertEquals(await logOf(world, id), logs[at]);
  }
  const leader = await world.leader(others);
  await write(world, leader, ["later"]);
  assertEquals(leader.status().members.filter((one) => one.lostLog), []);
}

describe("a member whose committed entries the leader lacks (H145)", () => {
  const BASE = { firstLeader: 1, lostCount: 50, newCount: 100 };
  const STORIES: Record<string, Story> = {
    "a longer log": BASE,
    "a shorter log": { ...BASE, newCount: 0 },
    "a snapshot instead of the entries": { ...BASE, compactsNew: true },
    "won the same term": { ...BASE, firstLeader: 3 },
    "won the same term, whose first entry is compacted": {
      ...{ ...BASE, firstLeader: 3 },
      ...{ compactsOld: true, compactsNew: true, restarts: true },
    },
    "the previous release": { ...BASE, isPreviousRelease: true },
    "the previous release and a shorter log": {
      ...{ ...BASE, newCount: 20 },
      isPreviousRelease: true,
    },
  };
  for (const [name, story] of Object.entries(STORIES)) {
    it(`stops and keeps its log if the leader has ${name}`, () =>
      withWorld(3, (world) => check(world, story)));
  }

  it("stops and keeps its log in generated histories", async () => {
    for (let seed = 1; seed <= scaled(200); seed++) {
      const random = new Random(seed);
      let story: Story = {
        firstLeader: 1 + random.below(3),
        lostCount: 1 + random.below(30),
        newCount: random.below(60),
        elections: random.below(3),
        compactsOld: random.chance(0.4),
        compactsNew: random.chance(0.4),
        restarts: random.chance(0.5),
        quiesces: random.chance(0.3),
        hasLearner: random.chance(0.3),
      };
      // Only the term's own leader can then tell that it was led twice.
      const isHidden = story.firstLeader === 3 && story.compactsOld &&
        story.restarts;
      if (isHidden) story = { ...story, elections: 0 };
      await withWorld(4, (world) => check(world, story)).catch((cause) => {
        throw new Error(`Seed ${seed}: ${JSON.stringify(story)}`, { cause });
      });
    }
  });

  it("follows the leader if it never stored that they were committed", () =>
    withWorld(3, async (world) => {
      const story = { ...BASE, restarts: true, forgetsCommit: true };
      const { intact, others } = await play(world, story);
      const reads = [...intact, ...others].map((member) => member.read(null));
      for (const state of await world.value(Promise.all(reads))) {
        assertEquals(state, ["shared", ...lines("new", 100, 100), "last"]);
      }
    }));

  it("stops the other side instead, if the intact member wins the election", () =>
    withWorld(3, async (world) => {
      const story = { ...BASE, firstLeader: 3, newCount: 0 };
      const { intact, others } = await play(world, story);
      const [one] = intact as [TestGroup];
      const leader = present(
        others.find((member) => member.status().role === "leader"),
      );
      const other = followerOf(others, leader);
      await world.crash(leader.id);
      const logs = [await logOf(world, 1), await logOf(world, other.id)];
      const reads = [watch(one.read(null)), watch(other.read(null))];
      await world.advance(10_000);
      assertEquals(other.status().stopped?.code, "logConflict");
      assertEquals(await logOf(world, other.id), logs[1]);
      assertEquals(one.status().stopped, null);
      assert(one.status().lastIndex > present(logs[0]?.lastIndex));
      assertEquals(reads.filter((read) => read().type === "resolved"), []);
    }));

  it("stops if it is a witness, and leaves the others serving", () =>
    withWorld(3, async (world) => {
      const witness = { address: addressOf(1), role: "witness" } as const;
      const options = { members: [witness, addressOf(2), addressOf(3)] };
      const first = await world.group(options);
      const [one, two] = first as [TestGroup, TestGroup];
      await write(world, await lead(world, first, 2), ["shared"]);
      await world.advance(500);
      const rollBack = world.disk(2).copy();
      await world.crash(3);
      await write(world, two, lines("lost", 20));
      await world.advance(500);
      world.network.drop = ({ from, to }) => [from, to].includes(addressOf(1));
      await world.crash(2);
      rollBack();
      const others = [
        await world.restart(2, new Journal(), options),
        await world.restart(3, new Journal(), options),
      ];
      await write(world, await world.leader(others), ["new"]);
      world.network.drop = () => false;
      await world.advance(5_000);
      assertEquals(one.status().stopped?.code, "logConflict");
      await write(world, await world.leader(others), ["later"]);
    }));

  it("can become a new cluster that has the lost writes", () =>
    withWorld(3, async (world) => {
      await check(world, BASE);
      const { host } = world.place(1);
      await world.value(host.stop());
      const from = world.disk(1).storage();
      const { storageId } = await from.open({ deployment: "tests" });
      await from.close();
      const storage = new MemoryStorage();
      await forceNewClusterFrom({
        from: { storage: from, deployment: "tests", storageId },
        ...{ storage, deployment: "tests-2", id: 9 },
      });
      const member = await world.value(startCustomMember({
        ...{ storage, deployment: "tests-2", machine: new Journal() },
        ...{ address: addressOf(1), members: [addressOf(1)] },
        ...{ transport: world.network.transport(), clock: world.clock },
        log: false,
      }));
      const state = await world.value(member.read(null));
      assertEquals(state, [
        "shared",
        ...lines("lost", BASE.lostCount),
        "after",
      ]);
      await world.value(member.stop());
    }));
});
