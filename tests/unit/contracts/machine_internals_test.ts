// @ts-check
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  internalsOf,
  type MachineInternals,
  setInternals,
} from "../../../src/contracts/machine_internals.ts";
import { startTestCluster } from "../../../src/testing/test_cluster.ts";
import { withVirtualGlobals } from "../../../src/testing/virtual_globals.ts";
import { Journal } from "../../support/host/machines.ts";

/** Has the members and the capabilities of `T`, with `true` for each hook. */
type Outline<T> = {
  [Name in keyof T]-?: undefined extends T[Name]
    ? Record<keyof NonNullable<T[Name]>, true>
    : true;
};

/** The compiler keeps this complete. */
const OUTLINE: Outline<MachineInternals> = {
  checksCommands: true,
  copiesBytes: true,
  countWrites: true,
  shareBudget: true,
  effects: { fork: true, isRepair: true, versions: true },
  defined: {
    attach: true,
    checkRelease: true,
    dropTimers: true,
    handBack: true,
    isScanning: true,
    isWorking: true,
    names: true,
    prerequisiteOf: true,
    problems: true,
  },
  tasks: {
    drain: true,
    names: true,
    work: true,
  },
  quota: {
    limitState: true,
    reservedBytes: true,
    stateBytes: true,
    stateParts: true,
  },
  loggedQuota: { historyBytes: true, quotaCommand: true, refusalOf: true },
  erasure: {
    applyPurge: true,
    dropHistory: true,
    hasUnreadHistory: true,
    preparePurge: true,
  },
  sql: { access: true },
  cache: { createTwin: true, isDamaged: true, scrub: true },
};

/** Lists the members of an object, and those of its capabilities. */
function membersOf(internals: object): [string, unknown][] {
  return Object.entries(internals).flatMap((member) =>
    typeof member[1] === "object" ? [member, ...membersOf(member[1])] : [member]
  );
}

/** Replaces each hook of an outline with one that reads the clock. */
function toClocks(outline: object): object {
  const toClock = (value: object | true) =>
    value === true ? () => Date.now() : toClocks(value);
  return Object.fromEntries(
    Object.entries(outline).map(([name, value]) => [name, toClock(value)]),
  );
}

describe("the internals of a machine", () => {
  it("are not taken from the members of an application's class", async () => {
    const read = new Set<string>();
    const newMachine = () => {
      const machine = new Journal();
      for (const name of new Map(membersOf(OUTLINE)).keys()) {
        Object.defineProperty(machine, name, { get: () => read.add(name) });
      }
      return machine;
    };
    await using cluster = await startTestCluster(newMachine, { size: 1 });
    const member = await cluster.leader();
    await member.propose("a");
    await member.snapshot();
    assertEquals(await member.read(null), ["a"]);
    assertEquals([member.problems(), member.status().versions], [[], null]);
    assertEquals([...read], []);
  });

  it("all pass through the test kit's wrapper, and see its clock", () => {
    const clocks = toClocks(OUTLINE) as MachineInternals;
    const fork = () => ({ execute: () => Date.now() });
    const machine = setInternals(
      {},
      { ...clocks, effects: clocks.effects && { ...clocks.effects, fork } },
    );
    const globals = { now: () => 0, wallNow: () => 7 };
    const wrapped = internalsOf(withVirtualGlobals(machine, globals));
    const clockless = [
      "countWrites",
      "isScanning",
      "isWorking",
      "reservedBytes",
      "stateBytes",
      "stateParts",
      "versions",
    ];
    const members = membersOf(wrapped);
    assertEquals(members.length, membersOf(OUTLINE).length);
    const withRealClock = members.filter(([name, hook]) =>
      name !== "fork" && typeof hook === "function" && hook() !== 7
    );
    assertEquals(withRealClock.map(([name]) => name).sort(), clockless);
    const entry = { index: 1, term: 1, maxBytes: 1 };
    assertEquals(wrapped.effects?.fork().execute(null, entry), 7);
  });
});
