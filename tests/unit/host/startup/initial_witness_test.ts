/** Tests witnesses that `members` lists, and members without a machine. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertStringIncludes,
} from "@std/assert";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import {
  addressOf,
  followerOf,
  lines,
  memberAt,
  type TestGroup,
  type TestOptions,
  watch,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { GUARDED_BOOTSTRAP } from "../../../../src/host/initial_members.ts";

const witnessAt = (host: number) =>
  ({ address: addressOf(host), role: "witness" }) as const;
const SERVERS = [1, 2].map(addressOf);
const MEMBERS = [...SERVERS, witnessAt(3)];
const ALL_VOTERS = { members: [1, 2, 3].map(addressOf) };

/** Starts a member of a group whose witness on host 3 has no machine. */
function start(world: World, host: number, options: TestOptions = {}) {
  world.network.sendsStorageIds = true;
  const machine = host === 3 ? undefined : new Journal();
  return watch(
    world.place(host).host.startGroup({
      group: 1,
      members: MEMBERS,
      machine,
      ...options,
    }),
  );
}

async function cluster(
  world: World,
  optionsOf: (host: number) => TestOptions = () => ({}),
  hosts = [1, 2, 3],
) {
  const members: TestGroup[] = [];
  for (const one of hosts.map((host) => start(world, host, optionsOf(host)))) {
    members.push(await world.value(one));
  }
  const leader = await world.leader(members);
  await write(world, leader, ["a"]);
  await world.advance(1_000);
  const last = members.at(-1);
  assert(last !== undefined);
  return { follower: followerOf(members, leader), last, leader };
}

async function wipe(world: World, host: number): Promise<void> {
  await world.crash(host);
  const place = world.place(host);
  place.host = await world.startHost(place.address, new MemoryDisk(), []);
}

function untilRoles(world: World, member: TestGroup, roles: string) {
  return world.until(
    roles,
    () =>
      member.status().members.map(({ id, role }) => `${id} ${role}`).join(
        ", ",
      ) === roles,
  );
}

async function whyWaiting(world: World, host: number): Promise<string> {
  await world.advance(5_000);
  return world.place(host).host.status().waiting[0]?.reason ?? "";
}

describe("A witness in `members`", () => {
  for (const hasIds of [true, false]) {
    it(`bootstraps ${hasIds ? "with" : "without"} ids, and keeps the quorum`, () =>
      withWorld(3, async (world) => {
        const { follower, last, leader } = await cluster(
          world,
          (id) => hasIds ? { id } : {},
        );
        await untilRoles(world, last, "1 voter, 2 voter, 3 witness");
        await world.crash(leader.id);
        await world.until("the other server leads", () => {
          assert(!last.explain().reasons.join().includes("newest entries"));
          return follower.status().role === "leader";
        });
        await write(world, follower, ["b"]);
        assertEquals(await world.value(follower.read(null)), ["a", "b"]);
      }));
  }

  it("prevents the bootstrap while lists without ids disagree on its role", () =>
    withWorld(3, async (world) => {
      start(world, 1, ALL_VOTERS);
      start(world, 2);
      start(world, 3);
      assertStringIncludes(await whyWaiting(world, 1), "host-3:1 (witness)");
      assertStringIncludes(await whyWaiting(world, 3), "different `members`");
    }));

  it("prevents the bootstrap until lists with ids agree on its role", () =>
    withWorld(3, async (world) => {
      const wrong = await world.value(
        start(world, 1, { ...ALL_VOTERS, id: 1 }),
      );
      for (const id of [2, 3]) start(world, id, { id });
      await world.advance(5_000);
      assertEquals(wrong.status().term, 0);
      assertStringIncludes(
        wrong.explain().reasons.join(),
        "different `members`",
      );
      await world.restartHost(1);
      await write(world, await world.value(start(world, 1, { id: 1 })), ["a"]);
    }));

  it("is refused if the witnesses are a quorum", () =>
    withWorld(1, async (world) => {
      const members = [addressOf(1), witnessAt(2), witnessAt(3)];
      for (const id of [1, undefined]) {
        const error = await world.error(start(world, 1, { id, members }));
        assertInstanceOf(error, RangeError);
        assertStringIncludes(error.message, "quorum");
      }
    }));

  it("joins a running group, and returns after a wipe and after a removal", () =>
    withWorld(3, async (world) => {
      const { leader } = await cluster(world, () => ({ members: SERVERS }), [
        1,
        2,
      ]);
      for (const id of [3, 4]) {
        const witness = await world.value(start(world, 3));
        await untilRoles(world, witness, `1 voter, 2 voter, ${id} witness`);
        await wipe(world, 3);
      }
      await world.value(leader.changeMembership({ remove: [4] }));
      await world.value(leader.admit({ address: addressOf(3) }));
      const witness = await world.value(start(world, 3));
      await untilRoles(world, witness, "1 voter, 2 voter, 6 witness");
    }));

  it("lets a wiped server rejoin", () =>
    withWorld(3, async (world) => {
      const { follower, leader } = await cluster(world);
      await wipe(world, leader.id);
      const again = await world.value(start(world, leader.id));
      await untilRoles(
        world,
        again,
        `${follower.id} voter, 3 witness, 4 voter`,
      );
      assertEquals(await world.value(again.read(null)), ["a"]);
    }));

  it("explains that it is waiting for the only up-to-date server", () =>
    withWorld(3, async (world) => {
      const { follower, last, leader } = await cluster(world);
      world.network.isolate(addressOf(follower.id));
      await write(world, leader, ["b"]);
      await world.crash(leader.id);
      world.network.heal();
      await world.advance(2_000);
      for (let round = 0; round < 20; round++) {
        await world.advance(250);
        for (const member of [follower, last]) {
          const { reasons: [first = ""], serving } = member.explain();
          assert(!serving);
          assertStringIncludes(first, `is waiting for member ${leader.id}`);
          assertStringIncludes(first, "newest entries");
        }
      }
      await world.restartHost(leader.id);
      start(world, leader.id);
      assertEquals(await world.value(follower.read(null)), ["a", "b"]);
      assertEquals(follower.explain().reasons, []);
    }));

  it("does not blame a missing server if the others can elect a leader without it", () =>
    withWorld(5, async (world) => {
      const hosts = [1, 2, 4, 5, 3];
      const members = [...[1, 2, 4, 5].map(addressOf), witnessAt(3)];
      const { last, leader } = await cluster(world, () => ({ members }), hosts);
      const others = [1, 2, 4, 5].filter((id) => id !== leader.id);
      // Only the witness receives this entry.
      for (const id of others) world.network.isolate(addressOf(id));
      watch(leader.propose("b"));
      await world.until(
        "the witness has it",
        () =>
          last.status().lastIndex === leader.status().lastIndex &&
          leader.status().lastIndex > leader.status().commitIndex,
      );
      await world.crash(leader.id);
      world.network.heal();
      // The servers reach only the witness, so their election stays undecided.
      world.network.drop = ({ from, to }) => ![from, to].includes(addressOf(3));
      await world.advance(5_000);
      const { reasons, serving } = last.explain();
      assert(
        !serving && !reasons.join().includes("newest entries"),
        `${reasons}`,
      );
      world.network.heal();
      await world.until(
        "another server leads",
        () => others.includes(last.status().leader ?? 0),
      );
    }));

  it("compacts its log, receives snapshots and restarts from them", () =>
    withWorld(3, async (world) => {
      const options = { snapshots: { entries: 10, trailing: 0 } };
      const { last, leader } = await cluster(world, () => options);
      await write(world, leader, lines("b", 20));
      await world.until(
        "it has compacted",
        () => last.status().firstIndex > 10,
      );
      await world.crash(3);
      await world.advance(2_000);
      await write(world, leader, lines("c", 5));
      const index = await world.value(leader.snapshot());
      await world.restartHost(3);
      const again = await world.value(start(world, 3));
      await world.value(again.ready);
      assertEquals(again.status().snapshotIndex, index);
    }));
});

describe("A member without a machine", () => {
  it("does not start unless it is listed as a witness", () =>
    withWorld(1, async (world) => {
      for (const options of [{}, { id: 1 }, { join: true }]) {
        const error = await world.error(
          start(world, 1, { ...options, machine: undefined }),
        );
        assertInstanceOf(error, TypeError);
        assertStringIncludes(error.message, '"machine" is missing');
      }
    }));

  it("cannot start from a voter's data or replace a voter", () =>
    withWorld(3, async (world) => {
      await cluster(world, () => ({ ...ALL_VOTERS, machine: new Journal() }));
      await world.restartHost(3);
      assertEquals(
        codeAndOutcome(await world.error(start(world, 3)))[0],
        "identityMismatch",
      );
      await wipe(world, 3);
      start(world, 3);
      assertStringIncludes(await whyWaiting(world, 3), "keeps data");
    }));

  it("waits to join until the group has a second voter", () =>
    withWorld(3, async (world) => {
      const first = start(world, 1, {
        members: SERVERS.slice(0, 1),
        ...GUARDED_BOOTSTRAP,
      });
      await world.value((await world.value(first)).ready);
      const witness = start(world, 3);
      assertStringIncludes(await whyWaiting(world, 3), "two voters");
      await world.value(start(world, 2));
      await world.value((await world.value(witness)).ready);
    }));

  for (const source of ["log", "snapshot"]) {
    it(`stops before it acknowledges data from the ${source}`, () =>
      withWorld(3, async (world) => {
        const options = { members: SERVERS, snapshots: { trailing: 0 } };
        const { leader } = await cluster(world, () => options, [1, 2]);
        if (source === "snapshot") await world.value(leader.snapshot());
        const member = await world.value(
          start(world, 3, { id: 3, join: true, members: undefined }),
        );
        assertEquals(
          codeAndOutcome(await world.error(member.propose("b")))[0],
          "noState",
        );
        const add = [{ ...memberAt(3), role: "staging" }] as const;
        await world.value(leader.changeMembership({ add }));
        assertEquals(
          (await world.value(member.closed)).code,
          "identityMismatch",
        );
        assertEquals(leader.status().members[2]?.matchIndex, 0);
      }));
  }
});
