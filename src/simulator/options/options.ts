/**
 * The options of a run, which the seed determines.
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
  | (typeof LOSS_KINDS)[number];

/** All kinds of faults except {@linkcode LOSS_KINDS}. */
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

/**
 * See {@linkcode FaultOptions.shapes}.
 *
 * @internal
 */
export type PartitionShape = (typeof PARTITION_SHAPES)[number];

export const PARTITION_SHAPES = [
  "split",
  "oneWay",
  "bridge",
  "chain",
  "star",
  "random",
] as const;

/**
 * Latency, loss and duplication of packets.
 *
 * @internal
 */
export interface NetworkOptions {
  /** Minimum latency. */
  readonly minDelayMs: number;
  /** Maximum jitter, which is added to the latency. */
  readonly spreadMs: number;
  /** Fraction of slow packets. */
  readonly slowRate: number;
  /** Maximum extra latency of a slow packet. */
  readonly slowSpreadMs: number;
  /** Fraction of lost packets. */
  readonly lossRate: number;
  /** Fraction of packets that are duplicated. */
  readonly duplicateRate: number;
  /** Maximum additional latency of a duplicate. */
  readonly replayMs: number;
  /** Whether forwarded proposals are duplicated as well. */
  readonly duplicateProposals: boolean;
}

/**
 * Latency and failures of disks.
 *
 * @internal
 */
export interface DiskOptions {
  /** Minimum duration of a flush. */
  readonly minFlushMs: number;
  /**
   * Maximum additional duration of a flush. The actual value is drawn
   * uniformly.
   */
  readonly spreadMs: number;
  /** Maximum duration of a read from the log. */
  readonly loadMs: number;
  /** Fraction of reads from the log that fail. */
  readonly loadFailRate: number;
  /** Fraction of reads that return fewer entries than requested. */
  readonly loadShortRate: number;
  /** Fraction of crashes after which some unflushed writes survive. */
  readonly keepPrefixRate: number;
}

/**
 * Scheduling delays and lifecycle of host processes.
 *
 * @internal
 */
export interface HostOptions {
  /** Maximum time from an event until the host processes it. */
  readonly turnMs: number;
  /**
   * Maximum delay that is added to a call of the state machine. With 0, a
   * synchronous result stays synchronous.
   */
  readonly applyMs: number;
  /** Maximum bytes of log entries that a group loads at a restart. */
  readonly restoreTailBytes: number;
  /** Idle timeout after which a link closes silently, or 0 for none. */
  readonly idleMs: number;
  /**
   * Hosts hibernate after this long without timers or open links; 0 disables
   * hibernation. A hibernating host loses its in-memory state, and restarts on
   * the next connection or call.
   */
  readonly hibernateMs: number;
  /**
   * Treats the hosts as crowded however few groups they run, so that groups
   * quiesce between writes. Has no effect with `idleMs`.
   */
  readonly isCrowded: boolean;
  /**
   * Number of initial members that are witnesses without a machine. They have the
   * highest ids, and are limited to fewer than half of the members.
   */
  readonly witnessCount: number;
  /**
   * Gives the members of a defined machine quotas of a few kilobytes until the
   * faults end, so that commands fail with `storeFull`. False unless overridden.
   */
  readonly hasSmallQuotas: boolean;
  /**
   * Replaces the limits that the groups of a host share for their logs, feeds and
   * sessions, in bytes. The default, 0, keeps the real limits.
   */
  readonly sharedBytes: number;
}

/**
 * Clock drift and timer jitter.
 *
 * @internal
 */
export interface ClockOptions {
  /** Nominal length of a tick. */
  readonly tickMs: number;
  /** Maximum delay of a timer. A late tick does not delay the next ticks. */
  readonly jitterMs: number;
  /** Speed of each host's clock, to three decimal places: 1.05 runs 5% fast. */
  readonly rates: readonly number[];
  /**
   * Whether timers follow the rules of Cloudflare Workers: a delay is rounded
   * down to whole milliseconds, and `jitterMs` is ignored, so that a callback
   * sees its planned time.
   */
  readonly roundsDown: boolean;
}

/**
 * The load that clients generate.
 *
 * @internal
 */
export interface ClientOptions {
  /**
   * Number of clients. Each client waits for its operations before it starts
   * new ones.
   */
  readonly count: number;
  /** Maximum time between two batches of a client. */
  readonly thinkMs: number;
  /** Timeout of an operation. */
  readonly timeoutMs: number;
  /** Fraction of operations that clients may abort early. */
  readonly abortRate: number;
  /**
   * Fraction of operations that are sent to a member that believes it is the
   * leader.
   */
  readonly leaderRate: number;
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
  /** Maximum time between two faults. */
  readonly gapMs: number;
  /** Fraction of the gaps between faults that last ten times as long. */
  readonly lullRate: number;
  /** Maximum duration of a fault. */
  readonly lastMs: number;
  /**
   * If this many members are down or paused, `crash` and `crashLeader` do
   * nothing.
   */
  readonly maxDownCount: number;
  /**
   * If true, corrupt data is never repaired, and the host with this data stays
   * down permanently.
   */
  readonly rotIsFinal: boolean;
}

/**
 * See {@linkcode SimOptions.tail}.
 *
 * @internal
 */
export type TailShape = (typeof TAIL_SHAPES)[number];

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
  "purge",
] as const;

/**
 * When members take snapshots and how snapshots travel.
 *
 * @internal
 */
export interface SnapshotOptions {
  /** Entries between automatic snapshots, or 0 to disable them. */
  readonly everyCount: number;
  /** Number of log entries to retain behind a snapshot. */
  readonly trailingCount: number;
  /** Maximum latency of a snapshot chunk. */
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
   * - `transfer`, `forgetLeader`, `campaign`: calls the method of this name on
   *   any member, even on learners and removed members.
   * - `snapshot`: takes a snapshot or a backup.
   * - `purge`: erases old data.
   *
   * The other kinds name attacks on the protocol that only Balsa's own tests
   * play. In `simulate`, they are further membership changes and snapshots.
   */
  readonly kinds: readonly ProtocolFaultKind[];
  /** Maximum time between two events. */
  readonly gapMs: number;
  /** Maximum number of members at a time, including learners. */
  readonly maxMembers: number;
  /** Maximum number of members over the whole run. */
  readonly maxIds: number;
  /** Whether every member runs the autopilot. */
  readonly autopilot: boolean;
  /**
   * Whether leaders serve lease reads. If you override `clock.rates`, keep them
   * between 0.95 and 1.05, or a lease can expire too late.
   */
  readonly leaseReads: boolean;
  /** Fraction of queries with the consistency `lease`. */
  readonly leaseRate: number;
  /** Fraction of the remaining queries that use the consistency `stale`. */
  readonly staleRate: number;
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
   * Fraction of clients that open their own sessions. With a defined machine,
   * the rest use the implicit session of `member.commands`. If 0, the session
   * table keeps its default limits.
   */
  readonly clientRate: number;
  /** Maximum number of attempts per command while its outcome is unknown. */
  readonly sendCount: number;
  /** Fraction of commands that start a new session under a new name. */
  readonly renewRate: number;
  /**
   * Fraction of commands for which the client first reopens its session. A
   * client that chooses its sequence numbers may then reuse old ones.
   */
  readonly reopenRate: number;
  /** Fraction of results that a client drops and requests again. */
  readonly forgetRate: number;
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

/**
 * All options of a run. Times are in virtual milliseconds, and options that end
 * in `Rate` are probabilities from 0 to 1. They may change in any release.
 */
export interface SimOptions {
  /** Determines every random choice of the run. */
  readonly seed: number;
  /** Number of initial voters in each group, from 1 to 7. */
  readonly members: number;
  /** Number of groups, all on the same hosts; 1 to 20. */
  readonly groups: number;
  /** Length of the fault phase, in nominal ticks. */
  readonly ticks: number;
  /** Limits and timeouts of all members. */
  readonly core: Partial<CoreConfig>;
  /**
   * Per-member options. Each member cycles through its list, one item per
   * restart.
   */
  readonly flags: readonly (readonly MemberFlags[])[];
  /** Latency, loss and duplication of packets. */
  readonly network: NetworkOptions;
  /** Latency and failures of disks. */
  readonly disk: DiskOptions;
  /** Scheduling delays and lifecycle of host processes. */
  readonly host: HostOptions;
  /** Clock drift and timer jitter. */
  readonly clock: ClockOptions;
  /** The load on each group. */
  readonly clients: ClientOptions;
  /** Use and limits of sessions. */
  readonly sessions: SessionOptions;
  /** Limits on waiting proposals, and the bytes between two snapshots. */
  readonly limits: LimitOptions;
  /** Which faults are injected, and how often. */
  readonly faults: FaultOptions;
  /**
   * Membership changes, leadership transfers, snapshots and read consistency.
   */
  readonly protocol: ProtocolOptions;
  /**
   * The fault that remains when the recovery phase begins: none (`all`), only a
   * bare `quorum` is up, only a quorum is fully connected (`clique`), or the
   * leader's disk and later its state machine hang (`hungLeader`).
   */
  readonly tail: TailShape;
}

/**
 * A deep `Partial` that replaces arrays as a whole.
 *
 * @internal
 */
export type Overrides<T> = T extends readonly unknown[] ? T
  : T extends object ? { readonly [K in keyof T]?: Overrides<T[K]> }
  : T;

/**
 * Fixed values for some options. The seed determines the others. The options may
 * change in any release.
 */
export type SimOverrides = Overrides<Omit<SimOptions, "seed">>;

/** Adds the options that take effect only with the extras of our own tests. */
export interface InternalSimOptions extends SimOptions {
  readonly host: HostOptions & {
    /** Whether the machine of our own workloads keeps its state across a crash. */
    readonly durableMachine?: boolean;
    /** Whether hosts use the `SimParts` of the run. */
    readonly realParts?: boolean;
  };
  readonly protocol: ProtocolOptions & {
    /** If false, our own tests call the core directly, instead of the public API. */
    readonly byApi?: boolean;
  };
}
