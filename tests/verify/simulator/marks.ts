/**
 * The coverage marks of a campaign: those of the simulator, the remote client
 * and the scenarios.
 *
 * @module
 */
import {
  type Mark,
  MarkCounter,
  MARKS,
} from "../../../src/simulator/base/marks.ts";

/** Marks of the bank's remote client. */
export const REMOTE_MARKS = [
  // The network.
  "remoteThroughList",
  "remoteThroughBalancer",
  "remoteRequestDuplicated",
  "remoteRateLimited",
  "remoteToldToWait",
  "remoteHedgeWon",
  // Shared requests.
  "remoteCommandsShared",
  "remoteQueriesShared",
  "remoteIdentitiesMixed",
  "remoteDeniedBesideAdmitted",
  "remoteAuthorizeFailedBesideAdmitted",
  "remotePlaceholderSent",
  "remoteCutAndResent",
  "remoteOmittedAndResent",
  "remotePreparedByQuery",
  // Keys.
  "remoteKeyResent",
  "remoteKeyArrivedAfterBug",
  "remoteRetryGotFirstResult",
  // What callers get.
  "remoteAborted",
  "remoteOutcomeUnknown",
  "remoteNotAppended",
  "remoteQueryServed",
  "remoteFeedResumed",
] as const;

export type RemoteMark = (typeof REMOTE_MARKS)[number];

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

export type Coverage = Readonly<
  Record<Mark | RemoteMark | ScenarioMark, number>
>;

/** In the order in which reports list them. */
export const ALL_MARKS = [
  ...MARKS,
  ...REMOTE_MARKS,
  ...SCENARIO_MARKS,
] as const;

export function noMarks(): Coverage {
  return new MarkCounter([...REMOTE_MARKS, ...SCENARIO_MARKS]).counts();
}

export function addMarks(...runs: readonly Partial<Coverage>[]): Coverage {
  const sums = { ...noMarks() };
  for (const run of runs) {
    for (const mark of ALL_MARKS) sums[mark] += run[mark] ?? 0;
  }
  return sums;
}
