import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import {
  type SimOverrides,
  type SimResult,
  simulate,
} from "../../../../src/simulator/mod.ts";
import { adding } from "../../../support/simulator/adder.ts";
import { runBuiltin } from "../../../support/simulator/run_builtin.ts";

const TICKS = 200;

async function run(
  seed: number,
  overrides: SimOverrides = {},
): Promise<SimResult> {
  return await runBuiltin({ seed, overrides: { ticks: TICKS, ...overrides } });
}

describe("simulate()", () => {
  it("gives the same run for the same seed, even if several seeds run at the same time (H137)", async () => {
    const seeds = [2, 4, 5];
    const alone: string[] = [];
    for (const seed of seeds) alone.push((await run(seed)).hash);
    const together = await Promise.all(seeds.map((seed) => run(seed)));
    assertEquals(together.map(({ hash }) => hash), alone);
    assertEquals(new Set(alone).size, seeds.length);
  });

  it("gives the same run with and without an observer", async () => {
    let events = 0;
    const { seed, hash } = await run(2);
    const watched = await runBuiltin({
      seed,
      overrides: { ticks: TICKS },
      onEvent: () => events++,
    });
    assertEquals(watched.hash, hash);
    assertEquals(watched.steps, events);
  });

  it("draws different clusters and faults for different seeds", () => {
    const sizes = new Set<number>();
    const kinds = new Set<string>();
    const tails = new Set<string>();
    for (let seed = 0; seed < 80; seed++) {
      const { members, faults, tail } = drawOptions(seed);
      sizes.add(members);
      tails.add(tail);
      for (const kind of faults.kinds) kinds.add(kind);
    }
    assertEquals([...sizes].sort(), [1, 2, 3, 4, 5, 6, 7]);
    assertEquals([...tails].sort(), ["all", "clique", "hungLeader", "quorum"]);
    assertEquals(kinds.size, 25);
  });

  it("passes for clusters of 1, 2, 4 and 7 members (H19)", async () => {
    for (const members of [1, 2, 4, 7]) {
      const { failure, okCount } = await run(1, { members, groups: 1 });
      assertEquals(failure, undefined, `${members} members`);
      assert(okCount > 0);
    }
  });

  it("refuses the options that only our own tests can use", async () => {
    const internal: SimOverrides[] = [
      // @ts-expect-error: not a public option
      { host: { durableMachine: true } },
      // @ts-expect-error: not a public option
      { host: { realParts: true } },
      // @ts-expect-error: not a public option
      { protocol: { byApi: true } },
    ];
    for (const overrides of internal) {
      await assertRejects(
        () => simulate({ ...adding(), seed: 1, overrides }),
        TypeError,
        "no option",
      );
    }
  });
});
