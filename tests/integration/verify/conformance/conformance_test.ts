import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { readKit } from "../../../support/conformance/kit_files.ts";
import { type Outcome, runKit } from "../../../support/conformance/run_kit.ts";
import { runStatistics } from "../../../support/conformance/statistics.ts";

const KIT = "tests/support/conformance/kit";

/** Number of all cases in the kit. Must not decrease. */
const CASES = 358;

describe("the conformance kit of the etcd Raft library", () => {
  it("passes at the strictest level", async () => {
    const outcomes = [...runKit(await readKit(KIT), 3)];
    assertEquals(failuresOf(outcomes), []);
    assertEquals(outcomes.length, CASES);
  });

  it("confirms that election timeouts are distributed as in the paper (§9.3, H16)", () => {
    const random = new SimRandom(1).float;
    const outcomes = [...runStatistics(random)];
    assertEquals(outcomes.length, 4);
    assertEquals(failuresOf(outcomes), []);
  });
});

function failuresOf(outcomes: readonly Outcome[]): string[] {
  return outcomes.flatMap(({ path, name, failure }) =>
    failure === undefined ? [] : [`${path} [${name}] ${failure}`]
  );
}
