/**
 * Runs a seed of a scenario, in which the hosts run a whole program.
 *
 * @module
 */
import { drawOptions } from "./options/draw_options.ts";
import type { SimOptions, SimOverrides } from "./options/options.ts";
import { overridden } from "./options/overrides.ts";
import { CatalogScenario } from "./scenarios/catalog.ts";
import { DiscoveryScenario } from "./scenarios/discovery.ts";
import { runScenario, type Scenario } from "./scenarios/scenario.ts";
import { failureOf, type SimFailure, type SimResult } from "./simulate.ts";
import type { SimParts } from "./world/context.ts";

/** The names of the scenarios. */
export const SCENARIO_NAMES = ["catalog", "discovery"] as const;

export type ScenarioName = (typeof SCENARIO_NAMES)[number];

const SCENARIOS: Readonly<
  Record<ScenarioName, new (options: SimOptions, parts: SimParts) => Scenario>
> = { catalog: CatalogScenario, discovery: DiscoveryScenario };

/** Length of the phase with faults. */
const TICKS = 900;

/** Like `simulate`. The seed draws the same disks, network and clocks. */
export async function simulateScenario(
  name: ScenarioName,
  { overrides = {}, parts = {}, seed }: {
    readonly seed: number;
    readonly overrides?: SimOverrides | undefined;
    readonly parts?: SimParts | undefined;
  },
): Promise<SimResult> {
  const options = overridden({ ...drawOptions(seed), ticks: TICKS }, overrides);
  const scenario = new SCENARIOS[name](options, parts);
  const { counts, deployment } = scenario;
  let failure: SimFailure | undefined;
  try {
    await runScenario(scenario);
  } catch (error) {
    failure = failureOf(error, deployment);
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
    warnings: [],
  };
}
