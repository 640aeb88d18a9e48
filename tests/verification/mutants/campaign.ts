/**
 * Runs the suites on several mutants at a time. Then checks that the original
 * library passes the seeds and tests that found a mutant.
 *
 * @module
 */
import type { Suites } from "./arguments.ts";
import {
  BrokenMutantError,
  type Catch,
  checkTypes,
  searchByConformance,
  searchBySimulator,
  searchByTests,
} from "./suites.ts";
import type { ScenarioName } from "../simulator/scenarios.ts";
import {
  isOfCore,
  isOfRealParts,
  type Mutant,
  scenarioOf,
  testsOf,
} from "./mutant.ts";
import { Workshop } from "./workshop.ts";

/** The result for one mutant. */
export interface Verdict {
  readonly mutant: Mutant;
  /** `broken`: the mutant does not compile, so its failure proves nothing. */
  readonly outcome: "killed" | "survived" | "broken";
  /** How the mutant was found; `undefined` if no suite found it. */
  readonly caught: Catch | undefined;
  /** Why the mutant does not compile, or an empty string. */
  readonly problem: string;
  readonly seconds: number;
}

/** Options of a campaign. */
export interface CampaignOptions {
  /** The project's root. */
  readonly root: string;
  readonly mutants: readonly Mutant[];
  /** Maximum number of seeds that the simulator runs for each mutant. */
  readonly seeds: number;
  /** Number of mutants that are tested at the same time. */
  readonly workers: number;
  readonly by: Suites;
  readonly checkTypes: boolean;
  /** Called with the verdict on each mutant. */
  readonly onVerdict: (verdict: Verdict) => void;
}

/**
 * The tests also fail without a mutant, so the failure of a mutant proves
 * nothing.
 */
export class BaselineError extends Error {
  override name = "BaselineError";
}

/**
 * Number of seeds that the original library must pass before any mutant is
 * tested.
 */
const BASELINE_SEEDS = 10;
/**
 * Number of seeds that the simulator runs before the tests. The remaining seeds
 * take longer than the tests, so they run after the tests.
 */
const FIRST_SEEDS = 10;
/**
 * Replaces `FIRST_SEEDS` for mutants of the connections or the log. Only one
 * seed in five uses this code.
 */
const FIRST_SEEDS_OF_REAL_PARTS = 50;

/**
 * Tests all mutants. Returns their verdicts in the same order.
 *
 * @throws {BaselineError} If the original fails.
 */
export async function runCampaign(
  options: CampaignOptions,
): Promise<Verdict[]> {
  const { root, mutants, workers, onVerdict } = options;
  const shops = [new Workshop(root)];
  const closeAll = () => shops.forEach((shop) => shop.close());
  try {
    await checkBaseline(shops[0], options);
    for (let i = 1; i < Math.min(workers, mutants.length); i++) {
      // The sources may have changed since the first workshop copied them. All
      // workshops must be equal, so copy the first workshop.
      shops.push(new Workshop(shops[0]?.folder ?? root));
    }
    const verdicts: Verdict[] = [];
    const queue = mutants.values();
    await Promise.all(shops.map(async (shop) => {
      for (const mutant of queue) {
        const verdict = await judge(shop, mutant, options);
        verdicts.push(verdict);
        onVerdict(verdict);
      }
    }));
    await checkDeadlySeeds(shops[0], verdicts);
    await checkDeadlyTests(shops[0], verdicts);
    const order = new Map(mutants.map(({ id }, i) => [id, i]));
    const place = ({ mutant }: Verdict) => order.get(mutant.id) ?? 0;
    return verdicts.sort((left, right) => place(left) - place(right));
  } finally {
    closeAll();
  }
}

async function judge(
  shop: Workshop,
  mutant: Mutant,
  options: CampaignOptions,
): Promise<Verdict> {
  const start = performance.now();
  const done = (
    outcome: Verdict["outcome"],
    caught: Catch | undefined,
    problem = "",
  ): Verdict => {
    const seconds = (performance.now() - start) / 1000;
    return { mutant, outcome, caught, problem, seconds };
  };
  shop.become(mutant);
  try {
    if (options.checkTypes) await checkTypes(shop.folder);
    const caught = await hunt(shop.folder, mutant, options);
    return done(caught === undefined ? "survived" : "killed", caught);
  } catch (error) {
    if (!(error instanceof BrokenMutantError)) throw error;
    return done("broken", undefined, error.message);
  }
}

/** Runs the chosen suites until one of them finds the mutant. */
async function hunt(
  folder: string,
  mutant: Mutant,
  { by, seeds }: Pick<CampaignOptions, "by" | "seeds">,
): Promise<Catch | undefined> {
  const isReal = isOfRealParts(mutant);
  const simulate = (from: number, through: number) =>
    searchBySimulator(
      folder,
      { from, through },
      isReal ? "real" : scenarioOf(mutant),
    );
  switch (by) {
    case "conformance":
      return await searchByConformance(folder);
    case "simulator":
      return await simulate(1, seeds);
    case "tests":
      return await searchByTests(folder, testsOf(mutant));
    case "first": {
      if (isOfCore(mutant)) {
        const found = await searchByConformance(folder);
        if (found !== undefined) return found;
        // If the mutant names no tests, `testsOf` returns all tests of the
        // core. They take longer than many seeds of the simulator, so run only
        // the simulator.
        if (mutant.tests === undefined) return await simulate(1, seeds);
      }
      const first = isReal ? FIRST_SEEDS_OF_REAL_PARTS : FIRST_SEEDS;
      const few = Math.min(seeds, first);
      return await simulate(1, few) ??
        await searchByTests(folder, testsOf(mutant)) ??
        await simulate(few + 1, seeds);
    }
  }
}

async function checkBaseline(
  shop: Workshop | undefined,
  { by, mutants, seeds }: CampaignOptions,
): Promise<void> {
  if (shop === undefined) return;
  const { folder } = shop;
  if (by === "conformance" || by === "first" && mutants.some(isOfCore)) {
    const failed = await searchByConformance(folder);
    if (failed !== undefined) throw baselineError(failed);
  }
  if (by === "simulator" || by === "first") {
    const through = Math.min(seeds, BASELINE_SEEDS);
    const failed = await searchBySimulator(folder, { from: 1, through });
    if (failed !== undefined) throw baselineError(failed);
  }
}

/** Checks that the original library passes the tests that found mutants. */
async function checkDeadlyTests(
  shop: Workshop | undefined,
  verdicts: readonly Verdict[],
): Promise<void> {
  const deadly = verdicts.filter(({ caught }) => caught?.suite === "tests")
    .flatMap(({ mutant }) => testsOf(mutant));
  if (shop === undefined || deadly.length === 0) return;
  shop.become(undefined);
  const failed = await searchByTests(shop.folder, [...new Set(deadly)]);
  if (failed !== undefined) throw baselineError(failed);
}

/**
 * Runs the unchanged library with the seeds that detected mutants. No seed may
 * fail. If a mutant was detected because it missed coverage marks, the library
 * must reach all marks with the same seeds.
 */
async function checkDeadlySeeds(
  shop: Workshop | undefined,
  verdicts: readonly Verdict[],
): Promise<void> {
  const deadly = new Map<ScenarioName | undefined, number[]>();
  let marked = 0;
  for (const { caught, mutant } of verdicts) {
    const scenario = scenarioOf(mutant);
    const known = scenario === undefined ? BASELINE_SEEDS : 0;
    if (caught === undefined || caught.seed <= known) continue;
    if (caught.by === "marks") marked = Math.max(marked, caught.seed);
    else deadly.set(scenario, [...deadly.get(scenario) ?? [], caught.seed]);
  }
  if (shop === undefined) return;
  shop.become(undefined);
  const runs = [...deadly, [undefined, { from: 1, through: marked }] as const];
  for (const [scenario, seeds] of runs) {
    const failed = await searchBySimulator(shop.folder, seeds, scenario);
    if (failed !== undefined) throw baselineError(failed);
  }
}

function baselineError({ suite, by, seed, message }: Catch): BaselineError {
  const where = seed > 0 ? ` at seed ${seed}` : "";
  return new BaselineError(
    `Cannot test the mutants: the original library fails (${suite}${where}, ${by}): ${message}`,
  );
}
