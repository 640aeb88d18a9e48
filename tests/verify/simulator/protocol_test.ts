// @ts-check
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { drawOptions } from "../../../src/simulator/options/draw_options.ts";
import type { Mark } from "../../support/simulator/marks.ts";
import type { ProtocolFaultKind } from "../../../src/simulator/options/options.ts";
import { reachMarks } from "../../support/simulator/fixtures.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../support/simulator/run_builtin.ts";

/** The coverage marks that runs with a protocol event must reach, by event. */
const REACHED: Readonly<Record<ProtocolFaultKind, readonly Mark[]>> = {
  addVoter: ["proposed:addVoter"],
  addLearner: ["proposed:addLearner"],
  addStaging: ["proposed:addStaging", "stagingPromoted"],
  addWitness: ["proposed:addWitness", "witnessAdded"],
  promote: ["proposed:promote", "learnerPromoted"],
  demote: ["proposed:demote", "voterDemoted"],
  remove: ["proposed:remove", "memberRemoved", "removedTold"],
  removeLeader: ["proposed:removeLeader", "leaderWithoutVote"],
  update: ["proposed:update"],
  replace: ["proposed:replace", "jointEntered", "jointLeft"],
  narrow: ["proposed:narrow", "voterDemoted", "learnerPromoted"],
  nonsense: ["dropped:invalidChange"],
  rivalChanges: ["rivalChanges", "dropped:changePending"],
  hastyChange: ["hastyChangeProposed"],
  jointCrash: ["jointCrash"],
  installCrash: ["snapshotInstalled"],
  transfer: ["transferAsked", "transferTriggered"],
  forgetLeader: ["leaderForgotten"],
  campaign: ["learnerAskedToCampaign"],
  snapshot: ["snapshotTaken"],
  purge: ["purgeDone"],
  figureEight: ["figure8Quorum"],
  strandLeader: ["leaderStranded", "replacedInRoundAsked"],
  strandInJoint: ["strandedInJoint", "replacedInJointAsked"],
};

/**
 * For each event, the other events that it requires. For example, only a
 * learner can be promoted, so `promote` requires `addLearner`.
 */
const COMPANY: Readonly<
  Partial<Record<ProtocolFaultKind, readonly ProtocolFaultKind[]>>
> = {
  promote: ["addLearner"],
  demote: ["addLearner", "promote"],
  remove: ["addLearner", "promote"],
  removeLeader: ["addLearner", "promote"],
  jointCrash: ["replace"],
  campaign: ["addLearner", "demote"],
};

const SEEDS = 15;

/**
 * Figure 8 needs four consecutive elections with specific winners. One seed in
 * eight gets that far with pre-vote and check-quorum, and one in two without.
 */
const EASY_ELECTIONS: BuiltinOverrides = {
  flags: [1, 2, 3].map(() => [{ preVote: false, checkQuorum: false }]),
};

/** Returns options with the given protocol events and few other faults. */
function asked(
  kinds: readonly ProtocolFaultKind[],
  byApi: boolean,
): BuiltinOverrides {
  const isInstall = kinds.includes("installCrash");
  return {
    ...kinds.includes("figureEight") && EASY_ELECTIONS,
    members: 3,
    groups: 1,
    ticks: 600,
    core: { maxAppendBytes: 0 },
    faults: { kinds: isInstall ? ["crash"] : ["pause"], gapMs: 3_000 },
    protocol: {
      byApi,
      kinds,
      gapMs: 800,
      maxMembers: 7,
      maxIds: 11,
      snapshots: {
        everyCount: isInstall ? 3 : 0,
        trailingCount: 0,
        sendMs: 100,
      },
    },
  };
}

describe("Protocol events", () => {
  for (const [name, marks] of Object.entries(REACHED)) {
    const kind = Object.keys(REACHED).find((one): one is ProtocolFaultKind =>
      one === name
    );
    assert(kind !== undefined);
    it(`${kind} reaches the coverage marks ${marks.join(", ")}`, async () => {
      const kinds = [kind, ...COMPANY[kind] ?? []];
      // Only operators purge, because the core has no such action.
      const overrides = asked(kinds, kind === "purge");
      await reachMarks(SEEDS, marks, (seed) => runBuiltin({ seed, overrides }));
    });
  }

  it("succeed through the public API if `byApi` is true", async () => {
    const kinds = ["replace", "addLearner", "transfer", "snapshot"] as const;
    const overrides = asked(kinds, true);
    await reachMarks(SEEDS, [
      "changeDone",
      "leftByOperator",
      "transferDone",
      "snapshotGiven",
      "backupTaken",
    ], (seed) => runBuiltin({ seed, overrides }));
  });

  it("are enabled for most seeds, and each kind is enabled for some seeds (H138)", () => {
    const kinds = new Set<string>();
    let calm = 0;
    for (let seed = 1; seed <= 60; seed++) {
      const { protocol } = drawOptions(seed);
      for (const kind of protocol.kinds) kinds.add(kind);
      if (protocol.kinds.length === 0) calm++;
    }
    assertEquals([...kinds].sort(), Object.keys(REACHED).sort());
    assert(calm < 20);
  });
});
