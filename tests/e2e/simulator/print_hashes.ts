/** Prints the hashes of some simulated runs, one per line. */
import { REAL_PARTS } from "../../support/simulator/real_links.ts";
import { runBuiltin } from "../../support/simulator/run_builtin.ts";

// Seed 124 runs the bank with a migration.
for (const seed of [2, 4, 5, 124]) {
  console.log((await runBuiltin({ seed, overrides: { ticks: 200 } })).hash);
}
for (const seed of [5, 11, 23]) {
  const overrides = { ticks: 400, host: { realParts: true } };
  console.log((await runBuiltin({ seed, overrides, parts: REAL_PARTS })).hash);
}
