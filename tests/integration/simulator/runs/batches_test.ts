/** The mutants of batches rely on these runs to find them. */
import { describe, it } from "node:test";
import { CALM_NETWORK } from "../../../../src/simulator/platform/network.ts";
import { reachMarks } from "../../../support/simulator/fixtures.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../../support/simulator/run_builtin.ts";

function runBursts(overrides: BuiltinOverrides) {
  return (seed: number) =>
    runBuiltin({
      seed,
      overrides: {
        ticks: 200,
        members: 3,
        groups: 1,
        core: { electionTicks: 10, maxEntryBytes: 4_000 },
        limits: { maxPendingCount: 1_000, maxPendingBytes: 1 << 20 },
        host: { definedMachine: true, releaseCount: 1, witnessCount: 0 },
        clients: { count: 4, thinkMs: 300, batchCount: 30, timeoutMs: 5_000 },
        sessions: { clientRate: 0 },
        network: CALM_NETWORK,
        faults: { kinds: [] },
        protocol: { kinds: [], snapshots: { everyCount: 100 } },
        ...overrides,
      },
    });
}

describe("Simulated bursts of calls", () => {
  it("keep their order when batches are cut, lost or reordered", async () => {
    await reachMarks(
      4,
      ["batchCutForSize", "batchCutForTime", "batchChainBroken"],
      runBursts({ network: { slowRate: 0.1, slowSpreadMs: 300 } }),
    );
  });

  it("run once across failovers, and never after `notAppended`", async () => {
    await reachMarks(
      8,
      ["batchRetriedInNewTerm", "commandTimedOut"],
      // A retry needs a new leader before the call times out.
      runBursts({
        faults: {
          kinds: ["bounce", "partition", "isolateLeader"],
          gapMs: 2_000,
          lastMs: 3_000,
        },
      }),
    );
  });

  it("are sent before their member stops", async () => {
    await reachMarks(
      4,
      ["commandAcknowledgedWhileStopping"],
      runBursts({
        ticks: 100,
        faults: { kinds: ["stopGroup", "stopHost"], gapMs: 700 },
      }),
    );
  });
});
