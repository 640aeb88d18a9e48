/**
 * Linearizable reads without a log write (thesis §6.4). Heartbeat responses
 * prove in one of two ways that the leader has not been replaced:
 *
 * - Rounds: a quorum responds to a heartbeat that was sent after the read
 *   arrived.
 * - Leases: a quorum of voters has granted a lease and ignores candidates for
 *   some time (§6.4.1). During this time, the leader serves reads without
 *   asking the followers.
 *
 * The same responses bound the staleness of each member's state.
 * `docs/internals/protocol.md` explains why these methods are safe.
 *
 * @module
 */
import { assertInvariant, assertOrder } from "./invariant.ts";
import type { ReadRequest } from "./state/reads.ts";
import type {
  AppendEntriesResponse,
  HeartbeatResponse,
  RequestPreVote,
  RequestVote,
} from "./message.ts";
import type { Progress } from "./progress.ts";
import type { Raft } from "./raft.ts";
import { isWitness, jointIndex } from "./tracker.ts";
import type { LogIndex, MemberId } from "./types.ts";

/**
 * Requests a read for this member. A leader handles it itself, a follower asks
 * its leader.
 *
 * @returns False if the read was refused and no response will follow.
 */
export function requestRead(raft: Raft, context: number): boolean {
  const { id, leader } = raft;
  if (raft.role === "leader") return handleRead(raft, { from: id, context });
  // A witness has no data to read (H89).
  if (leader === null || isWitness(raft.tracker.conf, id)) return false;
  raft.send({ type: "readIndex", from: id, to: leader, term: 0, context });
  return true;
}

/**
 * Accepts a read on the leader. The read gets the current commit index and
 * waits until the leader has confirmed its leadership.
 *
 * A new leader's commit index may be too low, so reads are held until it has
 * committed an entry of its own term (H93, H97).
 *
 * @returns False if too many reads are waiting.
 */
export function handleRead(raft: Raft, request: ReadRequest): boolean {
  assertInvariant(raft.role === "leader", "only a leader may confirm reads");
  const { readOnly, log } = raft;
  raft.quiescence.idleTicks = 0;
  raft.quiescence.hasRead = true;
  if (readOnly.count >= raft.config.maxPendingReads) return false;
  if (!raft.committedInTerm) {
    readOnly.held.push(request);
    return true;
  }
  if (isLoneVoter(raft)) {
    respondToRead(raft, request, log.commitIndex);
    return true;
  }
  // All reads that arrive before the next Ready share one round of heartbeats.
  readOnly.add(request, log.commitIndex);
  return true;
}

/**
 * Sends heartbeats. They start a new round if reads are waiting for one, and
 * otherwise repeat the round in progress.
 */
export function beginRound(raft: Raft): void {
  broadcastHeartbeat(raft, raft.readOnly.nextRound());
  // After a configuration change, this leader may be the only voter.
  if (isLoneVoter(raft)) releaseReads(raft);
}

/** Starts the reads that waited for the first commit of the term. */
export function releaseHeldReads(raft: Raft): void {
  if (raft.readOnly.held.length === 0 || !raft.committedInTerm) return;
  const held = raft.readOnly.takeHeld();
  if (isLoneVoter(raft)) {
    for (const read of held) respondToRead(raft, read, raft.log.commitIndex);
    return;
  }
  for (const read of held) raft.readOnly.add(read, raft.log.commitIndex);
  beginRound(raft);
}

/** Counts a member's response to a round, and releases the confirmed reads. */
export function confirmReads(raft: Raft, from: MemberId, round: number): void {
  raft.readOnly.acknowledge(from, round);
  releaseReads(raft);
}

/** Responds to the reads that a quorum has confirmed. */
function releaseReads(raft: Raft): void {
  const { readOnly, tracker } = raft;
  if (!readOnly.hasPending) return;
  // A member that lost its log may also have forgotten a vote for a newer
  // leader, so it confirms nothing (H80).
  const ackedBy = (id: MemberId): number =>
    tracker.progress.get(id)?.lostLog === true ? 0 : readOnly.ackedBy(id);
  const confirmed = tracker.quorumIndex(ackedBy);
  for (const read of readOnly.take(confirmed)) {
    respondToRead(raft, read, read.index);
  }
}

function respondToRead(raft: Raft, read: ReadRequest, index: LogIndex): void {
  assertInvariant(
    raft.committedInTerm,
    "a read was confirmed before the first commit of the term",
  );
  assertOrder(index, raft.log.commitIndex, "read index <= commitIndex");
  const { from, context } = read;
  if (from === raft.id) raft.readStates.push({ context, index });
  else {
    raft.send({
      type: "readIndexResponse",
      from: raft.id,
      to: from,
      term: raft.term,
      context,
      index,
    });
  }
}

/**
 * Returns true if this leader is the only voter, in both halves of a joint
 * configuration.
 */
function isLoneVoter(raft: Raft): boolean {
  const { voters, votersOutgoing } = raft.tracker.conf;
  return voters.length === 1 &&
    [...voters, ...votersOutgoing].every((id) => id === raft.id);
}

/**
 * Sends a heartbeat to every other member.
 *
 * @param round The read round that the responses confirm; 0 for none.
 */
export function broadcastHeartbeat(raft: Raft, round: number): void {
  assertInvariant(raft.role === "leader", "only a leader may send heartbeats");
  raft.quiescence.heartbeatAt = raft.now;
  // Heartbeats wake the followers, and lead to appends that need a response (H32).
  raft.quiescence.asked.clear();
  raft.quiescence.quietTicks = 0;
  const certainAt = ledAt(raft);
  for (const id of raft.tracker.members) {
    if (id === raft.id) continue;
    const progress = raft.tracker.progress.get(id);
    if (progress === undefined) continue;
    // Never let a member commit beyond what it is known to have (H28).
    const commitIndex = Math.min(progress.countedIndex, raft.log.commitIndex);
    raft.send(raft.withOutline({
      type: "heartbeat",
      from: raft.id,
      to: id,
      term: raft.term,
      commitIndex,
      round,
      sentAt: raft.now,
      leaderCommit: raft.log.commitIndex,
      echoedTimestamp: echoFor(progress, certainAt),
    }, progress));
    progress.sentCommit = commitIndex;
  }
}

/**
 * Returns a member's newest timestamp that arrived before `certainAt`, the result
 * of {@linkcode ledAt}.
 */
export function echoFor({ timestamps }: Progress, certainAt: number): number {
  timestamps.reach(certainAt);
  return timestamps.value;
}

/**
 * Grants the leader a lease, that is, promises to ignore other candidates for a
 * while. This requires check-quorum (H06) and a term on disk, without which a
 * restart would forget the promise (H95).
 *
 * @returns The duration of the grant in milliseconds; 0 if no lease is granted.
 */
export function grantLease(raft: Raft, leader: MemberId): number {
  const { checkQuorum, electionTicks, leaseMs } = raft.config;
  if (!checkQuorum || leaseMs === 0 || !raft.disk.holdsTerm) return 0;
  // A grant from before a restart may outlast this one.
  if (raft.lease.ignoreCandidateTicks < electionTicks) {
    raft.lease.ignoreCandidateTicks = electionTicks;
  }
  raft.lease.grantedTo = leader;
  return leaseMs;
}

/**
 * Returns true if a granted lease obliges this member to ignore the candidate.
 * Two candidates are exempt:
 *
 * - the leader itself, because it gives up its lease before it campaigns (H07);
 * - the target of a leadership transfer, because the leader gives up its lease
 *   before the transfer (H114).
 */
export function isBoundByLease(
  raft: Raft,
  message: RequestVote | RequestPreVote,
): boolean {
  if (message.type === "requestVote" && message.transfer) return false;
  return raft.lease.ignoreCandidateTicks > 0 &&
    raft.lease.grantedTo !== message.from;
}

/**
 * Records a follower's lease grant, which runs from when the heartbeat was
 * sent.
 */
export function recordLeaseGrant(
  raft: Raft,
  progress: Progress,
  message: HeartbeatResponse,
): void {
  if (message.leaseMs === 0) {
    // The follower may have restarted and forgotten its earlier grants.
    progress.grantedUntilMs = -Infinity;
    return;
  }
  const sentAt = Math.min(message.sentAt, raft.now);
  if (sentAt <= raft.lease.lowWaterMarkMs) return;
  progress.grantedUntilMs = Math.max(
    progress.grantedUntilMs,
    sentAt + Math.min(message.leaseMs, raft.config.leaseMs),
  );
}

/** See `RawNode.leaseUntil`. */
export function leaseUntil(raft: Raft): number {
  if (raft.role !== "leader" || raft.config.leaseMs === 0) return -Infinity;
  if (raft.lease.isForfeited || raft.transferTarget !== null) return -Infinity;
  // Before its first commit, this leader may not know the latest commit index
  // (H93).
  if (!raft.committedInTerm) return -Infinity;
  return quorumTime(raft, ({ grantedUntilMs }) => grantedUntilMs);
}

/**
 * See `RawNode.ledAt`. A voter that responded to a heartbeat was still in this
 * term when the heartbeat was sent, so the responses of a quorum prove that no
 * newer leader had been elected by then.
 */
export function ledAt(raft: Raft): number {
  // Before its first commit, this leader may not know the latest commit index
  // (H93).
  if (raft.role !== "leader" || !raft.committedInTerm) return -Infinity;
  return respondedAt(raft);
}

/** Returns the send time of the latest heartbeat that a quorum has answered. */
export function respondedAt(raft: Raft): number {
  return quorumTime(raft, ({ respondedAt }) => respondedAt);
}

/**
 * Returns the latest time that a quorum has reached, given each member's time.
 * The leader itself always counts, because it votes for no other member before
 * it steps down. A member that lost its log never counts, because it may also
 * have forgotten a lease grant or a vote (H80).
 */
function quorumTime(
  raft: Raft,
  timeOf: (progress: Progress) => number,
): number {
  const { conf, progress } = raft.tracker;
  const reachedBy = (id: MemberId): number => {
    if (id === raft.id) return Infinity;
    const record = progress.get(id);
    return record === undefined || record.lostLog ? -Infinity : timeOf(record);
  };
  return jointIndex(conf.voters, conf.votersOutgoing, reachedBy);
}

/**
 * Records the send time of the answered heartbeat or quiet append, and the member's
 * timestamp.
 */
export function recordResponseTime(
  raft: Raft,
  progress: Progress,
  { sentAt = 0, timestamp = 0 }: AppendEntriesResponse | HeartbeatResponse,
): void {
  // `sentAt` is 0 if the leader has no clock, or if the message is a ping
  // instead of a response to a heartbeat.
  if (sentAt === 0) return;
  const respondedAt = Math.min(sentAt, raft.now);
  progress.respondedAt = Math.max(progress.respondedAt, respondedAt);
  // Heartbeats carry the time of the last tick, so one stamped `now` may
  // predate this timestamp's arrival. Wait for the response to a later one.
  if (timestamp > 0) progress.timestamps.add(raft.now + 1, timestamp);
}

/** See `RawNode.dropLease`. */
export function dropLease(raft: Raft): void {
  raft.lease.lowWaterMarkMs = raft.now;
  for (const progress of raft.tracker.progress.values()) {
    progress.grantedUntilMs = -Infinity;
  }
}
