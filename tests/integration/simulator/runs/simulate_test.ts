import { describe, it } from "node:test";
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import type { SimOverrides, SimResult } from "../../../../src/simulator/mod.ts";
import { runBuiltin } from "../../../verify/simulator/run_builtin.ts";

const TICKS = 200;

/**
 * Hashes of whole runs, which must be equal on every runtime. They change with
 * the protocol, the hosts and the simulator. If this test fails, review your
 * change and then copy the new hashes from the failure.
 */
const RECORDED: [seed: number, hash: string][] = [
  [2, "4197ef296719eeff"],
  [4, "8cc3a739f9bb6fb8"],
  [5, "ca4e4b982c89c877"],
  [124, "03f3fd9826de0a84"], // The bank, with a migration.
];

async function run(
  seed: number,
  overrides: SimOverrides = {},
): Promise<SimResult> {
  return await runBuiltin({ seed, overrides: { ticks: TICKS, ...overrides } });
}

describe("simulate()", () => {
  it("gives the same run for the same seed on every runtime, even if several seeds run at the same time (H137)", async () => {
    const results = await Promise.all(RECORDED.map(([seed]) => run(seed)));
    assertEquals(results.map(({ hash, seed }) => [seed, hash]), RECORDED);
  });

  it("gives the same run with and without an observer", async () => {
    let events = 0;
    const [[seed, hash] = [0, ""]] = RECORDED;
    const watched = await runBuiltin({
      seed,
      overrides: { ticks: TICKS },
      onEvent: () => events++,
    });
    assertEquals(watched.hash, hash);
    assertEquals(watched.steps, events);
  });

  it("draws different clusters, faults and runs for different seeds", () => {
    assertNotEquals(RECORDED[0]?.[1], RECORDED[1]?.[1]);
    const sizes = new Set<number>();
    const kinds = new Set<string>();
    const tails = new Set<string>();
    for (let seed = 0; seed < 80; seed++) {
      const { members, faults, tail } = drawOptions(seed);
      sizes.add(members);
      tails.add(tail);
      for (const kind of faults.kinds) kinds.add(kind);
    }
    assertEquals([...sizes].sort(), [1, 2, 3, 4, 5, 6, 7]);
    assertEquals([...tails].sort(), ["all", "clique", "hungLeader", "quorum"]);
    assertEquals(kinds.size, 25);
  });

  it("passes for clusters of 1, 2, 4 and 7 members (H19)", async () => {
    for (const members of [1, 2, 4, 7]) {
      const { failure, okCount } = await run(1, { members, groups: 1 });
      assertEquals(failure, undefined, `${members} members`);
      assert(okCount > 0);
    }
  });
});
