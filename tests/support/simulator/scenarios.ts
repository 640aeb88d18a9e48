/**
 * The scenarios of the simulator, by name.
 *
 * @module
 */
import { BandwidthScenario } from "./scenarios/bandwidth.ts";
import { DiscoveryScenario } from "./scenarios/discovery.ts";
import { MiddleboxScenario } from "./scenarios/middlebox.ts";
import { MovesScenario } from "./scenarios/moves.ts";
import { RemoteScenario } from "./scenarios/remote.ts";
import type { SimResult } from "../../../src/simulator/simulate.ts";
import { simulateScenario } from "./scenarios/simulate_scenario.ts";

/** The scenarios that give the same run on every runtime. */
export const CAMPAIGN_SCENARIOS = [
  "moves",
  "discovery",
  "bandwidth",
  "middlebox",
  "remote",
] as const;

export const SCENARIO_NAMES = [...CAMPAIGN_SCENARIOS, "sqlite"] as const;

export type ScenarioName = (typeof SCENARIO_NAMES)[number];

/** Runs one seed of a scenario. */
export async function simulateNamed(
  name: ScenarioName,
  run: Parameters<typeof simulateScenario>[1],
): Promise<SimResult> {
  // The rest of the simulator also runs on runtimes without `node:sqlite`.
  const Scenario = name === "sqlite"
    ? (await import("./sqlite.ts")).SqliteScenario
    : {
      bandwidth: BandwidthScenario,
      discovery: DiscoveryScenario,
      middlebox: MiddleboxScenario,
      moves: MovesScenario,
      remote: RemoteScenario,
    }[name];
  return await simulateScenario((...given) => new Scenario(...given), run);
}
