/** Tests lasting partial faults on the simulated links of one host. */
import { describe, it } from "node:test";
import { assertEquals, assertGreater } from "@std/assert";
import {
  MiddleboxScenario,
  type Plan,
} from "../../../support/simulator/scenarios/middlebox.ts";
import { simulateScenario } from "../../../support/simulator/scenarios/simulate_scenario.ts";

const MTU = { kind: "sizeLimit", maxBytes: 1_450, verdict: "drop" } as const;

async function assertPasses(
  changes: Partial<Plan> & Pick<Plan, "fault">,
): Promise<void> {
  const plan: Plan = {
    at: "leader",
    direction: "both",
    voters: 3,
    roundTripMs: 2,
    ...changes,
  };
  const { failure, okCount } = await simulateScenario(
    (options, parts) => new MiddleboxScenario(options, parts, plan),
    { seed: 1 },
  );
  assertEquals(failure?.message, undefined);
  assertGreater(okCount, 0);
}

describe("A healthy majority makes progress", () => {
  for (const direction of ["both", "outbound", "inbound"] as const) {
    it(`if the leader's MTU is too small, direction: ${direction}`, () =>
      assertPasses({ fault: MTU, direction }));
  }

  it("if a follower's MTU is too small", () =>
    assertPasses({ fault: MTU, at: "follower" }));

  it("if the leader's MTU is too small for a follower's snapshot", () =>
    assertPasses({ fault: MTU, hasLaggard: true }));

  it("although the leaders of idle groups are balanced", () =>
    assertPasses({
      fault: { ...MTU, maxBytes: 100_000 },
      at: "follower",
      groups: 8,
      quiesceTicks: 40,
    }));

  it("although the faulty host's link to a leader of idle groups looks healthy", async () => {
    const { failure } = await simulateScenario(
      (options, parts) => new MiddleboxScenario(options, parts),
      { seed: 139_100_190 },
    );
    assertEquals(failure?.message, undefined);
  });

  it("if a proxy in front of the leader refuses large commands", () =>
    assertPasses({
      fault: { kind: "sizeLimit", maxBytes: 100_000, verdict: "reset" },
    }));

  it("if a firewall forgets the established connections", () =>
    assertPasses({ fault: { kind: "forgotten", isShared: true } }));

  it("if it forgets them while the group is quiesced", () =>
    assertPasses({
      fault: { kind: "forgotten", isShared: true },
      quiesceTicks: 40,
      quietMs: 12_000,
    }));
});
