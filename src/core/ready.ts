/**
 * What the core returns (`Ready`), and the stored state from which it starts.
 *
 * @module
 */
import type { DropReason, Message } from "./message.ts";
import type {
  AppliedConf,
  ConfState,
  Entry,
  HardState,
  LogIndex,
  MemberId,
  SnapshotMeta,
  SoftState,
  Term,
  TermRun,
} from "./types.ts";

/** A confirmed read. */
export interface ReadState {
  /** The context that was passed to `readIndex`. */
  readonly context: number;
  /** The read can be served after this index is applied. */
  readonly index: LogIndex;
}

/** Result of a proposal on this member. */
export type ProposeOutcome =
  | {
    /**
     * The proposal is in this leader's log from `index` on, but not yet
     * committed.
     */
    readonly type: "appended";
    readonly term: Term;
    readonly index: LogIndex;
  }
  | {
    /**
     * The proposal was sent to the leader. The leader's response may get lost.
     */
    readonly type: "forwarded";
    readonly to: MemberId;
  }
  | {
    /** The proposal is not in any log and will not be appended later. */
    readonly type: "dropped";
    readonly reason: DropReason;
  };

/** The leader's response to a forwarded proposal. */
export interface ForwardResponse {
  /** The request id that was passed to `propose`. */
  readonly requestId: number;
  /** Whether the leader appended the proposal. */
  readonly outcome: Exclude<ProposeOutcome, { type: "forwarded" }>;
}

/**
 * A request for stored entries that are no longer in memory. Respond with
 * `entriesLoaded` or `loadFailed`. There is at most one pending load per
 * purpose.
 */
export interface Load {
  /** Unique until this member restarts. */
  readonly id: number;
  /**
   * Why the entries are needed: `apply` to apply them, or the id of the
   * follower that needs them.
   */
  readonly purpose: "apply" | MemberId;
  /** First index, inclusive. */
  readonly from: LogIndex;
  /** Last index, inclusive. */
  readonly through: LogIndex;
  /** Maximum bytes of the returned entries. A single entry may be larger. */
  readonly maxBytes: number;
}

/**
 * The work that the core has for its caller. Do it in this order:
 *
 * 1. Write `hardState`, `snapshot` and `entries` as one atomic write. Send
 *    `messages` at any time.
 * 2. Once the write is durable, call `persisted(number)`. Only then send
 *    `messagesAfterPersist`.
 * 3. Apply `committedEntries` in order and call `applied`. Pass each
 *    `confChange` entry to `applyConfChange` first, or the change has no effect
 *    on this member.
 *
 * Several Readys may be pending at the same time. Their writes must become
 * durable in order.
 */
export interface Ready {
  /** Number of this Ready, starting at 1. Pass it to `persisted`. */
  readonly number: number;
  /** Present if the term, the vote or the commit index changed. */
  readonly hardState?: HardState | undefined;
  /**
   * Present if this member has just received the bootstrap configuration of its
   * group. Store it as the snapshot of index 0, in the same write.
   */
  readonly bootstrapConf?: ConfState | undefined;
  /**
   * Present if a snapshot replaces the log up to its index. Call `applied` with
   * this index when the state machine is restored. Until then, the member does
   * not campaign.
   */
  readonly snapshot?: SnapshotMeta | undefined;
  /**
   * Contiguous entries to append. They replace all stored entries from the
   * first new index on.
   */
  readonly entries: readonly Entry[];
  /** Whether the write must be flushed before it counts as durable. */
  readonly mustSync: boolean;
  /** Messages that may be sent before the write (thesis §10.2.1). */
  readonly messages: readonly Message[];
  /**
   * Messages that must not be sent before the write is durable (thesis §3.8).
   */
  readonly messagesAfterPersist: readonly Message[];
  /** Committed entries to apply. Each entry is handed out once, in order. */
  readonly committedEntries: readonly Entry[];
  /** Reads that can be served after their index is applied. */
  readonly readStates: readonly ReadState[];
  /** Stored entries to read. The order does not matter. */
  readonly loads: readonly Load[];
  /** Present if the role or the leader changed. */
  readonly softState?: SoftState | undefined;
}

/** The stored state of one member. */
export interface RestoredState {
  /** The newest hard state. */
  readonly hardState: HardState;
  /**
   * The newest snapshot. A snapshot of index 0 contains only the bootstrap
   * configuration, or `EMPTY_CONF` on a member that joins an existing group. Its
   * lists of ids must be in ascending order, which the constructor does not
   * check.
   */
  readonly snapshot: SnapshotMeta;
  /**
   * The newest configuration that was applied, if it is newer than the
   * snapshot. Required if a membership change after the snapshot has already
   * been applied.
   */
  readonly conf?: AppliedConf | undefined;
  /** Index of the first stored entry; at most `snapshot.index + 1`. */
  readonly firstIndex: LogIndex;
  /** Index of the last stored entry; `firstIndex - 1` for an empty log. */
  readonly lastIndex: LogIndex;
  /** Term of the entry before `firstIndex`. */
  readonly prevTerm: number;
  /** Terms of the stored entries; empty for an empty log. */
  readonly termRuns: readonly TermRun[];
  /** The newest entries up to `lastIndex`; may be empty. */
  readonly tail: readonly Entry[];
  /**
   * The last index that the state machine has applied; at least
   * `snapshot.index`.
   */
  readonly appliedIndex: LogIndex;
  /**
   * Maximum ticks left on a lease granted before the restart. Required if
   * `leaseMs` has been lowered since.
   */
  readonly grantedTicks?: number | undefined;
}
