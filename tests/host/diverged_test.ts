import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { hashText } from "../../src/checksum.ts";
import { isRaftError } from "../../src/errors.ts";
import { type Report, tally } from "../../src/host/member/opinions.ts";
import type { Applied } from "../../src/state_machine.ts";
import { Journal } from "./support/machines.ts";
import { tell } from "./support/outcomes.ts";
import {
  type TestGroup,
  type TestOptions,
  withWorld,
  type World,
} from "./support/world.ts";

const CHECK_MS = 1_000;
const OPTIONS = { stateCheckMs: CHECK_MS, snapshotTrailing: 0 } as const;

/** A journal that appends `flaw` to every command. */
class Flawed extends Journal {
  flaw: string;

  constructor(flaw = "") {
    super();
    this.flaw = flaw;
  }

  override apply(entries: readonly Applied<string>[]): number[] {
    return entries.map(({ command }) => this.lines.push(command + this.flaw));
  }

  checksum(): number {
    return hashText(this.lines.join());
  }
}

function codes(members: readonly TestGroup[]): (string | undefined)[] {
  return members.map((member) => member.status().stopped?.code);
}

/** Starts a group that member 1 leads. */
async function start(world: World, machines: readonly Flawed[]) {
  const { leader, members } = await world.ledGroup({ machines, ...OPTIONS });
  const [first = leader, second = leader] = members;
  if (leader !== first) await world.value(leader.transferLeadership(1));
  await world.leader(members);
  return { first, second, members };
}

/** Member 3 is away while a command has a wrong effect on member 1. */
async function disagree(world: World) {
  const machine = new Flawed("!");
  const group = await start(world, [machine, new Flawed(), new Flawed()]);
  await world.restartHost(3);
  await world.value(group.first.propose("a"));
  machine.flaw = "";
  await world.advance(1.5 * CHECK_MS);
  return group;
}

/** Checks that the members have stopped, and that none is to lose its data. */
function assertTied(members: readonly TestGroup[]): void {
  for (const member of members) {
    const { code, message = "" } = member.status().stopped ?? {};
    assertEquals(code, "diverged");
    assertStringIncludes(message, "keep the data of all members");
    assert(!message.includes("empty disk"), message);
  }
}

describe("two members that disagree while the third one is away", () => {
  it("report this at once", () =>
    withWorld(3, async (world) => {
      const { first, second } = await disagree(world);
      for (const [member, other] of [[first, 2], [second, 1]] as const) {
        const problem = member.status().stateProblem ?? "";
        assertMatch(
          problem,
          new RegExp(`member ${other} reported.*no majority`),
        );
        assert(member.explain().reasons.includes(problem));
      }
    }));

  it("let the third one decide from its own log, without another write", () =>
    withWorld(3, async (world) => {
      const { first, second } = await disagree(world);
      // The third member does not report for a check of an earlier term.
      await world.value(first.transferLeadership(2));
      const third = await world.member(3, new Flawed(), OPTIONS);
      await world.advance(3 * CHECK_MS);
      assertEquals(codes([first, second, third]), [
        "diverged",
        undefined,
        undefined,
      ]);
      assertStringIncludes(first.status().stopped?.message ?? "", "empty disk");
      assertStringIncludes(
        second.status().stateProblem ?? "",
        "a majority has confirmed member 2",
      );
    }));

  it("do not count a copy of the leader's snapshot as a second opinion", () =>
    withWorld(3, async (world) => {
      const { first, second } = await disagree(world);
      await world.value(first.snapshot());
      const third = await world.member(3, new Flawed(), OPTIONS);
      await world.advance(3 * CHECK_MS);
      assertTied([first, second, third]);
      assertStringIncludes(
        second.status().stopped?.message ?? "",
        "member 1 and 3 (copied from 1) against member 2",
      );
    }));
});

describe("a state that was copied through a snapshot", () => {
  it("stays a copy in later snapshots, after a restart and on further members", () =>
    withWorld(5, async (world) => {
      // No check takes place until the members restart with `OPTIONS`.
      const quiet = { ...OPTIONS, stateCheckMs: 0 };
      const machines = ["!", "", "?", "", ""].map((flaw) => new Flawed(flaw));
      const { leader, members } = await world.ledGroup({ machines, ...quiet });
      const [first = leader] = members;
      if (leader !== first) await world.value(leader.transferLeadership(1));
      for (const id of [4, 5]) await world.restartHost(id);
      await world.value(first.propose("a"));
      await world.value(first.snapshot());
      const fourth = await world.member(4, new Flawed("!"), quiet);
      await world.value(first.transferLeadership(4));
      await world.value(fourth.propose("b"));
      await world.value(fourth.snapshot());
      const fifth = await world.member(5, new Flawed("!"), quiet);
      await world.until("it has caught up", () => fifth.status().ready);
      await world.value(fourth.propose("c"));
      await world.value(fifth.read(null));
      await world.value(fifth.snapshot());
      await world.restart(5, new Flawed("!"), OPTIONS);
      await world.advance(5 * CHECK_MS);
      assertTied(members.slice(0, 3));
      assertStringIncludes(
        first.status().stopped?.message ?? "",
        "member 1 and 4 (copied from 1) and 5 (copied from 1, 4) against",
      );
    }));

  it("has its own vote after a comparison has confirmed it", () =>
    withWorld(3, async (world) => {
      const machine = new Flawed();
      const { first, second } = await start(world, [
        new Flawed(),
        machine,
        new Flawed(),
      ]);
      await world.restartHost(3);
      await world.value(first.propose("a"));
      await world.advance(2 * CHECK_MS);
      await world.value(first.snapshot());
      const third = await world.member(3, new Flawed(), OPTIONS);
      await world.advance(3 * CHECK_MS);
      machine.flaw = "!";
      await world.value(first.propose("b"));
      await world.advance(2 * CHECK_MS);
      assertEquals(codes([first, second, third]), [
        undefined,
        "diverged",
        undefined,
      ]);
    }));
});

describe("tally()", () => {
  const report = (
    member: number,
    checksum: number,
    ...copiedFrom: number[]
  ): Report => ({ member, checksum, copiedFrom });
  const cases: [string, Report[], number, string][] = [
    ["waits for a third opinion", [report(1, 7), report(2, 7, 1)], 3, "open"],
    [
      "accepts copies that nobody contradicts",
      [report(1, 7), report(2, 7, 1)],
      2,
      "decided",
    ],
    [
      "joins two copies of a member that is gone",
      [report(2, 7, 1), report(3, 7, 1), report(4, 8)],
      3,
      "tied",
    ],
    [
      "lets two opinions outvote one, however many copies it has",
      [
        report(1, 7),
        report(2, 7),
        report(3, 8),
        report(4, 8, 3),
        report(5, 8, 3),
      ],
      5,
      "decided",
    ],
  ];
  for (const [name, reports, voterCount, type] of cases) {
    it(name, () => {
      const result = tally(reports, voterCount);
      assertEquals(result.type, type);
      if (result.type === "decided") assertEquals(result.checksum, 7);
    });
  }
});

describe("members that have stopped with different states", () => {
  /** Returns the index of the verdict. */
  async function diverge(world: World): Promise<number> {
    const machines = ["x", "y", "z"].map((flaw) => new Flawed(flaw));
    const { first, members } = await start(world, machines);
    await world.value(first.propose("a"));
    await world.until("all stop", () => codes(members).every(Boolean));
    assertTied(members);
    return first.status().stopped?.index ?? 0;
  }

  async function restartAll(
    world: World,
    flaws: readonly string[],
    options: TestOptions,
  ) {
    for (const id of [1, 2, 3]) await world.restartHost(id);
    const machines = flaws.map((flaw) => new Flawed(flaw));
    return await world.group({ machines, ...OPTIONS, ...options });
  }

  /** Returns the code and the index of the error of a start. */
  async function refusal(world: World, id: number, recheck?: number) {
    const options = { group: 1, node: id, machine: new Flawed(), recheck };
    const error = await world.error(world.place(id).host.startGroup(options));
    assert(isRaftError(error));
    return [error.code, error.index];
  }

  it("do not start again, not even after a power failure", () =>
    withWorld(3, async (world) => {
      const index = await diverge(world);
      assertEquals(await refusal(world, 1), ["diverged", index]);
      for (const id of [1, 2, 3]) {
        await world.crash(id);
        await world.restartHost(id);
        assertEquals(await refusal(world, id), ["diverged", index]);
        assertEquals(await refusal(world, id, index + 1), ["diverged", index]);
      }
    }));

  it("serve with `recheck` and a corrected machine, and later without the option", () =>
    withWorld(3, async (world) => {
      const recheck = await diverge(world);
      for (const options of [{ recheck }, {}]) {
        const members = await restartAll(world, ["", "", ""], options);
        await world.leader(members);
        await world.advance(3 * CHECK_MS);
        for (const member of members) {
          assertEquals(await world.value(member.read(null)), ["a"]);
          assertEquals(member.explain(), { serving: true, reasons: [] });
        }
      }
    }));

  it("answer nothing with `recheck` while their states still differ", () =>
    withWorld(3, async (world) => {
      const recheck = await diverge(world);
      const options = { ...OPTIONS, recheck };
      const first = await world.restart(1, new Flawed("p"), options);
      const second = await world.restart(2, new Flawed("q"), options);
      await world.advance(5 * CHECK_MS);
      for (const member of [first, second]) {
        assertEquals(member.status().ready, false);
        assertStringIncludes(
          member.explain().reasons.join(),
          "serves again when",
        );
        const read = member.read(null, { consistency: "stale" });
        assertEquals(tell(await world.error(read)), ["diverged", undefined]);
        const write = member.propose("b");
        assertEquals(tell(await world.error(write)), [
          "diverged",
          "notAppended",
        ]);
        await world.error(member.snapshot({ timeoutMs: 100 }));
      }
      const third = await world.restart(3, new Flawed("r"), options);
      await world.advance(5 * CHECK_MS);
      assertTied([first, second, third]);
      assertEquals((await refusal(world, 1, recheck))[0], "diverged");
    }));

  it("do not pass the verdict on to a new group with the same number", () =>
    withWorld(3, async (world) => {
      await diverge(world);
      for (const { host } of world.places) {
        await world.value(host.destroyGroup(1, { wholeGroup: true }));
      }
      for (let starts = 0; starts < 2; starts++) {
        const leader = await world.leader(
          await restartAll(world, ["", "", ""], {}),
        );
        await world.value(leader.propose("b"));
      }
    }));
});
