import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { hashText } from "../../../../src/codec/hash.ts";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { tally, type VoterReport } from "../../../../src/host/health/tally.ts";
import { describeDivergence } from "../../../../src/host/health/divergence.ts";
import type { CommittedCommand } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import { codeAndOutcome } from "../../../support/host/outcomes.ts";
import {
  type TestGroup,
  type TestOptions,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

const CHECK_MS = 1_000;
const OPTIONS = {
  tuning: { stateCheckMs: CHECK_MS },
  snapshots: { trailing: 0 },
} as const;

/** A journal that appends `flaw` to every command. */
class Flawed extends Journal {
  flaw: string;

  constructor(flaw = "") {
    super();
    this.flaw = flaw;
  }

  override apply(entries: readonly CommittedCommand<string>[]): number[] {
    return entries.map(({ command }) => this.lines.push(command + this.flaw));
  }

  checksum(): number {
    return hashText(this.lines.join());
  }
}

/** A journal whose state cannot be compared. */
class Unsummed extends Journal {
  checksum(): undefined {
    return undefined;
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

/**
 * Checks that the members have stopped, and that none is told to discard its
 * data.
 */
function assertTied(members: readonly TestGroup[]): void {
  for (const member of members) {
    const { code, message = "" } = member.status().stopped ?? {};
    assertEquals(code, "diverged");
    assertStringIncludes(message, "keep the data of all members");
    assert(!message.includes("replace it"), message);
  }
}

describe("two members with different checksums while the third is down", () => {
  it("report the mismatch immediately", () =>
    withWorld(3, async (world) => {
      const { first, second } = await disagree(world);
      for (const [member, other] of [[first, 2], [second, 1]] as const) {
        const problem = member.problems()[0]?.message ?? "";
        assertMatch(
          problem,
          new RegExp(`member ${other} reported.*no majority`),
        );
        assert(
          member.explain().reasons.includes(`stateUnconfirmed: ${problem}`),
        );
      }
    }));

  it("let the third break the tie on its return, without another write", () =>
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
      assertStringIncludes(first.status().stopped?.message ?? "", "replace it");
      assertStringIncludes(
        second.problems()[0]?.message ?? "",
        "a majority has confirmed member 2",
      );
    }));

  it("do not count a copy of the leader's snapshot as an independent vote", () =>
    withWorld(3, async (world) => {
      const { first, second } = await disagree(world);
      await world.value(first.snapshot());
      const third = await world.member(3, new Flawed(), OPTIONS);
      await world.advance(3 * CHECK_MS);
      assertTied([first, second, third]);
      assertStringIncludes(
        second.status().stopped?.message ?? "",
        "members 1 and 3 (copied from 1) against member 2",
      );
    }));
});

describe("a state that was copied through a snapshot", () => {
  it("remains marked as copied across snapshots, restarts and transfers", () =>
    withWorld(5, async (world) => {
      // No check takes place until the members restart with `OPTIONS`.
      const quiet = { ...OPTIONS, tuning: { stateCheckMs: 0 } };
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
        "members 1, 4 (copied from 1) and 5 (copied from 1, 4) against",
      );
    }));

  it("counts as an independent vote once a comparison confirms it", () =>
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

describe("a missing checksum", () => {
  for (const count of [1, 2]) {
    it(`stops nobody if ${count} of 3 machines return none`, () =>
      withWorld(3, async (world) => {
        const machines = [0, 1, 2].map((at) =>
          at < count ? new Unsummed() : new Flawed()
        );
        const group = await world.ledGroup({ machines, ...OPTIONS });
        await world.value(group.leader.propose("a"));
        await world.advance(3 * CHECK_MS);
        assertEquals(codes(group.members), [undefined, undefined, undefined]);
      }));
  }
});

describe("a follower whose machine has its own disk", () => {
  class OnDisk extends Flawed {
    appliedIndex = 0;

    override apply(entries: readonly CommittedCommand<string>[]): number[] {
      this.appliedIndex = entries.at(-1)?.index ?? this.appliedIndex;
      return super.apply(entries);
    }
  }

  /** Restarts a follower of an idle group, whose log has no check to replay. */
  async function restart(world: World, damage: readonly string[]) {
    const machine = new OnDisk();
    const machines = [new OnDisk(), machine, new OnDisk()];
    const { first, second } = await start(world, machines);
    await world.value(first.propose("a"));
    await world.advance(3 * CHECK_MS);
    await world.value(second.snapshot());
    await world.restartHost(2);
    machine.lines.push(...damage);
    const member = await world.member(2, machine, OPTIONS);
    await world.advance(3 * CHECK_MS);
    return member;
  }

  it("stops without another write if its files changed while it was down", () =>
    withWorld(3, async (world) => {
      assertEquals(codes([await restart(world, ["damage"])]), ["diverged"]);
    }));

  it("requests no further comparison when one has confirmed its files", () =>
    withWorld(3, async (world) => {
      const member = await restart(world, []);
      const { lastIndex } = member.status();
      await world.advance(5 * CHECK_MS);
      assertEquals(member.status().lastIndex, lastIndex);
      assertEquals(member.explain(), { serving: true, reasons: [] });
    }));
});

describe("describeDivergence()", () => {
  it("names the members in the same order, whichever has reported first", () => {
    const message = describeDivergence({
      id: 2,
      from: 1,
      index: 4,
      own: 8,
      reports: [3, 1].map((member) => ({
        member,
        checksum: 7,
        copiedFrom: [],
      })),
      result: { type: "decided", checksum: 7, votes: 2 },
    });
    assertStringIncludes(message, "the state of members 1 and 3,");
  });
});

describe("tally()", () => {
  const report = (
    member: number,
    checksum: number,
    ...copiedFrom: number[]
  ): VoterReport => ({ member, checksum, copiedFrom });
  const cases: [string, VoterReport[], number, string][] = [
    ["waits for a third vote", [report(1, 7), report(2, 7, 1)], 3, "open"],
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
      "lets two votes outvote one, however many copies it has",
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
  /** Returns the index of the failed check. */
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
    const options = {
      group: 1,
      id,
      machine: new Flawed(),
      recovery: { recheck },
    };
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

  it("recover with `recheck` and a fixed machine, and then restart without the option", () =>
    withWorld(3, async (world) => {
      const recheck = await diverge(world);
      for (const options of [{ recovery: { recheck } }, {}]) {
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
      const options = { ...OPTIONS, recovery: { recheck } };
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
        const error = await world.error(read);
        assertEquals(codeAndOutcome(error), ["rechecking", undefined]);
        assert(isRaftError(error) && error.retryable);
        const write = member.propose("b");
        assertEquals(codeAndOutcome(await world.error(write)), [
          "rechecking",
          "notAppended",
        ]);
        await world.error(member.snapshot({ timeoutMs: 100 }));
      }
      const third = await world.restart(3, new Flawed("r"), options);
      await world.advance(5 * CHECK_MS);
      assertTied([first, second, third]);
      assertEquals((await refusal(world, 1, recheck))[0], "diverged");
    }));

  for (
    const [what, newMachine] of [
      ["returns no checksum", () => new Unsummed()],
      ["has no method checksum()", () => new Journal()],
    ] as const
  ) {
    it(`do not serve with \`recheck\` if their machine ${what}`, () =>
      withWorld(3, async (world) => {
        const recheck = await diverge(world);
        for (const id of [1, 2, 3]) await world.restartHost(id);
        const machines = [1, 2, 3].map(newMachine);
        const members = await world.group({
          machines,
          ...OPTIONS,
          recovery: { recheck },
        });
        await world.advance(10 * CHECK_MS);
        for (const member of members) {
          const { reasons, serving } = member.explain();
          assertEquals(serving, false);
          assertStringIncludes(reasons.join(), "cannot compare its state");
          const error = await world.error(member.read(null));
          assertEquals(codeAndOutcome(error), ["diverged", undefined]);
        }
      }));
  }

  it("do not block a new group with the same number", () =>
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
