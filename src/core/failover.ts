/**
 * Fast failover: a follower that learns that the leader's process has exited
 * asks for pre-votes without waiting for its election timeout. Granted leases
 * still hold, and a leader in contact with a quorum keeps its leadership
 * (thesis §4.2.3, §9.6).
 *
 * If two members ask for pre-votes at once, one withdraws to avoid a split vote
 * (see `settleTie`).
 *
 * @module
 */
import { handleVoteRequest, maybeCampaign } from "./election.ts";
import type { RequestPreVote, RequestVote } from "./message.ts";
import type { Raft } from "./raft.ts";
import { allVoters, isVoter, isWitness } from "./tracker.ts";
import type { MemberId } from "./types.ts";

/**
 * Heartbeat intervals between the staggered campaigns of a failed leader's
 * followers.
 */
const HEARTBEATS_PER_RANK = 2;

/** See `RawNode.suspectLeader`. */
export function suspectLeader(raft: Raft, id: MemberId): void {
  const { config, profile, failureDetector } = raft;
  if (!profile.fastFailover || !config.checkQuorum) return;
  if (raft.role !== "follower" || raft.leader !== id) return;
  if (failureDetector.suspect === id) return;
  failureDetector.suspect = id;
  failureDetector.waitTicks = raft.lease.ignoreCandidateTicks +
    campaignRank(raft, raft.id) * HEARTBEATS_PER_RANK * config.heartbeatTicks;
  respondToHeld(raft);
  if (failureDetector.waitTicks === 0) maybeCampaign(raft, "preVote");
}

/** See `RawNode.forgetLeader`. */
export function forgetLeader(raft: Raft): void {
  if (raft.role !== "follower" || raft.config.leaseMs > 0) return;
  raft.leader = null;
  raft.failureDetector.clear();
}

/** Counts down to this member's campaign while the leader is suspected. */
export function tickFailureDetector(raft: Raft): void {
  const { failureDetector } = raft;
  if (failureDetector.suspect === null || raft.role !== "follower") return;
  respondToHeld(raft);
  if (failureDetector.waitTicks === 0) return;
  failureDetector.waitTicks--;
  if (failureDetector.waitTicks === 0) maybeCampaign(raft, "preVote");
}

/**
 * Saves a pre-vote request that was ignored because this member has a leader.
 * The candidate may just have noticed the leader's failure first, so the
 * request is answered if this member comes to suspect the leader too.
 */
export function holdPreVote(
  raft: Raft,
  message: RequestVote | RequestPreVote,
): void {
  if (message.type !== "requestPreVote" || raft.role !== "follower") return;
  if (raft.profile.fastFailover) raft.failureDetector.held = message;
}

/**
 * Campaigns early if this member is next in line after the candidate (see
 * `campaignRank`) and has a more up-to-date log.
 */
export function maybeTakeTurn(raft: Raft, message: RequestPreVote): void {
  const { failureDetector, lease, log } = raft;
  if (failureDetector.suspect === null || failureDetector.waitTicks === 0) {
    return;
  }
  if (raft.role !== "follower" || lease.ignoreCandidateTicks > 0) return;
  const lastId = { term: message.lastLogTerm, index: message.lastLogIndex };
  if (log.isUpToDate(lastId)) return;
  if (campaignRank(raft, raft.id) !== campaignRank(raft, message.from) + 1) {
    return;
  }
  failureDetector.waitTicks = 0;
  maybeCampaign(raft, "preVote");
}

/**
 * Breaks the tie between two pre-candidates, which could otherwise both win the
 * pre-vote and then split the vote. The one with the less up-to-date log
 * withdraws. If the logs are equal, the one with the higher id does.
 *
 * @returns False if the request must go unanswered. The sender will withdraw
 * when it receives this member's own request.
 */
export function settleTie(raft: Raft, message: RequestPreVote): boolean {
  const { log, profile, role, term, tracker } = raft;
  if (role !== "preCandidate" || !profile.fastFailover) return true;
  if (message.term !== term + 1) return true;
  if (!isVoter(tracker.conf, message.from)) return true;
  // A witness cannot split the vote. It sends pre-vote requests only to find
  // out whether it has been removed.
  if (isWitness(tracker.conf, message.from)) return true;
  const lastId = { term: message.lastLogTerm, index: message.lastLogIndex };
  if (!log.isUpToDate(lastId)) return true;
  const isEqual = lastId.term === log.lastId.term &&
    lastId.index === log.lastId.index;
  if (isEqual && raft.id < message.from) return tracker.votes.has(message.from);
  raft.becomeFollower(term, null);
  return true;
}

/** Answers the saved pre-vote request once the granted lease has expired. */
function respondToHeld(raft: Raft): void {
  const { held } = raft.failureDetector;
  if (held === null || raft.lease.ignoreCandidateTicks > 0) return;
  raft.failureDetector.held = null;
  if (held.term <= raft.term) return;
  handleVoteRequest(raft, held);
  maybeTakeTurn(raft, held);
}

/**
 * Returns the position of a member among the possible successors of the
 * suspected leader. The order rotates with the term, so that a member with a
 * short log is not first every time.
 */
function campaignRank(raft: Raft, id: MemberId): number {
  const { conf } = raft.tracker;
  const successors = allVoters(conf).filter((voter) =>
    voter !== raft.failureDetector.suspect && !conf.witnesses.includes(voter)
  );
  const place = successors.indexOf(id);
  return place < 0
    ? successors.length
    : (place + raft.term) % successors.length;
}
