/**
 * The status of the core for monitoring.
 *
 * @module
 */
import type { ProgressState } from "./progress.ts";
import type { Raft } from "./raft.ts";
import { leaseUntil } from "./reads.ts";
import type { ConfState, LogIndex, MemberId, Role, Term } from "./types.ts";

/** A leader's view of one member. */
export interface ProgressStatus {
  /** The member. */
  readonly id: MemberId;
  /** How the leader replicates to the member. */
  readonly state: ProgressState;
  /** Last index that the member is known to have. */
  readonly matchIndex: LogIndex;
  /** Next index to send. Always above `matchIndex`. */
  readonly nextIndex: LogIndex;
  /** Index of the snapshot that is being sent; 0 for none. */
  readonly pendingSnapshotIndex: LogIndex;
  /** Number of unacknowledged appends. */
  readonly inflightCount: number;
  /** Current maximum bytes of entries in one append. */
  readonly batchBytes: number;
  /** Whether the leader heard from the member since the last quorum check. */
  readonly recentActive: boolean;
  /** Whether the leader must not send appends to the member now. */
  readonly paused: boolean;
  /** Whether the member is a learner, which does not vote. */
  readonly learner: boolean;
  /**
   * Whether the member has lost entries that it had acknowledged. Bring its old
   * disk back, or replace the member.
   */
  readonly lostLog: boolean;
  /** Whether the member has failed to keep up for two election timeouts. */
  readonly lagging: boolean;
}

/** The state of a member at one moment. */
export interface CoreStatus {
  /** Id of this member. */
  readonly id: MemberId;
  /** The role of this member in the current term. */
  readonly role: Role;
  /** The current term. */
  readonly term: Term;
  /** The candidate that this member voted for in the term; `null` for none. */
  readonly vote: MemberId | null;
  /** The leader of the term; `null` if unknown. */
  readonly leader: MemberId | null;
  /** The member to which leadership is being transferred; `null` for none. */
  readonly transferTarget: MemberId | null;
  /** Index of the first entry in the log. */
  readonly firstIndex: LogIndex;
  /** Index of the last entry; `firstIndex - 1` if the log is empty. */
  readonly lastIndex: LogIndex;
  /** Term of the last entry. */
  readonly lastTerm: Term;
  /** Last index that is durable on this member. */
  readonly stableIndex: LogIndex;
  /** Last index that is known to be committed. */
  readonly commitIndex: LogIndex;
  /** Last index that was reported as applied. */
  readonly appliedIndex: LogIndex;
  /** Payload bytes of uncommitted entries that this leader appended. */
  readonly uncommittedBytes: number;
  /** Number of reads waiting for this leader to confirm its leadership. */
  readonly pendingReads: number;
  /**
   * End of this leader's lease, in milliseconds of the clock passed to `tick`;
   * `-Infinity` without a lease. Before this time, the leader may serve reads
   * without a round of heartbeats.
   */
  readonly leaseUntil: number;
  /** Whether this member is quiesced and needs no ticks. */
  readonly quiesced: boolean;
  /**
   * Whether this member may have lost its log. True for a voter that started
   * with an empty log, until it has voted or has caught up with a leader. Until
   * then, it votes only for candidates with an empty log.
   */
  readonly fresh: boolean;
  /**
   * Whether the disk is stalled, so that no write completes. A member with such
   * a disk must not lead.
   */
  readonly stalled: boolean;
  /**
   * Whether the host cannot do a leader's work, for example because the state
   * machine is stuck. Such a member must not lead either.
   */
  readonly hostStalled: boolean;
  /** The current configuration. */
  readonly conf: ConfState;
  /**
   * The members as this leader sees them, ascending by id. Empty unless this
   * member leads.
   */
  readonly progress: readonly ProgressStatus[];
}

/** Returns the current status of a member. */
export function buildStatus(raft: Raft): CoreStatus {
  const { log } = raft;
  return {
    id: raft.id,
    role: raft.role,
    term: raft.term,
    vote: raft.vote,
    leader: raft.leader,
    transferTarget: raft.transferTarget,
    firstIndex: log.firstIndex,
    lastIndex: log.lastIndex,
    lastTerm: log.lastId.term,
    stableIndex: log.stableIndex,
    commitIndex: log.commitIndex,
    appliedIndex: log.appliedIndex,
    uncommittedBytes: raft.uncommittedBytes,
    pendingReads: raft.readOnly.count,
    leaseUntil: leaseUntil(raft),
    quiesced: raft.quiescence.isQuiesced,
    fresh: raft.mayHaveLostLog,
    stalled: raft.disk.isStalled,
    hostStalled: raft.isHostStalled,
    conf: raft.tracker.conf,
    progress: raft.role === "leader" ? listProgress(raft) : [],
  };
}

function listProgress(raft: Raft): ProgressStatus[] {
  const all: ProgressStatus[] = [];
  for (const id of raft.tracker.members) {
    const progress = raft.tracker.progress.get(id);
    if (progress === undefined) continue;
    all.push({
      id,
      state: progress.state,
      matchIndex: progress.matchIndex,
      nextIndex: progress.nextIndex,
      pendingSnapshotIndex: progress.pendingSnapshotIndex,
      inflightCount: progress.inflights.count,
      batchBytes: progress.batch.bytes,
      recentActive: progress.recentActive,
      paused: progress.paused,
      learner: progress.learner,
      lostLog: progress.lostLog,
      lagging: progress.matchIndex < raft.log.lastIndex &&
        !progress.catchUp.isForeign &&
        progress.catchUp.lagTicks >= 2 * raft.config.electionTicks,
    });
  }
  return all;
}
