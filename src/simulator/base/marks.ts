/**
 * Coverage marks: rare events that a long campaign must hit at least once.
 * Passing runs prove little if these events never happen (H138).
 *
 * @module
 */
import type { RaftError, RaftErrorCode } from "../../contracts/errors.ts";

/** Marks for accepted or forwarded membership changes, by kind. */
export const CHANGE_MARK = {
  addVoter: "voterAddProposed",
  addLearner: "learnerAddProposed",
  addStaging: "stagingAddProposed",
  addWitness: "witnessAddProposed",
  promote: "promotionProposed",
  demote: "demotionProposed",
  remove: "removalProposed",
  removeLeader: "leaderRemovalProposed",
  update: "addressChangeProposed",
  replace: "replacementProposed",
  narrow: "narrowingProposed",
  nonsense: "nonsenseProposed",
} as const;

/** Marks for rejected membership changes, by reason. */
export const REFUSAL_MARK = {
  changePending: "changePending",
  conflict: "changeConflict",
  invalidChange: "changeInvalid",
  quorumAtRisk: "changeAtRisk",
  removedMember: "removedIdRefused",
} as const;

/** Marks for errors that callers receive, by method and error code. */
const CALL_MARK = {
  propose: {
    leadershipLost: "writeUnanswered",
    noLeader: "writeDroppedNoLeader",
    notLeader: "writeNotForwarded",
    outdated: "writeRefusedByOutdated",
    overloaded: "writeOverloaded",
    removed: "writeRefusedByRemoved",
    stopped: "writeRefusedByStopped",
    timeout: "writeTimedOut",
    tooLarge: "proposalRefusedForSize",
    unsupported: "writeRefusedByWitness",
  },
  read: {
    noLeader: "readWithoutLeader",
    notLeader: "readNotForwarded",
    outdated: "readRefusedByOutdated",
    overloaded: "readOverloaded",
    stopped: "readRefusedByStopped",
    timeout: "readTimedOut",
    unsupported: "readRefusedByWitness",
  },
  transfer: {
    leadershipLost: "transferOvertaken",
    notLeader: "transferWithoutLeader",
    notMember: "transferToNoVoter",
    timeout: "transferTimedOut",
    unreachable: "transferGivenUp",
  },
  change: {
    changePending: "changeWaitedInVain",
    conflict: "changeCorrected",
    invalidChange: "changeRefused",
    leadershipLost: "changeLeadershipLost",
    notLeader: "changeNotLeader",
    quorumAtRisk: "changeRefusedAtRisk",
    timeout: "changeTimedOut",
  },
  snapshot: { timeout: "snapshotTimedOut" },
  backup: {
    noLeader: "backupWithoutLeader",
    notMember: "backupBeforeJoining",
    timeout: "backupTimedOut",
    unsupported: "backupRefusedByWitness",
  },
} as const;

/** Marks for network partitions, by shape. */
export const SHAPE_MARK = {
  split: "splitPartition",
  oneWay: "oneWayPartition",
  bridge: "bridgePartition",
  chain: "chainPartition",
  star: "starPartition",
  random: "randomPartition",
} as const;

/** Marks for ignored messages, by reason. */
export const IGNORED_MARK = {
  repeated: "ignoredRepeated",
  replacedDisk: "ignoredReplacedDisk",
  unknownGroup: "ignoredUnknownGroup",
  unknownSender: "ignoredUnknownSender",
  wrongAddress: "ignoredWrongAddress",
} as const;

const OTHER_MARKS = [
  "leaderElected",
  "leaderOfLaterTerm",
  "candidateFailed",
  "splitVote",
  "leaderSteppedDown",
  "leaderLostQuorum",
  "preVoteGranted",
  "preVoteRejectedWhileLed",
  "preVoteRejected",
  "voteRejected",
  "voteRepeated",
  "priorTermEntriesAtElection",
  "shorterLogElected",
  "figure8Threat",
  "mixedFlags",
  "conflictTruncated",
  "fastBacktrack",
  "staleRejection",
  "staleAck",
  "oldTermMessage",
  "oldLifeMessage",
  "emptyAppend",
  "shortAppendAfterLonger",
  "appendWindowFull",
  "commitWithoutLeaderDisk",
  "commitByHeartbeat",
  "loadForFollower",
  "loadForApply",
  "requestExecuted",
  "requestDeferred",
  "requestDeclined",
  "forkedAgain",
  "effectRepeated",
  "timerBlockedLeader",
  "timerCrashedLeader",
  "timerSetAside",
  "commandStopped",
  "queryStopped",
  "timerStopped",
  "starvedCallRepeated",
  "interruptedBetweenCalls",
  "commandAcknowledged",
  "commandAborted",
  "commandTimedOut",
  "commandAcknowledgedWhileStopping",
  "keyReplayed",
  "keyReused",
  "keyRefused",
  "keyExpired",
  "storeFull",
  "fullStoreWritten",
  "batchPartlyRefused",
  "commandsInOneEntry",
  "batchCutForSize",
  "batchCutForTime",
  "batchChainBroken",
  "batchRetriedInNewTerm",
  "rolledBack",
  "releaseRefused",
  "dataRepaired",
  "timerCancelled",
  "staleRepairRefused",
  "handedToOlderRelease",
  "handedOverByOutdated",
  "versionRaised",
  "feedResumed",
  "feedAfterQuery",
  "feedForeignCursor",
  "feedGap",
  "loadFailed",
  "loadShort",
  "readysOverlapped",
  "crashed",
  "leaderCrashed",
  "crashLostEntries",
  "crashKeptPrefix",
  "crashLostVote",
  "crashAfterSendBeforeFlush",
  "allCrashed",
  "bounced",
  "ambushed",
  "duelled",
  "restartedWithLog",
  "restartedFromTail",
  "restartedMachineAhead",
  "paused",
  "leaderPaused",
  "pausedLeaderReplaced",
  "frozenQueueFlushed",
  "diskHung",
  "machineHung",
  "packetLost",
  "packetDuplicated",
  "packetReplayedLate",
  "packetReordered",
  "packetCut",
  "packetClogged",
  "isolatedLeader",
  "swizzled",
  "writeAcknowledged",
  "writeThroughFollower",
  "writeOutcomeUnknown",
  "unknownWriteAppeared",
  "proposalRepeated",
  "readThroughLeader",
  "readThroughFollower",
  "readWaitedForApply",
  "readRetried",
  "readDropped",
  "tailWithQuorumOnly",
  "tailWithPartialLinks",
  "tailConverged",
  "tailReadEverywhere",
  "tailWroteEverywhere",
  "tailQuiesced",
  "tailQuiescedWithoutOne",
  "tailQuiescedLeaderFrozen",
  "tailHibernated",
  "initialWitness",
  "crashBehindClosedLink",
  "leaderHibernated",
  "witnessHibernated",
  "wokenByCall",
  "wokenByConnection",
  "suspended",
  "ticksLeftOut",
  "wallClockStepped",
  "leaderRefused",
  "severalGroups",
  "writesOfSeveralGroups",
  "tornTailCut",
  "stoppedByDisk",
  "rotted",
  "rotFound",
  "rotRefused",
  "tailWithHungLeader",
  "tailWithHungMachine",
  "quiescedWithoutMember",
  "snapshotRotted",
  "snapshotRotFound",
  "jointEntered",
  "jointCommit",
  "electedInJoint",
  "electedByOlderConf",
  "confsDiffer",
  "writeCoveredBySnapshot",
  "transferTriggered",
  "snapshotSent",
  "jointSnapshotSent",
  "removedTold",
  "rivalChanges",
  "hastyChangeProposed",
  "jointCrash",
  "explicitLeaveProposed",
  "removedStopped",
  "removedCampaigned",
  "learnerAskedToCampaign",
  "changeForwarded",
  "autopilotBlocked",
  "autopilotPromoted",
  "autopilotRemoved",
  "transferAsked",
  "leaderForgotten",
  "figure8Quorum",
  "figure8Played",
  "snapshotTaken",
  "jointSnapshotTaken",
  "snapshotOvertaken",
  "snapshotReportedFailed",
  "snapshotInstalled",
  "snapshotInJoint",
  "snapshotLost",
  "leaderWithoutVote",
  "stagingPromoted",
  "learnerPromoted",
  "voterDemoted",
  "witnessAdded",
  "memberRemoved",
  "memberDestroyed",
  "destroyedMemberRefused",
  "downToOneVoter",
  "jointLeft",
  "jointLeftByAnother",
  "staleRead",
  "staleStatus",
  "leaseRead",
  "leaseRefused",
  "leaseElsewhere",
  "leaseRanOut",
  "leaseDisabled",
  "clockJumped",
  "leaderStranded",
  "strandedInJoint",
  "replacedInJointAsked",
  "replacedInRoundAsked",
  "bootstrapLearned",
  "diskEmptied",
  "volumesUnmounted",
  "membersExtended",
  "diskTakenBack",
  "replacedDiskRefused",
  "replacedDiskRefilled",
  "windowFullOfBytes",
  "witnessCounted",
  "laggardNotWaitedFor",
  "sessionResent",
  "sessionCopyCommitted",
  "batchCopyCommitted",
  "sessionAnsweredAgain",
  "sessionAnsweredElsewhere",
  "sessionAnswerFromSnapshot",
  "sessionRestored",
  "sessionReplayed",
  "sessionResultNotKept",
  "sessionRetired",
  "sessionReturned",
  "sessionExpired",
  "sessionForgotten",
  "sessionUnanchored",
  "sessionResumed",
  "sessionSequenceReused",
  "writesJoined",
  "batchAcknowledged",
  "callAborted",
  "changeAborted",
  "sessionLimitsChanged",
  "sessionResultLogged",
  "stateChecked",
  "stateSpoiled",
  "stateOutvoted",
  "statesTied",
  "copyNotCounted",
  "divergedRefused",
  "stateRechecked",
  "backupStale",
  "backupTaken",
  "changeDone",
  "leftByOperator",
  "snapshotGiven",
  "transferDone",
  "snapshotProblem",
  "crashedWithCalls",
  "hostStopped",
  "stoppedWithCalls",
  "groupRestarted",
  "hostMoved",
  "snapshotResumed",
  "handshakeCut",
  "frameInPieces",
  "damagedFrameRefused",
  "sendQueueFull",
  "connectionLostWithQueue",
  "silentConnectionEnded",
] as const;

type ValueOf<Table> = Table extends unknown ? Table[keyof Table] : never;

/**
 * All mark names in the tables above.
 *
 * @internal
 */
type TableMark =
  | (typeof OTHER_MARKS)[number]
  | ValueOf<typeof CHANGE_MARK>
  | ValueOf<typeof REFUSAL_MARK>
  | ValueOf<ValueOf<typeof CALL_MARK>>
  | ValueOf<typeof SHAPE_MARK>
  | ValueOf<typeof IGNORED_MARK>;

/**
 * The name of a situation that a run may reach.
 *
 * @internal
 */
export type Mark = TableMark;

/** All marks, in the order in which reports list them. */
export const MARKS: readonly Mark[] = [
  ...OTHER_MARKS,
  ...[CHANGE_MARK, REFUSAL_MARK, SHAPE_MARK, IGNORED_MARK].flatMap(
    (table) => Object.values<Mark>(table),
  ),
  ...Object.values(CALL_MARK).flatMap((table) => Object.values<Mark>(table)),
];

/** Methods of the public API whose errors are counted. */
export type CallKind = keyof typeof CALL_MARK;

/**
 * How often each mark was reached.
 *
 * @internal
 */
export type MarkCounts = Readonly<Record<Mark, number>>;

/** @typeParam Extra Marks that a scenario adds. */
export class MarkCounter<Extra extends string = never> {
  readonly #counts: Record<Mark | Extra, number>;

  constructor(extra: readonly Extra[] = []) {
    const zeros = [...MARKS, ...extra].map((mark) => [mark, 0]);
    this.#counts = Object.fromEntries(zeros);
  }

  hit(mark: Mark | Extra): void {
    this.#counts[mark]++;
  }

  hitBy<Key extends string>(
    table: Readonly<Partial<Record<Key, Mark>>>,
    key: Key,
  ): void {
    const mark = table[key];
    if (mark !== undefined) this.hit(mark);
  }

  /** Counts an error that a caller received. */
  refused(kind: CallKind, { code }: RaftError): void {
    this.hitBy<RaftErrorCode>(CALL_MARK[kind], code);
  }

  /** All counts, in the order of {@linkcode MARKS}. */
  counts(): Record<Mark | Extra, number> {
    return { ...this.#counts };
  }
}
