/** Tests that the scenario `sqlite` reaches what it is meant to check. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { simulateScenario } from "../../support/simulator/scenarios/simulate_scenario.ts";
import { simulateNamed } from "../../support/simulator/scenarios.ts";
import { SqliteScenario } from "../../support/simulator/sqlite.ts";
import { KINDS } from "../../support/simulator/sqlite_bank.ts";

it("the scenario sqlite is deterministic", async () => {
  for (const seed of [1, 2]) {
    const run = () => simulateNamed("sqlite", { seed });
    assertEquals(await run(), await run());
  }
});

it("the sqlite scenario covers forwarding, rejections, multi-part writes, restores and faults of threads", async () => {
  const missing = new Set([
    ...KINDS.map((kind) => `${kind} ok`),
    "batch overdrawn",
    "transaction overdrawn",
    "writeConflict notAppended",
    "timeout notAppended",
    "timeout unknown",
    "forwarded",
    "many parts",
    "stale base",
    "part out of order",
    "damage",
    "restore",
    "restore between parts",
    "no thread",
    ...["read", "write"].flatMap((mode) => [
      `slow ${mode} job`,
      `endless ${mode} job stopped`,
      `${mode} thread dies`,
    ]),
    ...["write", "writeForwarded", "run", "migrate", "vacuum"]
      .map((job) => `damage found after ${job}`),
    ...[300, 3_000].flatMap((ms) => [
      `callback of ${ms} ms once on a leader`,
      `callback of ${ms} ms once on a follower`,
    ]),
  ]);
  for (let seed = 1; seed <= 40 && missing.size > 0; seed++) {
    let scenario: SqliteScenario | undefined;
    const { failure } = await simulateScenario(
      (options, parts) => scenario = new SqliteScenario(options, parts),
      { seed },
    );
    assertEquals(failure?.message, undefined, `seed ${seed}`);
    for (const situation of scenario?.reached ?? []) missing.delete(situation);
  }
  assertEquals([...missing], []);
});
