/**
 * Runs the checks against several mutants at a time. A check kills a mutant if
 * it fails on the mutant and passes on the original library.
 *
 * @module
 */
import { type Mutant, StalePatchError } from "./mutant.ts";
import { type Check, planChecks, planDetection, type Tier } from "./plan.ts";
import { type Failure, InvalidResultError, runCheck } from "./suites.ts";
import { Workshop } from "./workshop.ts";

type Result =
  | { readonly outcome: "killed"; readonly tier: Tier } & Failure
  | { readonly outcome: "survived" | "invalid"; readonly message: string };

/** The result for one mutant. */
export type Verdict = Result & {
  readonly id: string;
  readonly seconds: number;
};

/** Options of a campaign. */
export interface CampaignOptions {
  readonly mutants: readonly Mutant[];
  /** The last seed that the simulator tries. */
  readonly seeds: number;
  /** Number of mutants that are tested at the same time. */
  readonly workers: number;
  readonly onVerdict: (verdict: Verdict) => void;
}

/** The results of the original library, by the JSON of the check. */
type Baselines = Map<string, Promise<Failure | undefined>>;

/**
 * Tests mutants of the project in the current directory. Returns their verdicts
 * in the same order.
 */
export async function runCampaign(
  { mutants, seeds, workers, onVerdict }: CampaignOptions,
): Promise<Verdict[]> {
  const shops: Workshop[] = [];
  try {
    while (shops.length < Math.min(workers, mutants.length)) {
      // All copies must be equal, even if someone is editing the sources.
      shops.push(new Workshop(shops[0]?.folder ?? "."));
    }
    const verdicts: Verdict[] = [];
    const baselines: Baselines = new Map();
    const queue = mutants.entries();
    await Promise.all(shops.map(async (shop) => {
      for (const [at, mutant] of queue) {
        const start = performance.now();
        const result = await evaluate(shop, mutant, seeds, baselines);
        const seconds = Math.round((performance.now() - start) / 100) / 10;
        verdicts[at] = { id: mutant.id, ...result, seconds };
        onVerdict(verdicts[at]);
      }
    }));
    return verdicts;
  } finally {
    for (const shop of shops) shop.close();
  }
}

async function evaluate(
  shop: Workshop,
  mutant: Mutant,
  seeds: number,
  baselines: Baselines,
): Promise<Result> {
  try {
    if (await escapesCheckers(shop, mutant, baselines)) {
      const message =
        `the simulator's checkers do not detect that ${mutant.what}`;
      return { outcome: "survived", message };
    }
    const plan = planChecks({ ...mutant, files: shop.become(mutant) }, seeds);
    for (const tier of ["ci", "verify"] as const) {
      for (const check of plan[tier]) {
        const failure = await runCheck(shop.folder, check);
        if (failure === undefined) continue;
        await checkOriginal(shop, failure.check, baselines);
        return { outcome: "killed", tier, ...failure };
      }
    }
    return { outcome: "survived", message: mutant.what };
  } catch (error) {
    if (
      error instanceof InvalidResultError || error instanceof StalePatchError
    ) {
      return { outcome: "invalid", message: error.message };
    }
    throw error;
  }
}

/** Returns true if the simulator must detect the mutant, but does not. */
async function escapesCheckers(
  shop: Workshop,
  mutant: Mutant,
  baselines: Baselines,
): Promise<boolean> {
  const check = planDetection(mutant);
  if (check === undefined) return false;
  shop.become(mutant);
  const failure = await runCheck(shop.folder, check);
  if (failure === undefined) return true;
  await checkOriginal(shop, failure.check, baselines);
  return false;
}

/** @throws {InvalidResultError} If the check also fails without a mutant. */
async function checkOriginal(
  shop: Workshop,
  check: Check,
  baselines: Baselines,
): Promise<void> {
  const key = JSON.stringify(check);
  if (!baselines.has(key)) {
    shop.become(undefined);
    baselines.set(key, runCheck(shop.folder, check));
  }
  const failure = await baselines.get(key);
  if (failure === undefined) return;
  throw new InvalidResultError(
    `The original library also fails ${key}: ${failure.message}`,
  );
}
