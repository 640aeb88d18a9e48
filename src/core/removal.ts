/**
 * Removal of members. A removed member is notified and stops. Its id is never
 * used again (thesis §4.2.2, §4.2.3).
 *
 * @module
 */
import { assertInvariant } from "./invariant.ts";
import type { Message, Removed } from "./message.ts";
import type { Raft } from "./raft.ts";
import { isVoter } from "./tracker.ts";
import type { MemberId } from "./types.ts";

/**
 * Returns true if the member was removed and must not return. Always false if
 * `validateConfChanges` allows removed ids to return. In that case, members are
 * not notified of their removal either.
 */
export function isBarred(raft: Raft, id: MemberId): boolean {
  return raft.profile.validateConfChanges === true &&
    raft.tracker.conf.removed.includes(id);
}

/**
 * Returns true if this leader is no longer a voter and is looking for a
 * successor.
 */
export function isHandingOver(raft: Raft): boolean {
  return raft.role === "leader" &&
    raft.profile.stepDownOnRemoval === "handOver" &&
    !isVoter(raft.tracker.conf, raft.id);
}

/**
 * Handles a message from a removed member: notifies the sender of its removal
 * instead of responding (thesis §4.2.3). A removed leader may still lead, so
 * its appends and heartbeats are handled normally unless their term is old.
 *
 * @returns True if the message is handled. If it is a proposal, the caller must
 * still refuse it.
 */
export function refuseRemoved(raft: Raft, message: Message): boolean {
  switch (message.type) {
    case "requestVote":
    case "requestPreVote":
      break;
    case "appendEntries":
    case "heartbeat":
      if (message.term >= raft.term) return false;
      break;
    case "propose":
    case "readIndex":
      if (raft.role !== "leader") return false;
      break;
    default:
      return false;
  }
  if (!isBarred(raft, message.from) || message.from === raft.id) return false;
  const { from } = message;
  if (isProven(raft, from)) sendRemovalNotice(raft, from);
  else if (raft.role === "follower") askForProof(raft);
  return true;
}

/**
 * Asks the leader to prove again that a quorum knows of the latest removals
 * (see `isProven`), since a restart may have dropped the earlier proof from
 * memory. The request is sent as a pre-vote, which changes no state.
 *
 * Only the last proof counts. A member that asked while one is pending could
 * replace each proof just before it learns of the commit.
 */
function askForProof(raft: Raft): void {
  const { leader, log } = raft;
  const isPending = log.lastProofIndex > log.commitIndex;
  if (leader !== null && !isPending) requestPreVote(raft, leader);
}

function requestPreVote(raft: Raft, to: MemberId): void {
  const { index, term } = raft.log.lastId;
  raft.send({
    type: "requestPreVote",
    from: raft.id,
    to,
    term: raft.term + 1,
    lastLogIndex: index,
    lastLogTerm: term,
  });
}

/** Called when a voter asks this leader for a pre-vote; see `askForProof`. */
export function proveRemovals(raft: Raft): void {
  const { log, profile, tracker } = raft;
  if (profile.validateConfChanges !== true) return;
  const isPending = log.lastProofIndex > log.commitIndex;
  if (tracker.conf.removed.length > 0 && !isPending) appendProof(raft);
}

/**
 * Called when this leader has applied a membership change. Remembers the removed
 * members, so that this leader notifies them.
 */
export function rememberRemoved(raft: Raft): void {
  const { removal } = raft;
  removal.removedToNotify.push(
    ...removal.lastRemoved.filter((id) => id !== raft.id && isBarred(raft, id)),
  );
  notifyRemoved(raft);
}

/**
 * Appends a proof of the latest removals if the log has none, and notifies the
 * removed members once it is committed. A leader calls this after applying a
 * membership change, after a commit, and once per election timeout.
 */
export function notifyRemoved(raft: Raft): void {
  const { confIndex, removal, log, profile } = raft;
  const { lastRemoved, removedToNotify } = removal;
  const needsProof = profile.validateConfChanges === true &&
    lastRemoved.length > 0 && log.lastProofIndex <= confIndex;
  if (needsProof) appendProof(raft);
  if (removedToNotify.length === 0) return;
  if (!removedToNotify.every((id) => isProven(raft, id))) return;
  for (const id of removedToNotify) sendRemovalNotice(raft, id);
  removal.removedToNotify = [];
}

/**
 * Appends an empty entry. Once it is committed, it proves the latest removals
 * (see `isProven`). Appends nothing in these cases:
 *
 * - A membership change is not committed yet. The other members would later
 *   treat the entry as a proof of this change.
 * - A leadership transfer is in progress. The target may already be campaigning
 *   without this entry, and voters that have it would refuse the target.
 */
function appendProof(raft: Raft): void {
  assertInvariant(
    raft.role === "leader",
    "only a leader may append a proof of removals",
  );
  const { log, pendingConfIndex, term, transferTarget } = raft;
  if (pendingConfIndex > log.commitIndex || transferTarget !== null) return;
  log.append({ type: "noop", term, index: log.lastIndex + 1 });
}

/** See `RawNode.confirmRemovals`. */
export function confirmRemovals(raft: Raft): boolean {
  const { confIndex, removal, durableCommit, id } = raft;
  const removals = removal.lastRemoved.filter((one) => isBarred(raft, one));
  if (removals.length === 0) return true;
  const isKnown = durableCommit >= confIndex &&
    removals.every((removed) => isProven(raft, removed));
  // A leader that has removed itself waits until its successor notifies it.
  if (raft.role === "leader") return isKnown && !removals.includes(id);
  if (!isKnown) askForProof(raft);
  return isKnown;
}

/**
 * Returns true if a quorum is known to have stored a commit index that covers
 * the removal. Until then, the removed member must not be notified, because it
 * would stop while others may still need its vote (H79).
 *
 * If this member is the only voter, it is the quorum. Otherwise, it needs one of
 * these proofs:
 *
 * - a later membership change;
 * - the commit of the empty entry that the leader appends after a removal.
 *
 * The empty entry that starts a term is not a proof. It is recognisable by the
 * lower term of its predecessor.
 */
function isProven(raft: Raft, removed: MemberId): boolean {
  const { removal, id, tracker } = raft;
  const { voters } = tracker.conf;
  if (voters.length === 1 && voters[0] === id) return true;
  return !removal.lastRemoved.includes(removed) || hasProof(raft);
}

/**
 * Returns true if the latest membership change is followed by a committed entry
 * from `appendProof`.
 */
function hasProof({ confIndex, log }: Raft): boolean {
  const { commitIndex, lastProofIndex } = log;
  return lastProofIndex > confIndex && lastProofIndex <= commitIndex;
}

/**
 * Notifies a removed member once this member's commit index is on disk.
 * Otherwise, this member could forget the removal in a crash and need the vote
 * of a member that has stopped (H79).
 */
function sendRemovalNotice(raft: Raft, to: MemberId): void {
  raft.sendAfterPersist({
    type: "removed",
    from: raft.id,
    to,
    term: 0,
    reason: "removed",
    version: raft.tracker.conf.version,
  });
}

/**
 * Handles a notice that this member was removed. The notice counts if one of
 * these conditions holds:
 *
 * - The sender's configuration is newer than this member's.
 * - This member's own configuration lists it as removed.
 * - The notice is about a replaced disk, and both configurations have the same
 *   version.
 *
 * Any other notice is outdated or from another group: removed ids are never
 * deleted, so a configuration at least as new as the sender's would list the
 * removal.
 */
export function handleRemoved(raft: Raft, message: Removed): void {
  const { from, reason, version } = message;
  const { conf, progress } = raft.tracker;
  if (raft.profile.validateConfChanges !== true) return;
  if (reason === "otherMembers") return;
  if (reason === "otherGroup") {
    const sender = progress.get(from);
    if (sender !== undefined) sender.catchUp.isForeign = true;
    return;
  }
  if (raft.removal.notice !== null) return;
  const isCurrent = version > conf.version ||
    (reason === "replacedDisk" && version === conf.version);
  const isListed = conf.removed.includes(raft.id);
  if (!isListed && (!isCurrent || !isCredible(raft, message))) return;
  raft.removal.notice = { reason, version };
  if (raft.role !== "follower") raft.becomeFollower(raft.term, null);
}

/**
 * Returns false if the notice may have come from a faulty member:
 *
 * - A notice with a term must come from the leader of this term.
 * - A follower that hears from its leader is probably still a member, so it
 *   trusts only that leader. If it really was removed, the heartbeats soon
 *   stop, and it gets another notice by asking the voters.
 */
function isCredible(
  { config, leader, liveLeader, role, term }: Raft,
  { from, reason, term: noticeTerm }: Removed,
): boolean {
  if (noticeTerm !== 0) return noticeTerm === term && from === leader;
  // Without check-quorum, heartbeats prove nothing: a deposed leader can send
  // them forever.
  return reason !== "removed" || role !== "follower" || !config.checkQuorum ||
    liveLeader === null || liveLeader === from;
}

/**
 * Makes a member that has applied its own removal, or may have missed it, poll
 * the voters for confirmation. It uses pre-vote requests, which change no
 * state. Meanwhile it keeps voting, because members that are unaware of the
 * removal may need its vote (H78, H79).
 */
export function tickRemoval(raft: Raft): void {
  const { removal, tracker, config } = raft;
  if (removal.notice !== null) return;
  if (!isBarred(raft, raft.id) && !cannotLearnOfRemoval(raft)) return;
  removal.ticks++;
  if (removal.ticks < config.electionTicks) return;
  removal.ticks = 0;
  for (const to of tracker.conf.voters) {
    if (to !== raft.id) requestPreVote(raft, to);
  }
}

/**
 * Returns true if this member cannot campaign and hears from no leader. It
 * sends no vote requests, so nothing would prompt a removal notice.
 */
function cannotLearnOfRemoval(raft: Raft): boolean {
  return raft.profile.validateConfChanges === true && !raft.promotable &&
    raft.tracker.progress.has(raft.id) &&
    raft.electionElapsed >= raft.electionTimeout;
}
