/** Tests the scenarios, in which the hosts run whole programs. */
import { assertEquals, assertGreater } from "@std/assert";
import { it } from "node:test";
import {
  CAMPAIGN_SCENARIOS,
  simulateNamed,
} from "../../support/simulator/scenarios.ts";
import { REAL_PARTS } from "../../support/simulator/real_links.ts";

for (const name of CAMPAIGN_SCENARIOS) {
  it(`the scenario ${name} passes its checks and is deterministic`, async () => {
    const run = (seed: number) =>
      simulateNamed(name, { seed, parts: REAL_PARTS });
    for (const seed of [1, 2, 3]) {
      const { failure, hash, okCount } = await run(seed);
      assertEquals(failure?.message, undefined);
      assertGreater(okCount, 0);
      assertEquals((await run(seed)).hash, hash);
    }
  });
}
