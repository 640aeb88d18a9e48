/**
 * A fixture of `campaign_test.ts`.
 *
 * @module
 */
import { it } from "node:test";

it("fails with and without a mutant", () => {
  throw new Error("Expected failure");
});
