/** Tests large writes on simulated links with a limited bandwidth. */
import { describe, it } from "node:test";
import { assertEquals, assertGreater } from "@std/assert";
import {
  BandwidthScenario,
  type Plan,
} from "../../../support/simulator/scenarios/bandwidth.ts";
import { simulateScenario } from "../../../support/simulator/scenarios/simulate_scenario.ts";

async function assertPasses(plan: Plan): Promise<void> {
  const { failure, okCount } = await simulateScenario(
    (options, parts) => new BandwidthScenario(options, parts, plan),
    { seed: 1 },
  );
  assertEquals(failure?.message, undefined);
  assertGreater(okCount, 0);
}

describe("Data crosses a slow link once and causes no election", () => {
  const link = { roundTripMs: 80, queueMs: 200, mbits: 10, usesSessions: true };
  const write = { quietMs: 12_000, count: 1, totalBytes: 4_000_000 };

  for (const kind of ["leader", "follower", "catchUp"] as const) {
    it(`for a large write after a quiet time: ${kind}`, () =>
      assertPasses({ ...link, bursts: [{ ...write, kind }] }));
  }

  it("if a proposal wakes a distant leader whose connections have closed", () =>
    assertPasses({
      ...link,
      roundTripMs: 300,
      mbits: 3,
      idleMs: 2_000,
      bursts: [{ ...write, kind: "follower" }],
    }));
});
