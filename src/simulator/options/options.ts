/**
 * The options of a run. The seed determines them. Times are in virtual
 * milliseconds, and shares are in thousandths.
 *
 * @module
 */
import type { CoreConfig } from "../../core/config.ts";

/**
 * See {@linkcode FaultOptions.kinds}.
 *
 * @internal
 */
export type FaultKind =
  | (typeof FAULT_KINDS)[number]
  | (typeof STATE_KINDS)[number]
  | (typeof LOSS_KINDS)[number];

/** All kinds of faults except {@linkcode LOSS_KINDS} and {@linkcode STATE_KINDS}. */
export const FAULT_KINDS = [
  "crash",
  "crashLeader",
  "crashAll",
  "bounce",
  "ambush",
  "pause",
  "pauseLeader",
  "partition",
  "isolateLeader",
  "swizzle",
  "clog",
  "slowDisk",
  "hangDisk",
  "hangMachine",
  "failDisk",
  "rot",
  "stepClock",
  "lossBurst",
  "duel",
  "stopHost",
  "stopGroup",
] as const;

/** Faults that start a member without its data. */
export const LOSS_KINDS = [
  "emptyDisk",
  "olderDisk",
  "unmountDisks",
  "extendMembers",
] as const;

/** Faults that make states wrong. */
export const STATE_KINDS = ["wrongState", "wrongStates", "wrongCopy"] as const;

/**
 * See {@linkcode FaultOptions.shapes}.
 *
 * @internal
 */
export type PartitionShape = (typeof PARTITION_SHAPES)[number];

/** All shapes of partitions. */
export const PARTITION_SHAPES = [
  "split",
  "oneWay",
  "bridge",
  "chain",
  "star",
  "random",
] as const;

/**
 * How packets travel.
 *
 * @internal
 */
export interface NetworkOptions {
  /** Shortest travel time. */
  readonly minDelayMs: number;
  /** Maximum additional travel time. The actual value is drawn uniformly. */
  readonly spreadMs: number;
  /** Share of slow packets. */
  readonly slowPermille: number;
  /**
   * Upper limit of the travel time that is added to slow packets. The added
   * time is drawn uniformly.
   */
  readonly slowSpreadMs: number;
  /** Share of lost packets. */
  readonly lossPermille: number;
  /** Share of packets that arrive a second time. */
  readonly duplicatePermille: number;
  /** Maximum additional travel time of a duplicate. */
  readonly replayMs: number;
  /** Whether forwarded proposals are duplicated as well. */
  readonly duplicateProposals: boolean;
}

/**
 * How disks behave.
 *
 * @internal
 */
export interface DiskOptions {
  /** Shortest duration of a flush. */
  readonly minFlushMs: number;
  /**
   * Maximum additional duration of a flush. The actual value is drawn
   * uniformly.
   */
  readonly spreadMs: number;
  /** Longest duration of a read from the log. */
  readonly loadMs: number;
  /** Share of reads from the log that fail. */
  readonly loadFailPermille: number;
  /** Share of reads that return fewer entries than requested. */
  readonly loadShortPermille: number;
  /** Share of crashes after which some unflushed writes survive. */
  readonly keepPrefixPermille: number;
}

/**
 * How processes run.
 *
 * @internal
 */
export interface HostOptions {
  /** Longest time from an event until the host processes it. */
  readonly turnMs: number;
  /**
   * Longest delay that is added to a call of the state machine. With 0, a
   * synchronous result stays synchronous.
   */
  readonly applyMs: number;
  /** Maximum bytes of log entries that a group loads at a restart. */
  readonly restoreTailBytes: number;
  /**
   * Whether the machine of our own workloads keeps its state across a crash.
   * `simulate` ignores it.
   *
   * @ignore
   */
  readonly durableMachine: boolean;
  /**
   * Whether hosts use the `SimParts` of the run. `simulate` has none.
   *
   * @ignore
   */
  readonly realParts: boolean;
  /**
   * Milliseconds without messages after which a link closes unreported, or 0 if
   * links stay open.
   */
  readonly idleMs: number;
  /**
   * Milliseconds without timers and open links after which a host hibernates, or 0
   * for never. It loses its memory, and the next connection or call starts it.
   */
  readonly hibernateMs: number;
  /**
   * Number of initial members that are witnesses without a machine. They have the
   * highest ids, and are limited to fewer than half of the members.
   */
  readonly witnessCount: number;
}

/**
 * How clocks run.
 *
 * @internal
 */
export interface ClockOptions {
  /** Nominal length of a tick. */
  readonly tickMs: number;
  /** Maximum delay of a timer. A late tick does not delay the next ticks. */
  readonly jitterMs: number;
  /** Rate of each host's clock in thousandths; 1000 is exact. */
  readonly ratePermille: readonly number[];
  /**
   * Whether timers follow the rules of Cloudflare Workers: a delay is rounded
   * down to whole milliseconds, and `jitterMs` is ignored, so that a callback
   * sees its planned time.
   */
  readonly roundsDown: boolean;
}

/**
 * What clients do.
 *
 * @internal
 */
export interface ClientOptions {
  /**
   * Number of clients. Each client waits for its operations before it starts
   * new ones.
   */
  readonly count: number;
  /** Longest time between two batches of a client. */
  readonly thinkMs: number;
  /** Timeout of an operation. */
  readonly timeoutMs: number;
  /** Share of operations that clients may abort early. */
  readonly abortPermille: number;
  /**
   * Share of operations that are sent to a member that believes it is the
   * leader.
   */
  readonly leaderPermille: number;
  /** Maximum number of commands that a client sends at once. */
  readonly batchCount: number;
}

/**
 * The faults of a run.
 *
 * @internal
 */
export interface FaultOptions {
  /**
   * Kinds of faults that may occur, all with the same probability. If the list
   * is empty, no faults occur.
   *
   * - `crash`, `crashLeader`, `crashAll`: kills processes and restarts them after
   *   a while.
   * - `bounce`: kills a process and restarts it almost immediately.
   * - `ambush`: waits for the next vote request, vote, append or acknowledgement,
   *   then crashes or isolates the sender.
   * - `duel`: makes several members campaign at the same time.
   * - `pause`, `pauseLeader`: stops a process for a while. Some pauses suspend
   *   the whole server with its clock.
   * - `partition`, `isolateLeader`: cuts links.
   * - `swizzle`: cuts hosts off one by one and reconnects them in another order.
   * - `clog`: holds back the packets on some links.
   * - `lossBurst`: loses many packets for a while.
   * - `slowDisk`: makes a disk slow.
   * - `hangDisk`: no disk operation completes until the disk is healed.
   * - `hangMachine`: `apply` of a state machine does not return for a while.
   * - `failDisk`: the next flush fails, so that the process stops.
   * - `rot`: damages a stored entry or snapshot.
   * - `emptyDisk`, `olderDisk`: replaces a disk by an empty one or by an older
   *   copy.
   * - `unmountDisks`: for a while, all initial members except one run with empty
   *   disks.
   * - `extendMembers`: for a while, two empty hosts run that list themselves and a
   *   member of the group as initial members.
   * - `wrongState`, `wrongStates`: makes the state of one member wrong, or the
   *   states of all members different, as random numbers in a machine do.
   * - `wrongCopy`: makes the leader's state wrong while a follower is away, which
   *   may then receive the leader's snapshot.
   * - `stepClock`: moves a wall clock forward or back.
   * - `stopHost`, `stopGroup`: stops a host or one of its members gracefully and
   *   starts it again.
   */
  readonly kinds: readonly FaultKind[];
  /**
   * Shapes that partitions may have, and the links that they cut.
   *
   * - `split`: all links between two sets of members.
   * - `oneWay`: the links from one set of members to the other members.
   * - `bridge`: two halves that are only connected through one member.
   * - `chain`: each member only reaches its two neighbours.
   * - `star`: all members only reach one centre.
   * - `random`: any links.
   */
  readonly shapes: readonly PartitionShape[];
  /** Longest time between two faults. */
  readonly gapMs: number;
  /**
   * Share of long pauses among the pauses between faults. A long pause lasts
   * ten times as long as usual.
   */
  readonly lullPermille: number;
  /** Longest duration of a fault. */
  readonly lastMs: number;
  /**
   * If this many members are down or paused, `crash` and `crashLeader` do
   * nothing.
   */
  readonly maxDownCount: number;
  /**
   * If true, damaged data is never repaired, and the host with this data stays
   * down for good.
   */
  readonly rotIsFinal: boolean;
}

/**
 * See {@linkcode SimOptions.tail}.
 *
 * @internal
 */
export type TailShape = (typeof TAIL_SHAPES)[number];

/** All values of {@linkcode TailShape}. */
export const TAIL_SHAPES = ["all", "quorum", "clique", "hungLeader"] as const;

/**
 * Options that may differ between the members of a group.
 *
 * @internal
 */
export type MemberFlags = Partial<
  Pick<
    CoreConfig,
    | "preVote"
    | "checkQuorum"
    | "forwardProposals"
    | "stallTicks"
  >
>;

/** The membership changes of {@linkcode ProtocolOptions.kinds}, except `narrow`. */
export const CHANGE_KINDS = [
  "addVoter",
  "addLearner",
  "addStaging",
  "addWitness",
  "promote",
  "demote",
  "remove",
  "removeLeader",
  "update",
  "replace",
  "nonsense",
] as const;

export type ChangeKind = (typeof CHANGE_KINDS)[number] | "narrow";

/**
 * See {@linkcode ProtocolOptions.kinds}.
 *
 * @internal
 */
export type ProtocolFaultKind =
  | ChangeKind
  | (typeof RIVAL_KINDS)[number]
  | (typeof OTHER_KINDS)[number]
  | "strandLeader"
  | "strandInJoint";

/** Membership changes at critical moments. */
export const RIVAL_KINDS = [
  "rivalChanges",
  "hastyChange",
  "jointCrash",
] as const;

/** Protocol events that do not change the membership. */
export const OTHER_KINDS = [
  "installCrash",
  "transfer",
  "forgetLeader",
  "campaign",
  "snapshot",
  "figureEight",
] as const;

/**
 * When members take snapshots and how snapshots travel.
 *
 * @internal
 */
export interface SnapshotOptions {
  /** Entries between two automatic snapshots; 0: no automatic snapshots. */
  readonly everyCount: number;
  /** Number of entries in the snapshot that also stay in the log. */
  readonly trailingCount: number;
  /** Longest travel time of each piece of a snapshot. */
  readonly sendMs: number;
}

/**
 * Protocol events and reads of a run.
 *
 * @internal
 */
export interface ProtocolOptions {
  /**
   * Events that may occur, all with the same probability. If the list is empty,
   * no events occur.
   *
   * - `addVoter`, `addLearner`, `addStaging`, `addWitness`, `promote`, `demote`,
   *   `remove`, `removeLeader`, `update`: changes one member.
   * - `replace`: changes several members by joint consensus.
   * - `nonsense`: proposes a change with random steps.
   * - `narrow`: demotes all voters except the leader. If the leader is the only
   *   voter, it promotes all learners instead.
   * - `rivalChanges`: makes every member that believes it is the leader propose
   *   changes.
   * - `hastyChange`: proposes a change right after an election.
   * - `jointCrash`: crashes the leader when it sends a change into a joint
   *   configuration.
   * - `installCrash`: crashes the receiver of a snapshot.
   * - `transfer`, `forgetLeader`, `campaign`: calls the method of this name on
   *   any member, even on learners and removed members.
   * - `snapshot`: takes a snapshot.
   * - `figureEight`: plays the schedule of figure 3.7 of the Raft thesis.
   * - `strandLeader`: cuts a bare quorum off from the leader and makes it elect
   *   another leader quickly.
   * - `strandInJoint`: cuts a leader off from a majority of the old voters right
   *   after a joint configuration was committed. The leader still reaches a
   *   majority of the new voters. The old voters may elect another leader on
   *   their own.
   *
   * The events that change the core directly need the option `byApi: false`. With
   * `byApi: true`, operators replace a member instead of `rivalChanges`,
   * `hastyChange`, `jointCrash`, `figureEight`, `strandLeader` and
   * `strandInJoint`.
   */
  readonly kinds: readonly ProtocolFaultKind[];
  /** Longest time between two events. */
  readonly gapMs: number;
  /** Maximum number of members at a time, including learners. */
  readonly maxMembers: number;
  /** Maximum number of members over the whole run. */
  readonly maxIds: number;
  /**
   * If true, operators request membership changes and other events through the
   * public API, which rejects some of them. If false, the simulator calls the
   * core directly.
   */
  readonly byApi: boolean;
  /** Whether every member runs the autopilot. Needs `byApi`. */
  readonly autopilot: boolean;
  /**
   * Whether leaders may answer reads by their lease. If you also override
   * `clock.ratePermille`, use only rates from 950 to 1050. Otherwise, a lease
   * can end too late.
   */
  readonly leaseReads: boolean;
  /** Share of queries with the consistency `lease`. */
  readonly leasePermille: number;
  /**
   * Share of queries with the consistency `stale`, not counting the queries
   * with the consistency `lease`.
   */
  readonly stalePermille: number;
  /** When members take snapshots. */
  readonly snapshots: SnapshotOptions;
}

/**
 * How clients use sessions, and the limits of the session table.
 *
 * @internal
 */
export interface SessionOptions {
  /**
   * Share of clients that open sessions. With a defined machine, the others rely
   * on the session of `member.commands`. With 0, the table has its default limits.
   */
  readonly clientPermille: number;
  /** Maximum number of attempts per command while its outcome is unknown. */
  readonly sendCount: number;
  /** Share of commands that start a new session under a new name. */
  readonly renewPermille: number;
  /**
   * Share of commands for which the client first reopens its session. A client
   * that chooses its sequence numbers may then reuse old ones.
   */
  readonly reopenPermille: number;
  /** Share of results that a client drops and requests again. */
  readonly forgetPermille: number;
  /** Number of clients whose results are kept. */
  readonly maxClients: number;
  /** Number of retired clients whose highest sequence number is kept. */
  readonly maxRetiredClients: number;
  /** Results kept per client. */
  readonly maxResultsPerClient: number;
  /** Results kept for all clients; at least `maxResultsPerClient`. */
  readonly maxResults: number;
}

/**
 * Limits for the proposals and snapshots of each member.
 *
 * @internal
 */
export interface LimitOptions {
  /** Maximum number of waiting proposals. */
  readonly maxPendingCount: number;
  /** Maximum size of all waiting proposals in bytes. */
  readonly maxPendingBytes: number;
  /** Bytes of entries between two automatic snapshots. */
  readonly snapshotBytes: number;
}

/** All options of a run. */
export interface SimOptions {
  /** The seed. */
  readonly seed: number;
  /** Initial voters of each group, with ids from 1 on; 1 to 7. */
  readonly members: number;
  /** Number of groups, all on the same hosts; 1 to 20. */
  readonly groups: number;
  /** Length of the phase with faults, in nominal ticks. */
  readonly ticks: number;
  /** Limits and timeouts of all members. */
  readonly core: Partial<CoreConfig>;
  /**
   * Options of single members: for each member a list with one item per start
   * of its process. After the last item, the list starts again.
   */
  readonly flags: readonly (readonly MemberFlags[])[];
  /** The network between the hosts. */
  readonly network: NetworkOptions;
  /** The disks of all hosts. */
  readonly disk: DiskOptions;
  /** How the processes of all hosts run. */
  readonly host: HostOptions;
  /** The clocks of all hosts. */
  readonly clock: ClockOptions;
  /** The clients of each group. */
  readonly clients: ClientOptions;
  /** Use and limits of sessions. */
  readonly sessions: SessionOptions;
  /** Limits on waiting proposals, and the bytes between two snapshots. */
  readonly limits: LimitOptions;
  /** The faults of the run. */
  readonly faults: FaultOptions;
  /** Protocol events and reads of each group. */
  readonly protocol: ProtocolOptions;
  /**
   * How the phase without faults begins: with `all` hosts, with a bare `quorum`,
   * with a fully connected quorum and random links to the other hosts
   * (`clique`), or with a leader whose disk hangs (`hungLeader`). In the last
   * case, the state machine of the leader hangs later, too.
   */
  readonly tail: TailShape;
}

/**
 * Any subset of `T`, also within nested objects. Lists are replaced as a whole.
 *
 * @internal
 */
export type Overrides<T> = T extends readonly unknown[] ? T
  : T extends object ? { readonly [K in keyof T]?: Overrides<T[K]> }
  : T;

/** Fixed values for some options. The seed determines the others. */
export type SimOverrides = Overrides<Omit<SimOptions, "seed">>;
