import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  shrink,
  type SimOverrides,
  type SimResult,
} from "../../../src/simulator/mod.ts";
import type { SimHooks } from "../../../src/simulator/world/context.ts";
import { runBuiltin } from "../../support/simulator/run_builtin.ts";

/** A bug for the tests: the last entry of each batch is not written. */
const BROKEN: SimHooks = {
  onReady: (_, ready) => ({ ...ready, entries: ready.entries.slice(0, -1) }),
};

async function run(
  overrides: SimOverrides,
  hooks: SimHooks = {},
): Promise<SimResult> {
  return await runBuiltin({ seed: 4, overrides, hooks });
}

describe("shrink()", () => {
  it("finds a smaller run that fails in the same way", async () => {
    const overrides = { ticks: 600, members: 5, groups: 3 };
    const whole = await run(overrides, BROKEN);
    assert(whole.failure !== undefined);
    const sizes: number[] = [];
    const found = await shrink({
      run: (tried) => run(tried, BROKEN),
      overrides,
      maxRuns: 60,
      onProgress: ({ steps }) => sizes.push(steps),
    });
    assert(found !== undefined && found.runs <= 60 && sizes.length > 0);
    const { options, failure, steps } = found.result;
    assertEquals(failure?.check, whole.failure.check);
    assertEquals(failure?.kind, whole.failure.kind);
    assert(steps < whole.steps);
    assertEquals([options.members, options.groups], [1, 1]);
    assert(options.ticks < 600);
    assertEquals(options.faults.kinds.length, 1);
  });

  it("returns options that reproduce the failure exactly", async () => {
    const found = await shrink({
      run: (tried) => run(tried, BROKEN),
      maxRuns: 20,
    });
    assert(found !== undefined);
    const again = await run(found.overrides, BROKEN);
    assertEquals(again.hash, found.result.hash);
    assertEquals(again.failure?.message, found.result.failure?.message);
  });

  it("returns undefined if the run does not fail", async () => {
    let runs = 0;
    const found = await shrink({
      run: (tried) => {
        runs++;
        return run({ ...tried, ticks: 100, members: 3, groups: 1 });
      },
    });
    assertEquals([found, runs], [undefined, 1]);
  });

  it("rejects unknown options", async () => {
    const options = { run, maxRun: 5 };
    await assertRejects(() => shrink(options), TypeError, '"maxRun"');
  });
});
