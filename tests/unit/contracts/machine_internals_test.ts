// @ts-check
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  internalsOf,
  type MachineInternals,
  setInternals,
  type TaskHooks,
} from "../../../src/contracts/machine_internals.ts";
import { startTestCluster } from "../../../src/testing/test_cluster.ts";
import { withVirtualGlobals } from "../../../src/testing/virtual_globals.ts";
import { Journal } from "../../support/host/machines.ts";

/** The compiler keeps this list complete. */
const HOOKS = Object.keys(
  {
    applyPurge: true,
    attach: true,
    checkRelease: true,
    checksCommands: true,
    copiesBytes: true,
    countWrites: true,
    dropTimers: true,
    fork: true,
    historyBytes: true,
    isRepair: true,
    isScanning: true,
    names: true,
    prerequisiteOf: true,
    problems: true,
    purge: true,
    quotaCommand: true,
    refusalOf: true,
    purgedHistory: true,
    stateBytes: true,
    stateParts: true,
    limitState: true,
    reservedBytes: true,
    shareBudget: true,
    sqlAccess: true,
    tasks: true,
    versions: true,
  } satisfies Record<keyof MachineInternals, true>,
);

describe("the internals of a machine", () => {
  it("are not taken from the members of an application's class", async () => {
    const read = new Set<string>();
    const newMachine = () => {
      const machine = new Journal();
      for (const name of HOOKS) {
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
    const hooks = HOOKS.filter((name) => name !== "fork" && name !== "tasks");
    const taskHooks = ["drain", "handBack", "isWorking", "work"];
    const clocks = (names: string[]): object =>
      Object.fromEntries(names.map((name) => [name, () => Date.now()]));
    const machine = setInternals({}, {
      ...clocks(hooks),
      tasks: clocks(taskHooks) as TaskHooks,
      fork: () => ({ execute: () => Date.now() }),
    });
    const globals = { now: () => 0, wallNow: () => 7 };
    const wrapped = internalsOf(withVirtualGlobals(machine, globals));
    const clockless = [
      "isScanning",
      "isWorking",
      "reservedBytes",
      "stateBytes",
      "stateParts",
      "versions",
    ];
    const all = { ...wrapped, ...wrapped.tasks };
    assertEquals(
      [...hooks, ...taskHooks].filter((name) => Reflect.get(all, name)() !== 7)
        .sort(),
      clockless,
    );
    const entry = { index: 1, term: 1, maxBytes: 1 };
    assertEquals(wrapped.fork?.().execute(null, entry), 7);
  });
});
