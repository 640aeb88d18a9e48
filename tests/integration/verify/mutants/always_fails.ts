/**
 * A fixture of `tests/verify/mutants/campaign_test.ts`, which needs it in a tier
 * that CI runs.
 *
 * @module
 */
import { it } from "node:test";

it("fails with and without a mutant", () => {
  throw new Error("Expected failure");
});
