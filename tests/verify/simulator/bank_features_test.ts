/** The mutants of indexes, live queries and tasks rely on these runs to find them. */
import { describe, it } from "node:test";
import { CALM_NETWORK } from "../../../src/simulator/platform/network.ts";
import { reachMarks } from "../../support/simulator/fixtures.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../support/simulator/run_builtin.ts";

const overrides: BuiltinOverrides = {
  ticks: 500,
  members: 3,
  groups: 1,
  tail: "all",
  host: {
    definedMachine: true,
    hasSmallQuotas: false,
    releaseCount: 3,
    witnessCount: 0,
    realParts: false,
  },
  clients: { count: 3, thinkMs: 300, batchCount: 3, timeoutMs: 1_000 },
  network: CALM_NETWORK,
  faults: { kinds: ["bounce", "crash", "partition"], gapMs: 2_000 },
  protocol: { kinds: [], snapshots: { everyCount: 50 } },
};

describe("The simulated bank's indexes, live queries and tasks", () => {
  it("agree with the log across failovers and upgrades", async () => {
    await reachMarks(
      12,
      [
        "indexRestored",
        "indexedTableRenamed",
        "indexRangeDeleted",
        "duplicateRefused",
        "liveOutlastedLeader",
        "liveUpdated",
        "liveUpdatedRemotely",
        "taskRetried",
        "taskTakenOver",
        "taskConcurrencyReached",
      ],
      (seed) => runBuiltin({ seed, overrides }),
    );
  });
});
