import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { ReleaseChecks } from "../../../../src/host/defined/release_checks.ts";
import { noop } from "../../../../src/util/tasks.ts";
import { memberContext } from "../../../support/host/member_context.ts";

describe("a release check (H110)", () => {
  function start(checkedPercent: number | undefined) {
    const counts = { slices: 0 };
    const versions = { own: 2, stored: 1, oldest: 1, checkedPercent };
    const checkRelease = () => void counts.slices++;
    const context = memberContext({ runner: { checkRelease, versions } });
    return { checks: new ReleaseChecks(context, () => true, noop), counts };
  }

  it("scans only within the turn's budget, and never in a tick", () => {
    const { checks, counts } = start(50);
    checks.tick();
    checks.startTurn();
    assertEquals([counts.slices, checks.isDue], [0, true]);
  });

  it("is reviewed in each tick once the scan is complete", () => {
    const { checks, counts } = start(undefined);
    checks.tick();
    checks.startTurn();
    assertEquals([counts.slices, checks.isDue], [1, false]);
  });
});
