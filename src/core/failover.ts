/**
 * Fast failover. If a follower learns that the leader's process has ended, it
 * asks for pre-votes without waiting for its election timeout. All other rules
 * still apply. A leader that is still in contact with a quorum remains leader
 * (thesis §4.2.3, §9.6). Members keep their lease grants.
 *
 * If two members ask for pre-votes at the same time, one of them gives up its
 * campaign, so that they do not split the votes (see `settleTie`).
 *
 * @module
 */
import { handleVoteRequest, maybeCampaign } from "./election.ts";
import type { RequestPreVote, RequestVote } from "./message.ts";
import type { Raft } from "./raft.ts";
import { allVoters, isVoter, isWitness } from "./tracker.ts";
import type { MemberId } from "./types.ts";

/**
 * After a leader has failed, its followers campaign one after another. This is
 * the delay between two campaigns, in heartbeat intervals.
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
    rankOf(raft, raft.id) * HEARTBEATS_PER_RANK * config.heartbeatTicks;
  respondToHeld(raft);
  if (failureDetector.waitTicks === 0) maybeCampaign(raft, "preVote");
}

/** See `RawNode.forgetLeader`. */
export function forgetLeader(raft: Raft): void {
  if (raft.role !== "follower" || raft.config.leaseMs > 0) return;
  raft.leader = null;
  raft.failureDetector.clear();
}

/**
 * Called at every tick. If the leader has failed, campaigns after this member's
 * delay.
 */
export function tickFailureDetector(raft: Raft): void {
  const { failureDetector } = raft;
  if (failureDetector.suspect === null || raft.role !== "follower") return;
  respondToHeld(raft);
  if (failureDetector.waitTicks === 0) return;
  failureDetector.waitTicks--;
  if (failureDetector.waitTicks === 0) maybeCampaign(raft, "preVote");
}

/**
 * Keeps a pre-vote request that this member ignored because it has a leader.
 * The leader may have failed, and the candidate may have noticed the failure
 * first. When this member also notices the failure, it responds to the request.
 */
export function holdPreVote(
  raft: Raft,
  message: RequestVote | RequestPreVote,
): void {
  if (message.type !== "requestPreVote" || raft.role !== "follower") return;
  if (raft.profile.fastFailover) raft.failureDetector.held = message;
}

/**
 * Called after this member has responded to a pre-vote request. Campaigns
 * immediately if this member's log is more up to date than the candidate's and
 * this member directly follows the candidate in the order of `rankOf`.
 */
export function maybeTakeTurn(raft: Raft, message: RequestPreVote): void {
  const { failureDetector, lease, log } = raft;
  if (failureDetector.suspect === null || failureDetector.waitTicks === 0) {
    return;
  }
  if (raft.role !== "follower" || lease.ignoreCandidateTicks > 0) return;
  const asked = { term: message.lastLogTerm, index: message.lastLogIndex };
  if (log.isUpToDate(asked)) return;
  if (rankOf(raft, raft.id) !== rankOf(raft, message.from) + 1) return;
  failureDetector.waitTicks = 0;
  maybeCampaign(raft, "preVote");
}

/**
 * Called for a pre-vote request. If this member also asks for pre-votes, both
 * members could win the pre-vote and then split the votes in the election. To
 * prevent this, the member with the less up-to-date log gives up its campaign.
 * If the logs are equal, the member with the greater id gives up.
 *
 * @returns False if this member must not respond to the request. In this case,
 * this
 *   member continues its campaign. The sender gives up its own campaign when it
 *   receives the request of this member.
 */
export function settleTie(raft: Raft, message: RequestPreVote): boolean {
  const { log, profile, role, term, tracker } = raft;
  if (role !== "preCandidate" || !profile.fastFailover) return true;
  if (message.term !== term + 1) return true;
  if (!isVoter(tracker.conf, message.from)) return true;
  // Witnesses never campaign. They only ask whether they were removed.
  if (isWitness(tracker.conf, message.from)) return true;
  const asked = { term: message.lastLogTerm, index: message.lastLogIndex };
  if (!log.isUpToDate(asked)) return true;
  const isEqual = asked.term === log.lastId.term &&
    asked.index === log.lastId.index;
  if (isEqual && raft.id < message.from) return tracker.votes.has(message.from);
  raft.becomeFollower(term, null);
  return true;
}

/**
 * If this member's lease grant has ended, responds to the last pre-vote request
 * that it ignored.
 */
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
function rankOf(raft: Raft, id: MemberId): number {
  const { conf } = raft.tracker;
  const heirs = allVoters(conf).filter((voter) =>
    voter !== raft.failureDetector.suspect && !conf.witnesses.includes(voter)
  );
  const place = heirs.indexOf(id);
  return place < 0 ? heirs.length : (place + raft.term) % heirs.length;
}
