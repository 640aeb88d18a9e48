/**
 * The data types of the protocol: ids, entries, configurations and durable
 * state.
 *
 * @module
 */

/**
 * Lets the type checker distinguish types such as `Term` and `LogIndex`, which
 * are both numbers. A plain number can be used as either type.
 *
 * @internal
 */
export type Flavor<T, Name extends string> = T & { readonly __flavor?: Name };

/**
 * Id of a member within its group. The id of a removed member is never reused.
 */
export type MemberId = Flavor<number, "MemberId">;
/** Id of a Raft group within a deployment. */
export type GroupId = Flavor<number, "GroupId">;
/** A term of leadership (thesis §3.3); 0 only before the first election. */
export type Term = Flavor<number, "Term">;
/** A position in the log, counted from 1; 0 is the position before the log. */
export type LogIndex = Flavor<number, "LogIndex">;

/** Identifies an entry: two entries with equal term and index are equal. */
export interface EntryId {
  /** Term of the leader that created the entry. */
  readonly term: Term;
  /** Position in the log. */
  readonly index: LogIndex;
}

/** A command of the application. The core does not interpret it. */
export interface CommandEntry extends EntryId {
  /** The kind of entry. */
  readonly type: "command";
  /** The encoded command. Must not be modified. */
  readonly data: Uint8Array;
}

/**
 * An empty entry. Every leader appends one at the start of its term (thesis
 * §6.4, §3.6.2). It may append more later, for example after the removal of a
 * member.
 */
export interface NoopEntry extends EntryId {
  /** The kind of entry. */
  readonly type: "noop";
  /**
   * The history id that a new leader proposes, in case the group has none yet.
   */
  readonly historyId?: string;
}

/** A membership change (thesis §4). It takes effect when it is applied. */
export interface ConfChangeEntry extends EntryId {
  /** The kind of entry. */
  readonly type: "confChange";
  /** The membership change. */
  readonly change: ConfChange;
}

/**
 * A command without its payload, as witnesses store it (thesis §11.7.2). Occurs
 * only in the logs of witnesses and in messages to witnesses. Never applied.
 */
export interface OmittedEntry extends EntryId {
  /** The kind of entry. */
  readonly type: "omitted";
}

/** An entry of the replicated log. */
export type Entry = CommandEntry | NoopEntry | ConfChangeEntry | OmittedEntry;

/** One step of a membership change. */
export interface ConfChangeStep {
  /**
   * What happens to the member:
   *
   * - `addVoter`, `addLearner`, `addWitness`: it gets this role.
   * - `addStaging`: it becomes a learner that the leader promotes to a voter
   *   after it has caught up.
   * - `remove`: it is removed permanently.
   * - `update`: its address changes.
   * - `register`: the id of its storage is registered.
   */
  readonly type:
    | "addVoter"
    | "addLearner"
    | "addStaging"
    | "addWitness"
    | "remove"
    | "update"
    | "register";
  /** The member. */
  readonly id: MemberId;
  /** The new address of the member. If absent, the address does not change. */
  readonly address?: string | undefined;
  /** For `register`: identifies the data directory of the member. */
  readonly storageId?: string | undefined;
}

/**
 * A membership change. A change without steps ends the current joint
 * configuration (thesis §4.3).
 */
export interface ConfChange {
  /**
   * Whether the change uses a joint configuration:
   *
   * - `auto`: only if needed, for example for more than one step. The leader
   *   then leaves the joint configuration automatically.
   * - `simple`: never. At most one voter may change.
   * - `implicit`: always. The leader leaves the joint configuration
   *   automatically.
   * - `explicit`: always. To leave the joint configuration, propose an `auto`
   *   change without steps.
   */
  readonly transition: "auto" | "simple" | "implicit" | "explicit";
  /** The steps, applied in order. They take effect together. */
  readonly steps: readonly ConfChangeStep[];
}

/** Conditions for a membership change. They are not part of the log. */
export interface ChangeGuard {
  /** The change is refused unless the configuration has this version. */
  readonly expect?: number | undefined;
  /**
   * Whether to accept the change even if no quorum of the new configuration is
   * known to be alive.
   */
  readonly force?: boolean | undefined;
}

/** A membership change with its conditions. */
export interface ProposedChange extends ChangeGuard {
  /** The membership change. */
  readonly change: ConfChange;
}

/**
 * The data directory of a member, identified by its storage id. The
 * storage id is a random id that is created with the directory.
 */
export interface MemberStorageId {
  /** The member. */
  readonly id: MemberId;
  /** 32 hexadecimal digits; see `OpenedStorage.storageId`. */
  readonly storageId: string;
}

/** The address of a member. It may change, unlike the id. */
export interface MemberAddress {
  /** The member. */
  readonly id: MemberId;
  /** In the syntax of the transport, such as `host:port`. */
  readonly address: string;
}

/**
 * A configuration: the members of a group and their roles. Lists of ids are
 * ascending and have no duplicates. The configuration is joint if
 * `votersOutgoing` is not empty (thesis §4.3).
 */
export interface ConfState {
  /**
   * Number of changes since the group was bootstrapped. Members with equal
   * versions have equal configurations.
   */
  readonly version: number;
  /** The voters. In a joint configuration, the voters of the new half. */
  readonly voters: readonly MemberId[];
  /** In a joint configuration, the voters of the old half. Otherwise empty. */
  readonly votersOutgoing: readonly MemberId[];
  /** Members that receive the log and do not vote. */
  readonly learners: readonly MemberId[];
  /**
   * Voters of the old half that become learners when the joint configuration is
   * left.
   */
  readonly learnersNext: readonly MemberId[];
  /** Learners that the leader promotes after they have caught up. */
  readonly staging: readonly MemberId[];
  /** Voters that store no payload and never lead (thesis §11.7.2). */
  readonly witnesses: readonly MemberId[];
  /** Whether the leader leaves the joint configuration automatically. */
  readonly autoLeave: boolean;
  /** Ids of removed members. They cannot be added again. */
  readonly removed: readonly MemberId[];
  /**
   * Addresses of the last 100 removed members, oldest first, except those that
   * are in use again. A host at such an address cannot join by itself. Absent
   * if there are none.
   */
  readonly removedAddresses?: readonly string[];
  /** Addresses of the members, ascending by id. */
  readonly addresses: readonly MemberAddress[];
  /** The registered storage ids of the members, ascending by id. */
  readonly storageIds: readonly MemberStorageId[];
  /**
   * Distinguishes this group from other groups with the same id that were
   * bootstrapped separately. A number from 1 to 2^32 - 1 that never changes, or
   * 0 if unknown.
   */
  readonly clusterId: number;
  /**
   * The last index of the log that all initial members start with. Only set in
   * a group that was restored from a backup, and never changes.
   */
  readonly restoredThrough?: LogIndex;
}

/**
 * The state that must be durable before any message that depends on it is sent
 * (thesis §3.8). Term and vote are always written together.
 */
export interface HardState {
  /** The highest term seen. Never decreases. */
  readonly term: Term;
  /** The candidate that this member voted for in `term`; `null` for none. */
  readonly vote: MemberId | null;
  /** The last stored commit index. The actual commit index may be higher. */
  readonly commit: LogIndex;
}

/** The part of the state that is not durable. */
export interface SoftState {
  /** The role of this member in the current term. */
  readonly role: Role;
  /** The leader of the current term; `null` if unknown. */
  readonly leader: MemberId | null;
}

/** The role of a member in a term. */
export type Role = "follower" | "preCandidate" | "candidate" | "leader";

/**
 * Describes a snapshot. The snapshot contains the effect of all entries up to
 * and including `index` (thesis §5.1). Index 0 is the initial state of a group.
 */
export interface SnapshotMeta {
  /** Last index in the snapshot. */
  readonly index: LogIndex;
  /** Term of the entry at `index`. */
  readonly term: Term;
  /** The configuration at `index`. */
  readonly conf: ConfState;
}

/**
 * Consecutive entries with the same term. The list of all such runs of a log
 * gives the term of every entry.
 */
export interface TermRun {
  /** The term. */
  readonly term: Term;
  /** Index of the first entry. The run ends where the next run begins. */
  readonly firstIndex: LogIndex;
}

/** A configuration and the index at which it was applied. */
export interface AppliedConf {
  /**
   * Index of the entry that created the configuration; 0 for the bootstrap
   * configuration.
   */
  readonly index: LogIndex;
  /** The configuration that is in effect from `index` on. */
  readonly conf: ConfState;
}

/** A configuration without members. */
export const EMPTY_CONF: ConfState = {
  version: 0,
  voters: [],
  votersOutgoing: [],
  learners: [],
  learnersNext: [],
  staging: [],
  witnesses: [],
  autoLeave: false,
  removed: [],
  addresses: [],
  storageIds: [],
  clusterId: 0,
};

/** The hard state of a member that starts for the first time. */
export const INITIAL_HARD_STATE: HardState = { term: 0, vote: null, commit: 0 };

/** Bytes added to the payload of each entry when its size is computed. */
export const ENTRY_OVERHEAD_BYTES = 32;

/** Returns the approximate size of an entry in bytes, for limits. */
export function entryBytes(entry: Entry): number {
  switch (entry.type) {
    case "command":
      return ENTRY_OVERHEAD_BYTES + entry.data.length;
    case "noop":
    case "omitted":
      return ENTRY_OVERHEAD_BYTES;
    case "confChange":
      return ENTRY_OVERHEAD_BYTES + 48 * (1 + entry.change.steps.length);
  }
}

/** Proof that a leader's log differs from a member's committed entries. */
export interface LogConflict {
  /** Id of the leader. */
  readonly leader: MemberId;
  /** The term that it leads. */
  readonly term: Term;
  /** The logs differ at this index, and perhaps at earlier ones. */
  readonly index: LogIndex;
}
