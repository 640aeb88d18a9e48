/**
 * Decides which checks run against a mutant, and in which order.
 *
 * @module
 */
import { CI_SEEDS, findTier } from "../runner/tiers.ts";
import { SCENARIO_SEEDS } from "../simulator/campaign.ts";
import {
  CAMPAIGN_SCENARIOS,
  type ScenarioName,
} from "../simulator/scenarios.ts";
import type { Detection, Mutant } from "./mutant.ts";

/** A mutant, with the paths of the files that its patches change. */
export interface LocatedMutant extends Mutant {
  readonly files: readonly string[];
}

/** Runs a test file, or all test files in a folder. */
export interface TestCheck {
  readonly suite: "tests";
  readonly path: string;
  readonly effort: "default" | "full";
}

/** Runs a range of seeds. */
export interface SimulatorCheck {
  readonly suite: "simulator";
  readonly from: number;
  readonly through: number;
  /** Runs only the seeds that are multiples of this number. */
  readonly stride: number;
  /**
   * `main`: the main run of each seed. `real`: only those main runs that use the
   * real connections and the real log. Otherwise, the scenario with this name.
   */
  readonly runs: "main" | "real" | ScenarioName;
  /** If set, only this failure counts, and the core does not check itself. */
  readonly checkers?: Detection;
}

/** Something that can fail because of a mutant. Each runs in its own process. */
export type Check =
  | TestCheck
  | SimulatorCheck;

/** `ci` for the checks that `.ci/run` also performs. */
export type Tier = "ci" | "verify";

/** The sources that any main run of the simulator may execute. */
const SIMULATED =
  /^src\/(codec|contracts|core|host|machines\/(define|tree)|member|rpc|rsm|util)\//;

/** The sources that most main runs replace with models. */
const REAL_PARTS = /^(storage\/(common|wal)|transports\/link)\//;

/** The folders in `src` whose mutants need not name their tests. */
const TESTED_BY_FOLDER = /^src\/(catalog|core|durable_object|rsm|sqlite)\//;

/** One group of three members and a short run. */
const SHORT_RUN = { ticks: 600, members: 3, groups: 1 };

/** The number of short runs in which the checkers must detect a mutant. */
const CHECKER_SEEDS = 60;

/** Returns the runs that must fail even if another check kills the mutant. */
export function planDetection(
  { checkers }: Mutant,
): SimulatorCheck | undefined {
  if (checkers === undefined) return undefined;
  const overrides = { ...SHORT_RUN, ...checkers.overrides };
  return {
    suite: "simulator",
    runs: "main",
    from: 1,
    through: CHECKER_SEEDS,
    stride: 1,
    checkers: { ...checkers, overrides },
  };
}

/** Returns the checks of each tier, the cheapest first. */
export function planChecks(
  mutant: LocatedMutant,
  lastSeed: number,
): Record<Tier, Check[]> {
  const ci: Check[] = [];
  const verify: Check[] = [];
  for (const path of selectTests(mutant)) {
    if (findTier(path) !== "verify") {
      ci.push({ suite: "tests", path, effort: "default" });
    }
    verify.push({ suite: "tests", path, effort: "full" });
  }
  const runs = selectRuns(mutant);
  if (runs === undefined) return { ci, verify };
  const all = {
    suite: "simulator",
    runs,
    from: 1,
    through: lastSeed,
    stride: 1,
  } as const;
  const early = { ...all, through: Math.min(lastSeed, CI_SEEDS) };
  if (runs === "main" || runs === "real") {
    ci.push(early);
  } else {
    if (CAMPAIGN_SCENARIOS.some((name) => name === runs)) {
      ci.push({ ...early, stride: SCENARIO_SEEDS });
    }
    verify.unshift(early);
  }
  if (lastSeed > CI_SEEDS) verify.push({ ...all, from: CI_SEEDS + 1 });
  return { ci, verify };
}

/** Returns the test files or folders that should detect a mutant. */
export function selectTests(
  { files, tests }: LocatedMutant,
): readonly string[] {
  const folders = files.flatMap((file) => {
    const folder = TESTED_BY_FOLDER.exec(file)?.[1];
    if (folder === undefined) return [];
    return `tests/${folder === "sqlite" ? "integration" : "unit"}/${folder}`;
  });
  return tests ?? [...new Set(folders)];
}

/** Returns `undefined` if the simulator does not exercise the patched code. */
function selectRuns(mutant: LocatedMutant): SimulatorCheck["runs"] | undefined {
  if (mutant.scenario !== undefined) return mutant.scenario;
  if (touches(mutant, /^src\/catalog\//)) return "moves";
  if (touches(mutant, REAL_PARTS)) return "real";
  return touches(mutant, SIMULATED) ? "main" : undefined;
}

function touches({ files }: LocatedMutant, sources: RegExp): boolean {
  return files.some((file) => sources.test(file));
}
