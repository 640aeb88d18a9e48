import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { CALM_NETWORK } from "../../../../src/simulator/platform/network.ts";
import { scaled } from "../../../support/effort.ts";
import { reachMarks } from "../../../support/simulator/fixtures.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../../support/simulator/run_builtin.ts";

/** Many requests, changes of the leader and restarts, in a short time. */
function busyBank(releaseCount: number): BuiltinOverrides {
  return {
    ticks: 400,
    members: 3,
    groups: 1,
    host: { definedMachine: true, releaseCount },
    clients: { count: 4, thinkMs: 300, batchCount: 3 },
    sessions: { clientRate: 0.7 },
    faults: { kinds: ["bounce", "crash", "partition"], gapMs: 1_500 },
    protocol: { kinds: ["transfer"], gapMs: 500 },
  };
}

describe("The simulated bank", () => {
  // The mutants of the leader's rules rely on this test to find them.
  for (let seed = 1; seed <= scaled(8); seed++) {
    it(`computes each effect from the state just before its log entry (seed ${seed})`, async () => {
      const { failure } = await runBuiltin({ seed, overrides: busyBank(1) });
      assertEquals(failure, undefined);
    });
  }

  // A run rebases the fork only a few times, so one seed can miss a lost effect.
  for (let seed = 1; seed <= scaled(4); seed++) {
    it(`has correct effects if one leader makes thousands of writes (seed ${seed})`, async () => {
      const { failure, okCount } = await runBuiltin({
        seed,
        overrides: {
          ...busyBank(1),
          ticks: 60,
          clock: { jitterMs: 0 },
          limits: { maxPendingCount: 1_000, maxPendingBytes: 1 << 20 },
          core: {
            // With one entry per message, each reordering resends hundreds.
            maxAppendBytes: 1 << 20,
            maxUncommittedBytes: 1 << 20,
            maxInflightCount: 256,
            maxInflightBytes: 1 << 20,
            maxTailBytes: 1 << 20,
          },
          clients: { count: 8, thinkMs: 20, batchCount: 8 },
          host: {
            definedMachine: true,
            releaseCount: 1,
            applyMs: 0,
            turnMs: 1,
            sharedBytes: 0,
          },
          disk: { minFlushMs: 1, spreadMs: 5, loadMs: 0 },
          network: CALM_NETWORK,
          sessions: { clientRate: 0 },
          faults: { kinds: [] },
          // A snapshot every few entries would take most of the time.
          protocol: { kinds: [], snapshots: { everyCount: 1_000 } },
        },
      });
      assertEquals(failure, undefined);
      assert(okCount > 1_000, `${okCount} calls`);
    });
  }

  it("handles concurrent `member.commands` calls with timeouts, aborts and retries", async () => {
    const overrides = {
      ...busyBank(1),
      clients: {
        ...busyBank(1).clients,
        abortRate: 0.1,
        leaderRate: 0,
        timeoutMs: 5_000,
      },
      sessions: { clientRate: 0 },
      // A delayed proposal reaches the same leader as its retry.
      network: { slowRate: 0.1, slowSpreadMs: 4_000 },
      faults: { kinds: ["partition"], gapMs: 3_000 },
      protocol: { kinds: [] },
    } as const;
    await reachMarks(
      8,
      [
        "commandsInOneEntry",
        "commandTimedOut",
        "commandAborted",
        "batchCopyCommitted",
      ],
      (seed) => runBuiltin({ seed, overrides }),
    );
  });

  it("replays, refuses and expires idempotency keys", async () => {
    const overrides = {
      ...busyBank(1),
      clients: { count: 4, thinkMs: 300, batchCount: 12 },
      sessions: { clientRate: 1, forgetRate: 0.3, sendCount: 3 },
    };
    await reachMarks(
      12,
      ["keyReplayed", "keyReused", "keyRefused", "keyExpired"],
      (seed) => runBuiltin({ seed, overrides }),
    );
  });

  it("refuses to grow a full store, and still changes it", async () => {
    const host = { definedMachine: true, hasSmallQuotas: true };
    const overrides = { ...busyBank(1), ticks: 200, host };
    await reachMarks(
      8,
      ["storeFull", "fullStoreWritten", "batchPartlyRefused"],
      (seed) => runBuiltin({ seed, overrides }),
    );
  });

  it("keeps its invariant while an operator repairs rows and cancels timers", async () => {
    await reachMarks(
      12,
      ["dataRepaired", "staleRepairRefused", "timerCancelled"],
      (seed) => runBuiltin({ seed, overrides: busyBank(3) }),
    );
  });

  it("outlasts a timer that blocks or crashes its leaders", async () => {
    await reachMarks(
      20,
      ["timerBlockedLeader", "timerCrashedLeader", "timerQuarantined"],
      (seed) => runBuiltin({ seed, overrides: { ...busyBank(1), ticks: 60 } }),
    );
  });

  it("has equal snapshots after an upgrade and after a rollback", async () => {
    await reachMarks(
      12,
      ["effectRepeated", "releaseRefused", "requestRefused", "rolledBack"],
      (seed) => runBuiltin({ seed, overrides: busyBank(2) }),
    );
  });

  it("refuses calls on an old member after a migration, until its upgrade", async () => {
    const faults = { kinds: ["bounce", "crash"], gapMs: 500 } as const;
    await reachMarks(
      20,
      ["versionRaised", "read:outdated", "propose:outdated"],
      (seed) => runBuiltin({ seed, overrides: { ...busyBank(3), faults } }),
    );
  });
});
