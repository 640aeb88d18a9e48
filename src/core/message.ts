/**
 * The messages between members. Many of them are requests or responses of the
 * RPCs in the thesis. The network may lose, duplicate, delay and reorder all of
 * them.
 *
 * @module
 */
import type {
  ConfState,
  Entry,
  EntryId,
  LogIndex,
  MemberId,
  ProposedChange,
  SnapshotMeta,
  Term,
} from "./types.ts";

/**
 * Fields of every message.
 *
 * @internal
 */
export interface MessageHeader {
  /** Id of the sender. */
  readonly from: MemberId;
  /** Id of the receiver. */
  readonly to: MemberId;
  /**
   * Term of the sender, with these exceptions:
   *
   * - A pre-vote request has the term in which its sender would campaign. A
   *   response that grants the pre-vote has the same term.
   * - `propose`, `proposeResponse`, `readIndex` and most `removed` messages
   *   belong to no term. Their `term` is 0.
   * - `readIndexResponse` has the term in which the read was confirmed. The
   *   receiver accepts it in every term.
   */
  readonly term: Term;
}

/**
 * Asks for a vote (thesis §3.4).
 *
 * @internal
 */
export interface RequestVote extends MessageHeader {
  /** The kind of message. */
  readonly type: "requestVote";
  /** Index of the last entry in the candidate's log (thesis §3.6.1). */
  readonly lastLogIndex: LogIndex;
  /** Term of that entry. */
  readonly lastLogTerm: Term;
  /**
   * Whether the candidate is the target of a leadership transfer. If so,
   * members vote even if they have a leader (thesis §4.2.3).
   */
  readonly transfer: boolean;
}

/**
 * Responds to a {@linkcode RequestVote}.
 *
 * @internal
 */
export interface RequestVoteResponse extends MessageHeader {
  /** The kind of message. */
  readonly type: "requestVoteResponse";
  /** Whether the sender refuses the vote. */
  readonly reject: boolean;
  /**
   * The last entry that the sender knows to be committed. From this entry, a
   * candidate can learn that a voter change in its own log is committed.
   */
  readonly committed?: EntryId | undefined;
}

/**
 * Asks whether the receiver would grant a vote (thesis §9.6). Changes no term.
 *
 * @internal
 */
export interface RequestPreVote extends MessageHeader {
  /** The kind of message. */
  readonly type: "requestPreVote";
  /**
   * Index of the last entry in the sender's log, as in {@linkcode RequestVote}.
   */
  readonly lastLogIndex: LogIndex;
  /** Term of that entry. */
  readonly lastLogTerm: Term;
}

/**
 * Responds to a {@linkcode RequestPreVote}.
 *
 * @internal
 */
export interface RequestPreVoteResponse extends MessageHeader {
  /** The kind of message. */
  readonly type: "requestPreVoteResponse";
  /** Whether the sender would refuse the vote. */
  readonly reject: boolean;
  /** See {@linkcode RequestVoteResponse.committed}. */
  readonly committed?: EntryId | undefined;
}

/**
 * Replicates entries (thesis §3.5). Without entries, it finds the point where
 * the logs match, or transmits the commit index.
 *
 * @internal
 */
export interface AppendEntries extends MessageHeader {
  /** The kind of message. */
  readonly type: "appendEntries";
  /** Index of the entry before `entries`. */
  readonly prevLogIndex: LogIndex;
  /** Term of that entry. */
  readonly prevLogTerm: Term;
  /** The leader's commit index. */
  readonly commitIndex: LogIndex;
  /** Contiguous entries from `prevLogIndex + 1` on; never modified. */
  readonly entries: readonly Entry[];
  /**
   * The bootstrap configuration of the group, to which the membership changes
   * in the log are applied. Present if the append starts at the first entry and
   * the receiver may not know this configuration.
   */
  readonly bootstrapConf?: ConfState | undefined;
  /**
   * Marks an append that tests for log loss: the receiver acknowledged
   * `prevLogIndex` in this term, but later rejected it. Rejecting this append
   * too confirms the loss.
   */
  readonly recheck?: true | undefined;
  /**
   * Where the leader's latest terms began, as four numbers for each. Present
   * until the receiver has acknowledged an entry in this term. Without it, the
   * receiver detects fewer conflicts with its committed entries.
   */
  readonly termStarts?: readonly number[] | undefined;
  /**
   * Sent with `termStarts`. The leader has sent the receiver no entry above this
   * index. 0 if the receiver has entries from another leader of this term.
   */
  readonly sentThrough?: LogIndex | undefined;
  /**
   * Present if this append stands in for a heartbeat: the leader's time in
   * milliseconds. Such an append needs no acknowledgement if it has no entries.
   */
  readonly sentAt?: number | undefined;
  /** Sent with `sentAt`. See {@linkcode Heartbeat.echoedTimestamp}. */
  readonly echoedTimestamp?: number | undefined;
  /**
   * Present if this append commits the leader's whole log, and also stands in for
   * {@linkcode Quiesce}.
   */
  readonly quiesce?: true | undefined;
}

/**
 * Responds to an {@linkcode AppendEntries} or {@linkcode InstallSnapshot}.
 *
 * @internal
 */
export interface AppendEntriesResponse extends MessageHeader {
  /** The kind of message. */
  readonly type: "appendEntriesResponse";
  /** Whether the receiver refuses the append because its log does not match. */
  readonly reject: boolean;
  /**
   * Accepted: the last index at which both logs are known to be equal.
   * Rejected: the `prevLogIndex` that did not match.
   */
  readonly index: LogIndex;
  /**
   * Rejected: the largest index at or below `index` at which the follower's log
   * has a term of at most `prevLogTerm`. Accepted: 0.
   */
  readonly hintIndex: LogIndex;
  /** Term of `hintIndex` in the follower's log; 0 if unknown. */
  readonly hintTerm: Term;
  /** Present if the rejected append has {@linkcode AppendEntries.recheck}. */
  readonly recheck?: true | undefined;
  /** The {@linkcode AppendEntries.sentAt} of the accepted append. */
  readonly sentAt?: number | undefined;
  /** Sent with `sentAt`. See {@linkcode HeartbeatResponse.timestamp}. */
  readonly timestamp?: number | undefined;
}

/**
 * Prevents elections and tells a follower the commit index.
 *
 * @internal
 */
export interface Heartbeat extends MessageHeader {
  /** The kind of message. */
  readonly type: "heartbeat";
  /** `min(matchIndex, commitIndex)`, so never more than the follower has. */
  readonly commitIndex: LogIndex;
  /**
   * The read round that the response confirms (thesis §6.4); 0 for none. Each
   * round number is used only once in a term, so a late response cannot confirm
   * a newer read.
   */
  readonly round: number;
  /**
   * Time at which the heartbeat was sent, or slightly earlier. In whole
   * milliseconds of the leader's monotonic clock; 0 if the leader has no clock.
   * A lease counts from this time.
   */
  readonly sentAt: number;
  /**
   * The leader's commit index, even if the follower does not have those
   * entries. It only shows how far the follower lags. The follower must not use
   * it to commit entries.
   */
  readonly leaderCommit?: LogIndex | undefined;
  /**
   * The `timestamp` of the receiver's response to an earlier heartbeat; absent
   * or 0 if there is none yet. `leaderCommit` covers every write that was
   * acknowledged before that timestamp.
   */
  readonly echoedTimestamp?: number | undefined;
  /**
   * The shortest election timeout for which the leader's heartbeats are frequent
   * enough. The host sets it, because the core does not know how long a tick is.
   */
  readonly minElectionMs?: number | undefined;
  /** See {@linkcode AppendEntries.termStarts}. */
  readonly termStarts?: readonly number[] | undefined;
  /** See {@linkcode AppendEntries.sentThrough}. */
  readonly sentThrough?: LogIndex | undefined;
}

/**
 * Responds to a {@linkcode Heartbeat}.
 *
 * @internal
 */
export interface HeartbeatResponse extends MessageHeader {
  /** The kind of message. */
  readonly type: "heartbeatResponse";
  /** `round` of the heartbeat. */
  readonly round: number;
  /** `sentAt` of the heartbeat. */
  readonly sentAt: number;
  /**
   * The lease that the sender grants: it ignores candidates for this many
   * milliseconds after it received the heartbeat, measured by its own clock. 0
   * if it grants no lease.
   */
  readonly leaseMs: number;
  /**
   * Time of the response, in a form that only the sender interprets. The leader
   * returns it in {@linkcode Heartbeat.echoedTimestamp}. Absent or 0 if the
   * sender does not need an echo.
   */
  readonly timestamp?: number | undefined;
}

/**
 * Replaces the receiver's log and state with a snapshot (thesis §5.3).
 *
 * @internal
 */
export interface InstallSnapshot extends MessageHeader {
  /** The kind of message. */
  readonly type: "installSnapshot";
  /** Describes the snapshot. The caller transfers its data separately. */
  readonly snapshot: SnapshotMeta;
}

/**
 * Tells the receiver to campaign immediately (thesis §3.10).
 *
 * @internal
 */
export interface TimeoutNow extends MessageHeader {
  /** The kind of message. */
  readonly type: "timeoutNow";
}

/**
 * Asks the leader to transfer leadership to `target` (thesis §3.10).
 *
 * @internal
 */
export interface TransferLeadership extends MessageHeader {
  /** The kind of message. */
  readonly type: "transferLeadership";
  /** The voter that will become leader if the transfer succeeds. */
  readonly target: MemberId;
}

/**
 * Forwards commands or a membership change to the leader.
 *
 * @internal
 */
export interface Propose extends MessageHeader {
  /** The kind of message. */
  readonly type: "propose";
  /**
   * A number that the response echoes. Unique among the requests of a sender.
   * 0 if no response is needed.
   */
  readonly requestId: number;
  /**
   * The only term in which the receiver may append the proposal. Once an entry
   * of a later term is committed, the sender can then tell from the log whether
   * the proposal was committed. Absent if no response is needed.
   */
  readonly leaderTerm?: Term | undefined;
  /**
   * The commands. Either all or none are appended. Empty for a membership
   * change.
   */
  readonly commands: readonly Uint8Array[];
  /** The membership change; `null` for commands. */
  readonly change: ProposedChange | null;
}

/**
 * Extra bytes allowed beyond `maxEntryBytes` in the first command of a
 * {@linkcode Propose} that has a request id. Hosts use them to store the
 * request id in the entry.
 */
export const REQUEST_HEADER_BYTES = 17;

/**
 * Why a proposal was refused. A refused proposal is never appended later.
 *
 * - `noLeader`: the member does not know of a leader.
 * - `notLeader`: the proposal was forwarded to a member that is not the leader,
 *   or not in the term that the sender assumed.
 * - `notMember`: the leader or the forwarding member was removed.
 * - `transferring`: the leader is transferring its leadership.
 * - `tooLarge`: a command exceeds `maxEntryBytes`.
 * - `uncommittedLimit`: the commands would exceed `maxUncommittedBytes`.
 * - `forwardingDisabled`: the member is a follower, and `forwardProposals` is off.
 *
 * Only for membership changes:
 *
 * - `changePending`: an earlier change is unfinished, the leader has not yet
 *   committed an entry of its term, or a forwarded change adds a voter that has
 *   not caught up. Retry later.
 * - `conflict`: the configuration's version differs from `ChangeGuard.expect`.
 * - `invalidChange`: the change is malformed, changes nothing, or would result
 *   in an invalid configuration.
 * - `quorumAtRisk`: no quorum of the new configuration is known to be alive and
 *   caught up. Add new members as learners first, or set `ChangeGuard.force`.
 * - `removedMember`: a step names the id of a removed member.
 * - `unknownMember`: a step removes, updates or registers an id that is not a
 *   member.
 */
export type DropReason =
  | "noLeader"
  | "notLeader"
  | "notMember"
  | "transferring"
  | "tooLarge"
  | "uncommittedLimit"
  | "changePending"
  | "conflict"
  | "invalidChange"
  | "quorumAtRisk"
  | "removedMember"
  | "unknownMember"
  | "forwardingDisabled";

/**
 * Responds to a {@linkcode Propose} once the leader has accepted or refused it.
 *
 * @internal
 */
export interface ProposeResponse extends MessageHeader {
  /** The kind of message. */
  readonly type: "proposeResponse";
  /** `requestId` of the request. */
  readonly requestId: number;
  /**
   * Why the leader refused the proposal and appended nothing. `null` if the
   * commands are in the leader's log; they may not be committed yet.
   */
  readonly dropped: DropReason | null;
  /** Index of the first command; 0 if refused. */
  readonly index: LogIndex;
  /** Term of the appended entries; 0 if refused. */
  readonly entryTerm: Term;
}

/**
 * Asks the leader for a read index (thesis §6.4).
 *
 * @internal
 */
export interface ReadIndex extends MessageHeader {
  /** The kind of message. */
  readonly type: "readIndex";
  /** Chosen by the sender, unique for every request and retry. */
  readonly context: number;
}

/**
 * Responds to a {@linkcode ReadIndex}.
 *
 * @internal
 */
export interface ReadIndexResponse extends MessageHeader {
  /** The kind of message. */
  readonly type: "readIndexResponse";
  /** `context` of the request. */
  readonly context: number;
  /** The read can be served after this index is applied. */
  readonly index: LogIndex;
}

/**
 * Tells the receiver that it is not a member of the group (thesis §4.2.3). A
 * removal is final, because the group never uses the id of a removed member
 * again.
 *
 * @internal
 */
export interface Removed extends MessageHeader {
  /** The kind of message. */
  readonly type: "removed";
  /**
   * - `removed`: a membership change removed the receiver.
   * - `replacedDisk`: the receiver's storage id differs from the registered one
   *   or, if `term` is not 0, the leader of that term has found that the
   *   receiver lost acknowledged entries.
   * - `otherGroup`: the sender belongs to a different group with the same group
   *   id.
   * - `otherMembers`: the sender has no entries yet, and its initial members
   *   differ from the receiver's.
   */
  readonly reason: RemovalReason | "otherGroup" | "otherMembers";
  /** Version of the sender's configuration. */
  readonly version: number;
  /**
   * For `replacedDisk` with term 0: the rejected data directory. It is named
   * because another process may since have taken over the address.
   */
  readonly storageId?: string | undefined;
}

/** Why a member was removed. */
export type RemovalReason = "removed" | "replacedDisk";

/**
 * An idle leader tells a follower to quiesce. The follower stops its election
 * timer if its log ends at `commitIndex`. Later events wake it again.
 *
 * @internal
 */
export interface Quiesce extends MessageHeader {
  /** The kind of message. */
  readonly type: "quiesce";
  /** The leader's commit index, which is also its last index. */
  readonly commitIndex: LogIndex;
}

/**
 * All messages of the protocol. To name one kind, write for example
 * `Extract<Message, { type: "heartbeat" }>`.
 */
export type Message =
  | RequestVote
  | RequestVoteResponse
  | RequestPreVote
  | RequestPreVoteResponse
  | AppendEntries
  | AppendEntriesResponse
  | Heartbeat
  | HeartbeatResponse
  | InstallSnapshot
  | TimeoutNow
  | TransferLeadership
  | Propose
  | ProposeResponse
  | ReadIndex
  | ReadIndexResponse
  | Removed
  | Quiesce;

/**
 * Result of passing a message to a member. No result requires an action.
 *
 * - `accepted`: the member handled the message, which includes rejecting or
 *   ignoring it as the protocol requires.
 * - `invalid`: no correct member sends this message, and it had no effect.
 * - `unknownPeer`: the message was ignored, because it is addressed to another
 *   member or is a response from outside the configuration.
 * - `proposalDropped`: the member refused a forwarded proposal. If the proposal
 *   has a request id, the core sends the {@linkcode DropReason} to the sender.
 */
export type StepResult =
  | "accepted"
  | "invalid"
  | "unknownPeer"
  | "proposalDropped";
