/**
 * Scales the long loops of tests by `TEST_EFFORT`. The default of 0.1
 * keeps `deno task test` short. CI runs with 0.2 and `deno task verify` with 1.
 * A larger value tries more seeds.
 *
 * @module
 */
import process from "node:process";

const EFFORT = Number(process.env["TEST_EFFORT"] ?? 0.1);
if (!(EFFORT > 0)) throw new RangeError("TEST_EFFORT must be above 0");

/** Returns the share of `count` seeds or iterations that this run performs. */
export function scaled(count: number): number {
  return Math.ceil(count * EFFORT);
}

/**
 * The step of a loop over all positions, such as the bytes of a file. It is 1 at
 * full effort, and always odd, so that it reaches every byte of aligned fields.
 */
export const STRIDE: number = Math.ceil(1 / EFFORT) | 1;
