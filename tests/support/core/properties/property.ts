/**
 * Runs property tests with a fixed seed, so that a failure is reproducible.
 * fast-check prints the seed and the smallest failing case.
 *
 * @module
 */
import * as fc from "fast-check";
import { scaled } from "../../effort.ts";

/** The seed of all runs. */
export const SEED = 20_221_117;

/**
 * Runs a property. Throws with the seed, the path and the counterexample on
 * failure.
 */
export async function property<Values>(
  tested: fc.Property<Values>,
  runs = 2_000,
): Promise<void> {
  await fc.assert(tested, { seed: SEED, numRuns: scaled(runs) });
}

/**
 * Creates lists of any length up to `maxLength`. By default, fast-check creates
 * mostly short lists.
 */
export function listOf<T>(
  item: fc.Arbitrary<T>,
  maxLength: number,
): fc.Arbitrary<T[]> {
  return fc.array(item, { maxLength, size: "xlarge" });
}
