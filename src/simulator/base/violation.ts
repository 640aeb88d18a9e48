/**
 * Violations of checked properties.
 *
 * @module
 */

/**
 * The properties that a run checks.
 *
 * @internal
 */
export type CheckName =
  | "electionSafety"
  | "oneVotePerTerm"
  | "leaderAppendOnly"
  | "logMatching"
  | "leaderCompleteness"
  | "stateMachineSafety"
  | "commitMonotonic"
  | "committedForever"
  | "commitOnQuorum"
  | "commitOfOwnTerm"
  | "durableBeforeSent"
  | "committedNotPopped"
  | "entryIds"
  | "currentIndex"
  | "logAccuracy"
  | "monotonicTerm"
  | "messageTruth"
  | "readIndex"
  | "acknowledgedDurable"
  | "linearizability"
  | "boundedQueues"
  | "coreInvariant"
  | "confAgreement"
  | "changeRules"
  | "changeOutcome"
  | "autopilot"
  | "leaseSafety"
  | "configurationSafety"
  | "electionQuorum"
  | "leaderEligible"
  | "snapshotTruth"
  | "statusTruth"
  | "witnessPayload"
  | "witnessOrder"
  | "exactlyOnce"
  | "callOrder"
  | "sessionAgreement"
  | "changeFeed"
  | "invariant"
  | "handlerBug"
  | "lostDisk"
  | "bootstrap"
  | "catalog"
  | "divergenceDetection"
  | "convergence"
  | "progress";

/** Thrown by a failed check. Ends the run. */
export class Violation extends Error {
  readonly check: CheckName;

  constructor(check: CheckName, message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = "Violation";
    this.check = check;
  }
}

/** Ends the run with a {@linkcode Violation}. */
export function fail(check: CheckName, message: string): never {
  throw new Violation(check, message);
}
