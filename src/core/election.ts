/**
 * Campaigns and votes (thesis §3.4, §9.6).
 *
 * @module
 */
import { assertInvariant } from "./invariant.ts";
import type {
  RequestPreVote,
  RequestPreVoteResponse,
  RequestVote,
  RequestVoteResponse,
} from "./message.ts";
import type { Raft } from "./raft.ts";
import { broadcastAppend } from "./replication.ts";
import { allVoters } from "./tracker.ts";
import type { ConfState, EntryId, LogIndex, MemberId, Term } from "./types.ts";

export type CampaignKind = "preVote" | "election" | "transfer";

/**
 * Campaigns if this member may do so.
 *
 * It must be a voter that is eligible to lead, is not already the leader (H08)
 * and has a complete log (H80). All committed membership changes must be
 * applied (H77), and neither the disk nor the host may be stalled (H20). If the
 * member has granted a lease, it may campaign only for a leadership transfer.
 *
 * @returns True if a campaign has started.
 */
export function maybeCampaign(raft: Raft, kind: CampaignKind): boolean {
  if (raft.role === "leader" || !raft.promotable) return false;
  // Terms above 2^53 - 1 cannot be counted exactly.
  if (raft.term >= Number.MAX_SAFE_INTEGER) return false;
  if (raft.log.mayHoldUnappliedConf || raft.isStalled) return false;
  // A granted lease also prevents this member from voting for itself.
  if (kind !== "transfer" && raft.lease.ignoreCandidateTicks > 0) return false;
  campaign(raft, kind);
  return true;
}

/**
 * Campaigns after a timeout or on request. Starts with a pre-vote if `preVote`
 * is on, and always during bootstrap, so that a member stays in term 0 while it
 * waits for the others.
 */
export function timeoutCampaign(raft: Raft): boolean {
  const isPre = raft.config.preVote || needsAllVotes(raft);
  return maybeCampaign(raft, isPre ? "preVote" : "election");
}

/**
 * Campaigns immediately if this member is the only voter, because no other
 * member can become the leader.
 */
export function campaignIfSoleVoter(raft: Raft): boolean {
  const { leader, profile, role, tracker } = raft;
  return profile.fastFailover && role === "follower" && leader === null &&
    allVoters(tracker.conf).length === 1 && timeoutCampaign(raft);
}

/**
 * Returns true if the group has several voters and no leader has appended to
 * this member's log. The member cannot tell whether the group is new or its own
 * disk was replaced.
 */
export function isBootstrapping(conf: ConfState, lastIndex: LogIndex): boolean {
  return conf.voters.length > 1 && lastIndex <= (conf.restoredThrough ?? 0);
}

function needsAllVotes({ config, log, profile, tracker }: Raft): boolean {
  return config.guardEmptyLog && profile.unanimousBootstrap &&
    isBootstrapping(tracker.conf, log.lastIndex);
}

function campaign(raft: Raft, kind: CampaignKind): void {
  assertInvariant(
    raft.promotable,
    "a member campaigned although it is not eligible to lead",
  );
  if (kind === "preVote") raft.becomePreCandidate();
  else raft.becomeCandidate();
  const term = kind === "preVote" ? raft.term + 1 : raft.term;
  const last = raft.log.lastId;
  for (const to of allVoters(raft.tracker.conf)) {
    if (to === raft.id) {
      // This member's own vote also counts only after it is durable (H01).
      raft.sendAfterPersist({
        type: kind === "preVote"
          ? "requestPreVoteResponse"
          : "requestVoteResponse",
        from: raft.id,
        to,
        term,
        reject: false,
      });
    } else sendVoteRequest(raft, { kind, to, term, last });
  }
}

/**
 * Repeats the pre-vote request once, shortly after the first, to the voters
 * that have not responded. They may have ignored it because they heard from the
 * leader slightly later than this member did, which would otherwise cost a
 * whole election timeout.
 */
export function retryPreVotes(raft: Raft): void {
  const { config, electionElapsed, log, profile, term, tracker } = raft;
  if (!profile.fastFailover) return;
  if (electionElapsed !== config.heartbeatTicks + 1) return;
  for (const to of allVoters(tracker.conf)) {
    if (to === raft.id || tracker.votes.has(to)) continue;
    const request = { to, term: term + 1, last: log.lastId };
    sendVoteRequest(raft, { kind: "preVote", ...request });
  }
}

interface VoteRequest {
  readonly kind: CampaignKind;
  readonly to: MemberId;
  readonly term: Term;
  readonly last: EntryId;
}

function sendVoteRequest(raft: Raft, request: VoteRequest): void {
  const { kind, to, term, last } = request;
  const header = {
    from: raft.id,
    to,
    term,
    lastLogIndex: last.index,
    lastLogTerm: last.term,
  };
  if (kind === "preVote") raft.send({ type: "requestPreVote", ...header });
  else {
    // Wait until the term, the vote and the log are durable. Otherwise this
    // member could win on the other members' votes alone, crash, forget the
    // term, and win it again with a different log.
    raft.sendAfterPersist({
      type: "requestVote",
      ...header,
      transfer: kind === "transfer",
    });
  }
}

/**
 * Responds to a request for a vote or a pre-vote, even if this member is not a
 * voter. The candidate decides whether the response counts (H11). A retried
 * request gets the same response (H14), except during the bootstrap.
 */
export function handleVoteRequest(
  raft: Raft,
  message: RequestVote | RequestPreVote,
): void {
  const pre = message.type === "requestPreVote";
  // If the first leader loses its disk, it looks like a new initial member.
  // Voting for it again would let it lead the same term twice (H80).
  const mayRepeat = raft.vote === message.from && !needsAllVotes(raft);
  const isUndecided = raft.vote === null && raft.leader === null;
  // A pre-vote for a later term cannot conflict with a vote in the current
  // term.
  const isForLaterTerm = pre && message.term > raft.term;
  const canVote = mayRepeat || isUndecided || isForLaterTerm;
  // A member that may have lost its log cannot tell whether a candidate's
  // non-empty log is up to date (H80).
  const canCompareLogs = !raft.mayHaveLostLog || message.lastLogIndex === 0;
  const lastId = { term: message.lastLogTerm, index: message.lastLogIndex };
  // A restore takes its term from the clock, so a member that was restored late
  // has the highest term, but none of the entries that a leader has appended.
  const { restoredThrough = -1 } = raft.tracker.conf;
  const isOnlyRestored = message.lastLogIndex <= restoredThrough &&
    raft.log.lastIndex > restoredThrough;
  const grant = canVote && canCompareLogs && !isOnlyRestored &&
    raft.log.isUpToDate(lastId);
  if (grant && !pre) {
    assertInvariant(
      message.term === raft.term,
      "a vote was granted for another term",
    );
    raft.electionElapsed = 0;
    raft.vote = message.from;
    raft.mayHaveLostLog = false;
  }
  raft.sendAfterPersist({
    type: pre ? "requestPreVoteResponse" : "requestVoteResponse",
    from: raft.id,
    to: message.from,
    // A refusal contains this member's term, so that the candidate can adopt it
    // (H04).
    term: grant ? message.term : raft.term,
    reject: !grant,
    ...commitHint(raft),
  });
}

function commitHint({ log, profile }: Raft): { committed?: EntryId } {
  const term = log.runs.termAt(log.commitIndex) ?? 0;
  if (!profile.commitInVotes || term === 0) return {};
  return { committed: { term, index: log.commitIndex } };
}

/**
 * Adopts the commit index from the response to a vote request. A committed
 * entry stays committed, so the term of the sender does not matter. Ignores the
 * commit index while this member has a leader, because the leader reports it
 * anyway.
 */
export function learnCommit(
  raft: Raft,
  { committed }: RequestVoteResponse | RequestPreVoteResponse,
): void {
  if (committed === undefined || !raft.profile.commitInVotes) return;
  if (raft.liveLeader !== null || !raft.log.matches(committed)) return;
  raft.log.commitTo(committed.index);
}

/**
 * Counts the response to a vote request, but only if it belongs to the current
 * campaign (H03).
 */
export function handleVoteResponse(
  raft: Raft,
  message: RequestVoteResponse | RequestPreVoteResponse,
): void {
  const pre = message.type === "requestPreVoteResponse";
  if (raft.role !== (pre ? "preCandidate" : "candidate")) return;
  if (pre && !message.reject && message.term !== raft.term + 1) return;
  const { tracker } = raft;
  tracker.recordVote(message.from, !message.reject);
  const result = needsAllVotes(raft)
    ? tracker.unanimousResult()
    : tracker.voteResult();
  switch (result) {
    case "won":
      if (pre) campaign(raft, "election");
      else {
        raft.becomeLeader();
        broadcastAppend(raft);
      }
      return;
    case "lost":
      raft.becomeFollower(raft.term, null);
      return;
    case "pending":
      return;
  }
}
