/**
 * The status and the events of members and hosts. All objects are immutable.
 *
 * @module
 */
import type { RaftErrorCode } from "./errors.ts";
import type {
  ConfState,
  GroupId,
  LogIndex,
  MemberId,
  Role,
  Term,
} from "../core/types.ts";
import type { ProgressState } from "../core/progress.ts";
import type { MachineVersions } from "./state_machine.ts";
import type { StorageDamage, StorageRepair } from "./storage.ts";
import type { PeerState } from "./transport.ts";

/** One member of a group, as seen by the member that reports the status. */
export interface MemberStatus {
  /** Id of the member. */
  readonly id: MemberId;
  /** Address of the member in the current configuration. */
  readonly address: string;
  /** Address for clients (`host:port`), or `null` if it is unknown. */
  readonly clientAddress: string | null;
  /** Role of the member in the configuration. */
  readonly role: "voter" | "learner" | "staging" | "witness";
  /**
   * On a leader, the last index that the member is known to have stored.
   * Otherwise `null`.
   */
  readonly matchIndex: LogIndex | null;
  /** On a leader, how it replicates to the member. Otherwise `null`. */
  readonly state: ProgressState | null;
  /** Milliseconds since the member's last message; `null` if none arrived. */
  readonly lastContactMs: number | null;
  /**
   * On a leader, `true` if the member has lost log entries that it had
   * acknowledged. The member then no longer counts toward a quorum. Bring its
   * old data directory back, or replace the member. Otherwise `false`.
   */
  readonly lostLog: boolean;
  /**
   * On a leader, `true` if the member has been behind for two election timeouts.
   * If it still responds, its disk hangs or is too slow, or it is catching up.
   * Otherwise `false`.
   */
  readonly lagging: boolean;
  /**
   * `versions.own` of the member's machine, according to its last message. `null`
   * for a witness, if none has arrived, or if the reporting member's machine has no
   * versions. A follower usually hears only from the leader.
   */
  readonly version: number | null;
}

/** The state of a member at one instant. */
export interface GroupStatus {
  /** Number of the group. */
  readonly group: GroupId;
  /** Id of the member that reports the status. */
  readonly id: MemberId;
  /** Role of the member in its current term. */
  readonly role: Role;
  /** Current term of the member. */
  readonly term: Term;
  /** Id of the leader, or `null` if it is unknown. */
  readonly leader: MemberId | null;
  /**
   * A random id that the group commits at bootstrap, and renews at each restore
   * or forced recovery. Indexes and terms are comparable only within one history.
   * `null` on a witness, and until the member has applied an entry of its term.
   */
  readonly historyId: string | null;
  /** First index in the log. */
  readonly firstIndex: LogIndex;
  /** Index of the newest durable snapshot, or 0 if there is none. */
  readonly snapshotIndex: LogIndex;
  /** Size of the newest durable snapshot in bytes, or 0 if there is none. */
  readonly snapshotBytes: number;
  /**
   * The memory that the state needs in bytes, including an overhead for each row.
   * `null` on a witness, and for a machine that does not count it, such as SQLite
   * or a class of your own.
   */
  readonly stateBytes: number | null;
  /**
   * This member's quota for `stateBytes`, in bytes: the smaller of the group's
   * own quota and the part of the host's quota that other groups do not use. It
   * is `null` if `stateBytes` is `null`.
   */
  readonly maxStateBytes: number | null;
  /** Last index in the log, or `firstIndex - 1` if the log is empty. */
  readonly lastIndex: LogIndex;
  /** Last index that is durable on this member. */
  readonly stableIndex: LogIndex;
  /** Last index that is known to be committed. */
  readonly commitIndex: LogIndex;
  /** Last index that the member's machine has applied. */
  readonly appliedIndex: LogIndex;
  /**
   * Approximate size of all entries from `firstIndex` to `lastIndex` in bytes,
   * each with 32 bytes for its metadata. After a restart, the size of older
   * entries is an estimate. The storage needs more space, for example for
   * entries that it has not deleted yet.
   */
  readonly logBytes: number;
  /**
   * The current configuration. The option `expect` of a membership change
   * refers to its `version`.
   */
  readonly conf: ConfState;
  /**
   * The target of a leadership transfer in progress on this leader, or `null`.
   */
  readonly transferTarget: MemberId | null;
  /** True if the group is idle and has paused its heartbeats. */
  readonly quiesced: boolean;
  /** All members of the configuration, in ascending order of their ids. */
  readonly members: readonly MemberStatus[];
  /**
   * Maximum age of the state in milliseconds. Every write acknowledged before
   * then has been applied. The value is never too low, even if this process or
   * the leader was suspended or disconnected.
   *
   * In normal operation it is two or three heartbeat intervals, and less than
   * two on a leader. It is 0 for the only voter of a group. It grows while the
   * group is quiesced. It is `null` if the age is unknown: before the first
   * contact with a leader, and for a short time after the clock was changed.
   *
   * On a busy host, a follower's value can reach back to the write before the
   * last, although it has applied both.
   */
  readonly staleMs: number | null;
  /**
   * True if the member serves calls, however busy it is. Use it for health checks.
   *
   * It is false while the member cannot reach a leader, and until it has applied
   * what it missed in that time or before its start. It is also false while the
   * member is `draining`, has stopped, installs a snapshot, or runs a release that
   * cannot use the state (see `versions`), and if it falls behind because no entries
   * arrive, or its disk or machine hangs. Nor is a follower ready whose `staleMs` is
   * twice `limits.timeoutMs`, because its reads time out. A staging member is ready
   * only when it has become a voter, so that a rollout does not stop the next voter
   * too early.
   */
  readonly ready: boolean;
  /**
   * True if the member cannot reach a leader, or has yet to apply entries that the
   * leader has committed and its `staleMs` is not below the election timeout. A busy
   * member can be both `ready` and `behind`.
   */
  readonly behind: boolean;
  /** True once `drain` has been called on this member or its host. */
  readonly draining: boolean;
  /**
   * Present once a move has fenced the group. The member is then never
   * `ready`, and calls fail with `groupMoving`.
   */
  readonly fenced?: true;
  /**
   * The versions of the member's machine at `appliedIndex`, or `null` if it has
   * none. If `own` is below `stored`, the member refuses reads and proposals with
   * `outdated`.
   */
  readonly versions: MachineVersions | null;
  /**
   * Why the member stopped, or `null` while it runs. A stopped member is not
   * `ready`. Its `role`, `leader` and `term` show the state before it stopped.
   * For example, a leader whose disk failed still has the role `leader`.
   */
  readonly stopped: StopReason | null;
}

/** One member's view of whether its group is serving, and why not. */
export interface Explanation {
  /** Whether the member currently expects reads and writes to succeed. */
  readonly serving: boolean;
  /** What delays calls, and `RaftGroup.problems` as `code: message`. */
  readonly reasons: readonly string[];
}

/**
 * Why a member stopped. This is a plain object, so `isRaftError` returns false
 * for it. Compare its `code` instead.
 */
export interface StopReason {
  /** The reason as a code. */
  readonly code: RaftErrorCode;
  /** The reason as text. */
  readonly message: string;
  /**
   * The original error with its stack. If `code` is `machineFailed`, this is
   * the error that the machine threw.
   */
  readonly cause?: unknown;
  /**
   * If `apply` threw, the index of the first command in that call. Any command
   * of the batch may be at fault; `message` gives the range.
   */
  readonly index?: LogIndex | undefined;
}

/**
 * An event of a member. A subscriber first gets the current role, leader and
 * membership, and then every change in order.
 */
export type GroupEvent =
  | {
    readonly type: "role";
    readonly role: Role;
    readonly term: Term;
  }
  | {
    readonly type: "leader";
    readonly leader: MemberId | null;
    readonly term: Term;
  }
  | {
    /** This member is the leader and has applied an entry of its own term. */
    readonly type: "leading";
    readonly term: Term;
  }
  | {
    readonly type: "membership";
    readonly conf: ConfState;
    readonly index: LogIndex;
  }
  | {
    /**
     * The member has replayed its log and caught up with the leader for the
     * first time since it started. Later, use `ready` of
     * {@linkcode GroupStatus}.
     */
    readonly type: "ready";
  }
  | {
    /**
     * A snapshot is durable on this member. With `taken`, it contains the
     * member's own state. With `installed`, it came from the leader and
     * replaced the member's state and log.
     */
    readonly type: "snapshot";
    readonly index: LogIndex;
    readonly term: Term;
    readonly kind: "taken" | "installed";
  }
  | {
    /**
     * Progress of a snapshot, emitted at most once per second and again on
     * completion. The `snapshot` event follows once it is durable. A failed
     * transfer has no final event, and the next transfer resumes it.
     */
    readonly type: "snapshotProgress";
    /**
     * - `taking`: the member stores a snapshot of its own state.
     * - `sending`: the member sends a snapshot to the follower `id`.
     * - `receiving`: the member receives a snapshot from the leader `id`.
     * - `restoring`: the machine reads the received snapshot.
     */
    readonly kind: "taking" | "sending" | "receiving" | "restoring";
    /** Index of the snapshot. */
    readonly index: LogIndex;
    /** Id of the other member, or `null` if no other member is involved. */
    readonly id: MemberId | null;
    /**
     * Number of bytes processed so far. Includes the bytes that the follower
     * had received in an earlier transfer.
     */
    readonly bytes: number;
    /**
     * Size of the whole snapshot in bytes, or `null` if it is still unknown. It
     * is unknown while a snapshot is being taken, or if the transport does not
     * pass on the size. In the last event, it equals `bytes`.
     */
    readonly total: number | null;
  }
  | {
    /**
     * The machine failed to provide its state (`machineFailed`), a snapshot
     * could not be stored (`snapshotFailed`), or a stored snapshot could not be
     * read for a follower (`corrupt`, `storageFailed`). The member continues
     * with its log, which grows, and tries again later. This event also reports
     * a snapshot that has stored no data for a minute (`machineFailed`).
     */
    readonly type: "snapshotProblem";
    /** Index of the snapshot. */
    readonly index: LogIndex;
    /** The problem as a code. */
    readonly code: RaftErrorCode;
    /** The problem as text, with the name of the file. */
    readonly reason: string;
    /** The original error, for example the one that the machine threw. */
    readonly cause?: unknown;
  }
  | {
    readonly type: "peer";
    readonly id: MemberId;
    readonly state: "connected" | "unreachable" | "handshakeRefused";
    readonly reason: string | null;
  }
  | {
    /** `stop` was called. The member refuses new calls from now on. */
    readonly type: "stopping";
  }
  | {
    readonly type: "stopped";
    readonly reason: StopReason;
  }
  | {
    /**
     * `count` events were dropped because the subscriber was too slow. Events
     * of the types `role`, `leader` and `leading` are never dropped.
     */
    readonly type: "dropped";
    readonly count: number;
  };

/** A group that has no data and no `id` on a host, and cannot start yet. */
export interface Waiting {
  /** Number of the group. */
  readonly group: GroupId;
  /** What the host is waiting for, in plain words. */
  readonly reason: string;
}

/** An event of a host. */
export type HostEvent =
  | Waiting & {
    /** The reason why a group cannot start yet has changed. */
    readonly type: "waiting";
  }
  | {
    /**
     * The transport refused a connection or a frame. For each peer, the host
     * reports the same code at most once a minute. `refusedCount` of `HostStatus`
     * counts all refusals. With the code `ownCredentials`, the transport has
     * refused the TLS credentials of this host itself.
     */
    readonly type: "refused";
    /** Address of the socket. */
    readonly remote: string;
    readonly code: string;
    readonly reason: string;
  }
  | {
    /** The connection to another host changed. */
    readonly type: "peer";
    readonly address: string;
    readonly state: PeerState;
  }
  | {
    /**
     * A message was ignored, for example because the sender is not a member.
     * Between two `peer` events, the host reports the same reason only once for
     * each sender, and `unknownGroup` only once for each address.
     * `ignoredCount` of `HostStatus` counts all ignored messages.
     */
    readonly type: "ignored";
    /** The sender's address, as verified at the handshake. */
    readonly address: string;
    readonly group: GroupId;
    readonly from: MemberId;
    readonly reason: IgnoredReason;
  }
  | {
    /** The storage was repaired at startup, without loss of durable data. */
    readonly type: "repaired";
    readonly repair: StorageRepair;
  }
  | {
    /**
     * The storage found damaged data that the member still needs. If the group
     * runs, the host takes a new snapshot of it. If it does not run, call
     * `destroyGroup` or replace the member soon: the storage cannot delete old
     * files until then, and a full disk stops all groups of the host. The host
     * repeats this event while the files grow.
     *
     * Also reports damage to the state file of a replicated SQLite database,
     * which the member rebuilds by itself.
     */
    readonly type: "damaged";
    readonly damage: StorageDamage;
  }
  | {
    /** A member stopped. */
    readonly type: "stopped";
    readonly group: GroupId;
    readonly id: MemberId;
    readonly reason: StopReason;
  }
  | {
    /**
     * `count` events were dropped because the subscriber was too slow. Events
     * of the types `stopped`, `repaired` and `damaged` are never dropped.
     */
    readonly type: "dropped";
    readonly count: number;
  };

/** Why a message was ignored. */
export type IgnoredReason =
  /** No member of the group runs on this host. */
  | "unknownGroup"
  /** The message is addressed to a member other than the one on this host. */
  | "wrongReceiver"
  /** Only members may send this message, and the sender is not a member. */
  | "unknownSender"
  /** The configuration has a different address for the sender. */
  | "wrongAddress"
  /** The sender belongs to another group with the same number. */
  | "otherGroup"
  /** The sender has no data yet, and was started with different `members`. */
  | "otherMembers"
  /**
   * The sender leads a group that this member never joined. This member is the
   * only member of its own group.
   */
  | "otherCluster"
  /**
   * This member has restarted, and must read more of its log to know whether
   * the sender belongs to its group.
   */
  | "replaying"
  /** The configuration has a different storage id for the sender. */
  | "replacedDisk"
  /**
   * The message is meant for a second process that was started with this
   * member's id and address.
   */
  | "secondProcess"
  /** The proposal was already received. */
  | "repeated"
  /**
   * A snapshot arrived outside the snapshot channel, or a forwarded proposal
   * contains an entry that the members could not apply.
   */
  | "unsupported";

/** The state of a host, and its counters since startup. */
export interface HostStatus {
  /**
   * Number of turns. Each turn handles the events since the previous turn.
   *
   * @ignore
   */
  readonly turnCount: number;
  /**
   * Number of batches written to the storage, for all groups together.
   *
   * @ignore
   */
  readonly writeCount: number;
  /**
   * Number of frames sent through the transport, for all groups together.
   *
   * @ignore
   */
  readonly frameCount: number;
  /**
   * Number of ignored messages, for example from senders that are not members.
   */
  readonly ignoredCount: number;
  /**
   * Number of connections and frames that the transport refused, for example
   * from hosts of another deployment.
   */
  readonly refusedCount: number;
  /** Number of groups on this host that are starting, running or stopping. */
  readonly groupCount: number;
  /** The groups that are waiting for other hosts before their first start. */
  readonly waiting: readonly Waiting[];
  /** True once `drain` has been called on this host. */
  readonly draining: boolean;
}
