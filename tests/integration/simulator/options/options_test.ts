import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import { applyOverrides } from "../../../../src/simulator/options/overrides.ts";
import type { SimOptions } from "../../../../src/simulator/options/options.ts";
import { simulate } from "../../../../src/simulator/mod.ts";
import { Adder, adding } from "../../../support/simulator/adder.ts";
import { scaled } from "../../../support/effort.ts";

/** Starts a simulation with options that the types may not allow. */
function start(options: object): Promise<unknown> {
  return simulate({ seed: 1, ...adding(), ...options });
}

describe("options of simulate()", () => {
  it("can be overridden individually, even in nested objects", () => {
    const drawn = drawOptions(3);
    const changed = applyOverrides(drawn, {
      protocol: { snapshots: { everyCount: 5 } },
    });
    const { protocol } = drawn;
    const snapshots = { ...protocol.snapshots, everyCount: 5 };
    assertEquals(changed, { ...drawn, protocol: { ...protocol, snapshots } });
  });

  it("clamp clock drift if an override enables leases", () => {
    const drifts = ({ clock }: SimOptions) =>
      clock.rates.some((rate) => rate < 0.95 || rate > 1.05);
    const all = Array.from({ length: 50 }, (_, seed) => drawOptions(seed));
    assert(all.some(drifts));
    const protocol = { leaseReads: true };
    for (const drawn of all) {
      assert(!drifts(applyOverrides(drawn, { protocol })));
    }
    const clock = { rates: [0.9] };
    const [drawn = drawOptions(0)] = all;
    assertEquals(applyOverrides(drawn, { clock, protocol }).clock.rates, [0.9]);
  });

  it("accept all values that drawOptions() returns", () => {
    for (let seed = 0; seed < scaled(300); seed++) {
      const drawn = drawOptions(seed);
      const { seed: _, ...overrides } = drawn;
      assertEquals(applyOverrides(drawn, overrides), drawn);
    }
  });

  it("are rejected if their names are unknown", async () => {
    const cases: [options: object, message: string][] = [
      [{ seeds: 5 }, 'Cannot simulate: there is no option "seeds"'],
      [
        { overrides: { tick: 5 } },
        'there is no option "overrides.tick"',
      ],
      [{ overrides: { seed: 5 } }, 'there is no option "overrides.seed"'],
      [
        { overrides: { protocol: { snapshots: { evryCount: 5 } } } },
        '"overrides.protocol.snapshots.evryCount"',
      ],
      [{ overrides: { core: { ticks: 5 } } }, '"overrides.core.ticks"'],
      [
        { overrides: { flags: [[{ preVotes: true }]] } },
        'there is no option "preVotes"',
      ],
    ];
    for (const [options, message] of cases) {
      await assertRejects(() => start(options), TypeError, message);
    }
  });

  it("are rejected if a value is out of range", async () => {
    const cases: [overrides: object, message: string][] = [
      [{ members: 9 }, "members is 9"],
      [{ groups: 0 }, "groups is 0"],
      [{ ticks: -9 }, "ticks is -9"],
      [
        { clients: { count: NaN } },
        "clients.count is NaN",
      ],
      [
        { faults: { kinds: ["crush"] } },
        'faults.kinds[0] is "crush"',
      ],
      [{ faults: { shapes: [] } }, "faults.shapes has 0 items"],
      [{ tail: "none" }, 'tail is "none", expected one of "all", '],
      [
        { disk: { loadFailRate: 1.001 } },
        "expected a number from 0 to 1",
      ],
      [{ clock: { rates: [0] } }, "rates[0] is 0"],
      [{ core: { electionTicks: 0 } }, "electionTicks is 0"],
    ];
    for (const [overrides, message] of cases) {
      await assertRejects(() => start({ overrides }), RangeError, message);
    }
    assertThrows(
      () => applyOverrides(drawOptions(1), { members: 9 }),
      RangeError,
      "Cannot simulate: overrides.members is 9",
    );
  });

  it("are rejected if the seed is invalid", async () => {
    for (const seed of [-1, 0.5, NaN, 2 ** 53]) {
      await assertRejects(() => start({ seed }), RangeError, "seed is");
    }
  });

  it("are rejected if a value has the wrong type", async () => {
    const cases: [options: object, message: string][] = [
      [
        { machine: new Adder() },
        "machine is an instance of Adder",
      ],
      [{ machine: Adder }, "machine is the class Adder"],
      [{ next: 5 }, "next is 5"],
      [{ checkHistory: {} }, "checkHistory is an object"],
      [{ overrides: null }, "overrides is null, expected an object"],
      [{ overrides: { faults: [] } }, "overrides.faults is an array"],
      [{ overrides: { members: "three" } }, 'members is "three"'],
      [{ overrides: { flags: [{}] } }, "flags[0] is an object"],
      [{ seed: "7" }, 'seed is "7"'],
      [{ seed: undefined }, "seed is missing"],
    ];
    for (const [options, message] of cases) {
      await assertRejects(() => start(options), TypeError, message);
    }
    // The declared type does not allow `null`.
    await assertRejects(
      () => simulate(null as never),
      TypeError,
      "options are",
    );
  });

  it("are rejected if the machine is missing a method or its command schema", async () => {
    const without = (part: object) => ({
      machine: () => Object.assign(new Adder(), part),
    });
    await assertRejects(
      () => start(without({ restore: undefined })),
      TypeError,
      "Cannot start a simulation: machine is missing restore",
    );
    await assertRejects(
      () => start(without({ command: undefined })),
      TypeError,
      "machine.command is missing",
    );
  });

  it("are rejected if `machine` or `next` is missing", async () => {
    await assertRejects(
      () => start({ next: undefined }),
      TypeError,
      "next is missing",
    );
    await assertRejects(
      () => start({ machine: undefined }),
      TypeError,
      "machine is missing",
    );
  });
});
