import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { LeaseGuard } from "../../../../src/host/engine/lease_guard.ts";

/**
 * Compares the clocks every 50 ms while the wall clock gains `gain` ms each
 * time. Returns the number of the first comparison that fails, or `null`.
 */
function firstFailure(gain: number, rounds: number): number | null {
  const guard = new LeaseGuard(0, 1_000_000);
  for (let round = 1; round <= rounds; round++) {
    const now = 50 * round;
    if (!guard.check(now, 1_000_000 + now + gain * round)) return round;
  }
  return null;
}

describe("LeaseGuard", () => {
  it("rejects a clock that was suspended, and accepts it again later (H117)", () => {
    const guard = new LeaseGuard(0, 500);
    assertEquals(guard.check(50, 550), true);
    assertEquals(guard.check(60, 660), false);
    assertEquals(guard.check(110, 710), true);
  });

  it("rejects a wall clock that was set back (H118)", () => {
    const guard = new LeaseGuard(0, 500);
    assertEquals(guard.check(50, 449), false);
  });

  it("adds up suspensions that are too short to be detected alone", () => {
    assertEquals(firstFailure(15, 100), 2);
    assertEquals(firstFailure(3, 100), 7);
  });

  it("tolerates slow corrections of the wall clock", () => {
    assertEquals(firstFailure(0.5, 2_000), null);
  });
});
