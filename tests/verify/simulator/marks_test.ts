/** Searches seeds for coverage marks. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { reachMarks } from "../../support/simulator/fixtures.ts";
import {
  addMarks,
  ALL_MARKS,
  DISCOVERY_MARKS,
  noMarks,
  REMOTE_SCENARIO_MARKS,
} from "../../support/simulator/marks.ts";
import { runBuiltin } from "../../support/simulator/run_builtin.ts";

describe("simulate()", () => {
  it("passes for eight seeds and reaches more than half of the coverage marks (H138)", async () => {
    let reached = noMarks();
    for (let seed = 1; seed <= 8; seed++) {
      const { failure, marks } = await runBuiltin({
        seed,
        overrides: { ticks: 200 },
      });
      assertEquals(failure, undefined, `seed ${seed}`);
      reached = addMarks(reached, marks);
    }
    const count = ALL_MARKS.filter((mark) => reached[mark] > 0).length;
    const reachable = ALL_MARKS.length - DISCOVERY_MARKS.length -
      REMOTE_SCENARIO_MARKS.length;
    assert(count > 0.5 * reachable, `${count} of ${reachable} marks`);
  });
});

describe("Members with a lost disk (H80)", () => {
  it("are rejected by their group or recover the lost entries", async () => {
    await reachMarks(120, [
      "diskEmptied",
      "diskTakenBack",
      "replacedDiskRefused",
      "replacedDiskRefilled",
    ], (count) =>
      runBuiltin({
        // With most seeds, members rarely refill a replaced disk. With these
        // seeds, they often do.
        seed: 130 + count,
        overrides: {
          members: 3 + (130 + count) % 3,
          groups: 1,
          ticks: 500,
          faults: {
            kinds: ["emptyDisk", "olderDisk"],
            gapMs: 1_000,
            lastMs: 2_000,
          },
          protocol: { kinds: [] },
        },
      }));
  });
});
