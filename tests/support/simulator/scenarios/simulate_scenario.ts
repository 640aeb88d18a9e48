/**
 * Runs a seed of a scenario, in which the hosts run a whole program.
 *
 * @module
 */
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import type {
  SimOptions,
  SimOverrides,
} from "../../../../src/simulator/options/options.ts";
import { applyOverrides } from "../../../../src/simulator/options/overrides.ts";
import { runScenario, type Scenario } from "./scenario.ts";
import {
  type SimFailure,
  type SimResult,
  toFailure,
} from "../../../../src/simulator/simulate.ts";
import type { SimParts } from "../../../../src/simulator/world/context.ts";

/** Length of the phase with faults. */
const TICKS = 900;

/** Like `simulate`. The seed draws the same disks, network and clocks. */
export async function simulateScenario(
  create: (options: SimOptions, parts: SimParts) => Scenario,
  { overrides = {}, parts = {}, seed }: {
    readonly seed: number;
    readonly overrides?: SimOverrides | undefined;
    readonly parts?: SimParts | undefined;
  },
): Promise<SimResult> {
  const options = applyOverrides(
    { ...drawOptions(seed), ticks: TICKS },
    overrides,
  );
  const scenario = create(options, parts);
  const { counts, deployment } = scenario;
  let failure: SimFailure | undefined;
  try {
    await runScenario(scenario);
  } catch (error) {
    failure = toFailure(error, deployment);
  } finally {
    scenario.close?.();
  }
  return {
    seed,
    options,
    failure,
    hash: deployment.hash,
    steps: deployment.time.steps,
    elapsedMs: deployment.time.now,
    committedCount: 0,
    okCount: counts.ok,
    unknownCount: counts.unknown,
    marks: deployment.marks.counts(),
    problems: [],
  };
}
