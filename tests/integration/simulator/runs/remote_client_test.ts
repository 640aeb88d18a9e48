/** The mutants of remote calls rely on these runs to find them. */
import { describe, it } from "node:test";
import { CALM_NETWORK } from "../../../../src/simulator/platform/network.ts";
import { reachMarks } from "../../../support/simulator/fixtures.ts";
import { REMOTE_MARKS } from "../../../support/simulator/marks.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../../support/simulator/run_builtin.ts";
import { simulateNamed } from "../../../support/simulator/scenarios.ts";

const overrides: BuiltinOverrides = {
  ticks: 600,
  members: 3,
  groups: 1,
  tail: "all",
  host: {
    definedMachine: true,
    releaseCount: 1,
    witnessCount: 0,
    realParts: false,
  },
  clients: { count: 1, thinkMs: 1_000, batchCount: 1 },
  // The group forgets a call before its late copy arrives.
  sessions: { clientRate: 1, maxClients: 4, maxRetiredClients: 2 },
  network: CALM_NETWORK,
  faults: { kinds: ["bounce", "partition"], gapMs: 15_000 },
  protocol: { kinds: [], snapshots: { everyCount: 100 } },
};

describe("The simulated remote client", () => {
  it("keeps its guarantees if messages are lost, delayed or duplicated", async () => {
    await reachMarks(
      20,
      REMOTE_MARKS,
      (seed) => runBuiltin({ seed, overrides }),
    );
  });

  it("keeps the order of commands across restores and moves", async () => {
    await reachMarks(
      20,
      [
        "remoteLateCopyMetNewLog",
        "remoteOutlastedRestore",
        "remoteOutlastedMove",
      ],
      (seed) => simulateNamed("remote", { seed }),
    );
  });
});
