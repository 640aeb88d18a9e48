/**
 * The coverage marks of a campaign: the simulator's and the scenarios'.
 *
 * @module
 */
import {
  type Mark,
  MarkCounter,
  MARKS,
} from "../../../src/simulator/base/marks.ts";

/** Marks that only the scenarios reach. */
export const SCENARIO_MARKS = [
  // The catalog.
  "catalogDeleted",
  "catalogAttemptGivenUp",
  "catalogJoinedLate",
  "catalogResumedDeleted",
  "catalogSnapshotInstalled",
  "catalogHostRemoved",
  "catalogDiskReplaced",
  "catalogServerLost",
  // Hosts without ids.
  "hostJoined",
  "listedWitnessRejoined",
  "voterRejoined",
  "nonVoterRejoined",
  "leaderWiped",
  "wipedBeforeCommit",
  "wipedWhileJoining",
  "removedAddressWaited",
  "removedAddressAdmitted",
  "placeGivenUp",
  "waitedForQuorum",
] as const;

export type ScenarioMark = (typeof SCENARIO_MARKS)[number];

export type Coverage = Readonly<Record<Mark | ScenarioMark, number>>;

/** In the order in which reports list them. */
export const ALL_MARKS = [...MARKS, ...SCENARIO_MARKS] as const;

export function noMarks(): Coverage {
  return new MarkCounter(SCENARIO_MARKS).counts();
}

export function addMarks(...runs: readonly Partial<Coverage>[]): Coverage {
  const sums = { ...noMarks() };
  for (const run of runs) {
    for (const mark of ALL_MARKS) sums[mark] += run[mark] ?? 0;
  }
  return sums;
}
