/** Tests that a group bootstraps once, and only with all initial members (H80). */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { messageOf } from "../../../../src/contracts/errors.ts";
import { Journal } from "../../../support/host/machines.ts";
import {
  addressOf,
  memberAt,
  type TestGroup,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";

/** Long enough for many elections. */
const WHILE_MS = 10_000;

/** Asserts that one reason of `explain()` contains all these parts. */
function assertExplains(member: TestGroup, ...parts: readonly string[]): void {
  const { reasons } = member.explain();
  assert(
    reasons.some((reason) => parts.every((part) => reason.includes(part))),
    reasons.join("\n"),
  );
}

async function assertNoLeader(world: World, members: readonly TestGroup[]) {
  await world.advance(WHILE_MS);
  for (const member of members) {
    const { lastIndex, ready } = member.status();
    assertEquals([lastIndex, ready], [0, false]);
  }
}

/** Writes to a group of one, then restarts it with a list of three members. */
async function extendedList(world: World) {
  const alone = await world.member(1, new Journal(), {
    members: [memberAt(1)],
  });
  await write(world, await world.leader([alone]), ["100"]);
  const old = await world.restart(1);
  return { old, added: [await world.member(2), await world.member(3)] };
}

describe("a new group", () => {
  it("waits for its last initial member, and names it", () =>
    withWorld(3, async (world) => {
      const [one, two] = [await world.member(1), await world.member(2)];
      await assertNoLeader(world, [one, two]);
      assertExplains(one, "cannot bootstrap without member 3:");
      assertExplains(two, "cannot bootstrap without member 3:");
      const error = await world.error(one.propose("a", { timeoutMs: 1_000 }));
      assertStringIncludes(messageOf(error), "all its initial members");
      const leader = await world.leader([one, two, await world.member(3)]);
      assertEquals(leader.explain(), { serving: true, reasons: [] });
    }));

  it("waits without pre-vote too, and keeps its term", () =>
    withWorld(3, async (world) => {
      const start = (id: number) =>
        world.member(id, new Journal(), { tuning: { preVote: false } });
      const [one, two] = [await start(1), await start(2)];
      await assertNoLeader(world, [one, two]);
      assertEquals(one.status().term, 0);
      await world.leader([one, two, await start(3)]);
    }));

  for (
    const [what, wrong] of [
      ["another list", { members: [memberAt(1), memberAt(3)] }],
      ["`join`", { members: undefined, join: true }],
    ] as const
  ) {
    it(`names a member with ${what}, and bootstraps once it is corrected`, () =>
      withWorld(3, async (world) => {
        const [one, two] = [await world.member(1), await world.member(2)];
        const three = await world.member(3, new Journal(), wrong);
        await assertNoLeader(world, [one, two, three]);
        assertExplains(two, "cannot bootstrap without member 3:");
        assertExplains(two, `member 3 at "${addressOf(3)}"`, "different");
        const leader = await world.leader([one, two, await world.restart(3)]);
        assertEquals(leader.explain(), { serving: true, reasons: [] });
      }));
  }

  it("names the hosts that run the same member, and bootstraps once they are corrected", () =>
    withWorld(3, async (world) => {
      const members: TestGroup[] = [];
      for (const host of [1, 2, 3]) {
        const order = [host, ...[1, 2, 3].filter((other) => other !== host)];
        const list = order.map((other, at) => (
          { id: at + 1, address: addressOf(other) }
        ));
        const options = { id: 1, members: list };
        members.push(await world.member(host, new Journal(), options));
      }
      await assertNoLeader(world, members);
      const [one] = members;
      assert(one !== undefined);
      assertExplains(one, `the host at "${addressOf(2)}" also runs member 1`);
      assertExplains(one, `the host at "${addressOf(3)}" also runs member 1`);
      await world.leader([one, await world.restart(2), await world.restart(3)]);
    }));
});

describe("a group whose `members` were extended", () => {
  it("keeps its data, and the added members do not form a second group", () =>
    withWorld(3, async (world) => {
      const { added, old } = await extendedList(world);
      await assertNoLeader(world, added);
      assertEquals(await world.value(old.read(null)), ["100"]);
      for (const member of added) {
        assertExplains(member, "member 1 at", "already has the data");
        assertExplains(old, `lists member ${member.id} at`, "never had");
      }
    }));

  it("refuses `join` together with the list instead of ignoring it", () =>
    withWorld(3, async (world) => {
      await extendedList(world);
      const restart = () => world.restart(2, new Journal(), { join: true });
      await assertRejects(restart, RangeError, "`join`");
    }));

  it("can still add these members", () =>
    withWorld(3, async (world) => {
      const { added, old } = await extendedList(world);
      await world.advance(WHILE_MS);
      const add = [memberAt(2), memberAt(3)];
      await world.value(old.changeMembership({ add }));
      await world.leader([old, ...added]);
      for (const member of added) {
        assertEquals(await world.value(member.read(null)), ["100"]);
      }
      assertEquals(old.explain().reasons, []);
    }));

  it("reports a changed address, but not the initial address of a moved member", () =>
    withWorld(3, async (world) => {
      const { leader } = await world.ledGroup({ count: 2 });
      const update = [{ id: 3, address: "moved:1" }];
      await world.value(leader.changeMembership({ update }, { force: true }));
      const listed = (member: TestGroup) =>
        member.explain().reasons.filter((it) => it.includes("`members` lists"));
      assertEquals(listed(leader), []);
      const edited = await world.restart(1, new Journal(), {
        members: [memberAt(1), memberAt(2), { id: 3, address: "edited:1" }],
      });
      await world.value(edited.ready);
      assertExplains(edited, 'member 3 at "edited:1"', 'at "moved:1"');
    }));
});

describe("two of three members with empty disks", () => {
  it("do not bootstrap while the third is down, and stop when it returns", () =>
    withWorld(3, async (world) => {
      world.network.sendsStorageIds = true;
      await write(world, (await world.ledGroup()).leader, ["100"]);
      await world.advance(1_000);
      await world.crash(3);
      const empty = [await world.replaceDisk(1), await world.replaceDisk(2)];
      await assertNoLeader(world, empty);
      await world.restart(3);
      await world.advance(WHILE_MS);
      assertEquals(
        empty.map((member) => member.status().stopped?.code),
        ["replacedDisk", "replacedDisk"],
      );
    }));

  it("elect no leader, even if the third never registered their old disks", () =>
    withWorld(3, async (world) => {
      await write(world, (await world.ledGroup()).leader, ["100"]);
      for (const id of [1, 2, 3]) await world.crash(id);
      const empty = [await world.replaceDisk(1), await world.replaceDisk(2)];
      await world.restart(3);
      await assertNoLeader(world, empty);
    }));
});
