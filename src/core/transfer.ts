/**
 * Transfers leadership to another member (thesis §3.10). A leader does this on
 * request, when a membership change has removed its vote, or when its disk or
 * its state machine has stalled (H20).
 *
 * @module
 */
import { assertInvariant } from "./invariant.ts";
import { isHandingOver } from "./removal.ts";
import { maybeCampaign } from "./election.ts";
import type { TransferLeadership } from "./message.ts";
import type { Raft } from "./raft.ts";
import { maybeSendAppend, sendTimeoutNow } from "./replication.ts";
import type { MemberId } from "./types.ts";

/**
 * How many election timeouts a leader that is no longer a voter waits for a
 * successor before stepping down.
 */
const MAX_HAND_OVER_TIMEOUTS = 4;

/**
 * Asks for `target` to become leader. A leader starts the transfer; a follower
 * forwards the request to the leader.
 *
 * @returns True if a transfer was started or requested.
 */
export function requestTransfer(raft: Raft, target: MemberId): boolean {
  const { id, leader, term } = raft;
  if (raft.role === "leader") {
    transfer(raft, target);
    return raft.transferTarget === target;
  }
  if (raft.role !== "follower" || leader === null) return false;
  raft.send({
    type: "transferLeadership",
    from: id,
    to: leader,
    term,
    target,
  });
  return true;
}

/**
 * Handles another member's request for a transfer. A transfer blocks proposals,
 * so a target that has been silent for an election timeout is refused, unless
 * it made the request itself (H113).
 */
export function handleTransferRequest(
  raft: Raft,
  { from, target }: TransferLeadership,
): void {
  const progress = raft.tracker.progress.get(target);
  if (progress === undefined) return;
  const { matchIndex, catchUp: { lagTicks, silentTicks } } = progress;
  // `silentTicks` is `Infinity` until the target first responds, so use
  // `lagTicks` instead. The exception is a target with a complete log: it must
  // have changed address, and counts as silent until it responds again.
  const isNew = silentTicks === Infinity && matchIndex < raft.log.lastIndex;
  const waitTicks = isNew ? lagTicks : silentTicks;
  const isOther = target !== from && target !== raft.id;
  if (isOther && waitTicks >= raft.config.electionTicks) return;
  transfer(raft, target);
}

/**
 * Returns true if this leader may transfer its leadership to `target`. The
 * target must be another voter, must not be a witness and must not have lost
 * its log.
 */
function isTransferable(raft: Raft, target: MemberId): boolean {
  const progress = raft.tracker.progress.get(target);
  return progress !== undefined && !progress.learner && !progress.lostLog &&
    target !== raft.id &&
    !raft.tracker.conf.witnesses.includes(target);
}

/**
 * Starts a transfer to a voter (thesis §3.10). This leader accepts no proposals
 * until the target leads or an election timeout has passed (H112, H113). If
 * `target` is this leader itself, cancels the current transfer.
 */
function transfer(raft: Raft, target: MemberId): void {
  assertInvariant(raft.role === "leader", "only a leader may start a transfer");
  if (target === raft.id) raft.transferTarget = null;
  const progress = raft.tracker.progress.get(target);
  if (progress === undefined || !isTransferable(raft, target)) return;
  if (raft.transferTarget === target) return;
  raft.transferTarget = target;
  raft.electionElapsed = 0;
  if (progress.matchIndex === raft.log.lastIndex) sendTimeoutNow(raft, target);
  else maybeSendAppend(raft, target, "always");
}

/**
 * Called when the leader asks this member to take over. If this member still has
 * to apply a membership change or to restore a snapshot, it campaigns after that
 * (H77). For example, the change may make this member a voter.
 */
export function takeOver(raft: Raft): void {
  if (maybeCampaign(raft, "transfer")) return;
  if (raft.log.holdsUnappliedConf !== false || raft.log.isRestoring) {
    raft.pendingTransferTicks = raft.config.electionTicks;
  }
}

/** Starts the campaign that `takeOver` had to postpone, if there is one. */
export function resumeTransfer(raft: Raft): void {
  if (raft.pendingTransferTicks > 0) maybeCampaign(raft, "transfer");
}

/**
 * Starts looking for a successor after a membership change has removed the
 * leader's vote. The leader keeps leading meanwhile, so that the others learn
 * of the change, but no longer counts itself in quorums (H78).
 */
export function beginHandOver(raft: Raft): void {
  raft.removal.ticks = 0;
  appointSuccessor(raft);
}

/**
 * Called at every tick of a leader. If the leader is no longer a voter, asks a
 * successor to take over. Steps down after `MAX_HAND_OVER_TIMEOUTS`.
 */
export function tickHandOver(raft: Raft): void {
  if (!isHandingOver(raft)) return;
  const { electionTicks, heartbeatTicks } = raft.config;
  raft.removal.ticks++;
  if (raft.removal.ticks >= MAX_HAND_OVER_TIMEOUTS * electionTicks) {
    raft.becomeFollower(raft.term, null);
    return;
  }
  if (raft.removal.ticks % heartbeatTicks === 0) appointSuccessor(raft);
}

/**
 * Chooses a successor and asks it to take over. If a successor is already
 * chosen, asks it again: the previous request expires if the successor has not
 * applied the membership change within an election timeout (H77).
 */
function appointSuccessor(raft: Raft): void {
  const { transferTarget, tracker, log } = raft;
  if (transferTarget === null) {
    // Continue to lead until a quorum of the remaining voters has all committed
    // entries, because this leader must send the missing entries (H80).
    if (tracker.quorumMatch() < log.commitIndex) return;
    const successor = findSuccessor(raft);
    if (successor !== null) transfer(raft, successor);
    return;
  }
  const progress = tracker.progress.get(transferTarget);
  if (progress?.matchIndex === log.lastIndex) {
    sendTimeoutNow(raft, transferTarget);
  } else maybeSendAppend(raft, transferTarget, "always");
}

/**
 * Returns the live voter that has stored the most entries, or `null` if there
 * is none.
 */
function findSuccessor(raft: Raft): MemberId | null {
  const { members, progress } = raft.tracker;
  let best: MemberId | null = null;
  let most = -1;
  for (const id of members) {
    const record = progress.get(id);
    if (record === undefined || !isTransferable(raft, id)) continue;
    if (record.catchUp.silentTicks >= raft.config.electionTicks) continue;
    if (record.state !== "replicate" || record.matchIndex <= most) continue;
    best = id;
    most = record.matchIndex;
  }
  return best;
}

/**
 * Makes a stalled leader hand over to the live voter with the longest log, or
 * step down if there is none or the transfer fails. It remains leader only if
 * no other member could lead.
 */
export function tickStall(raft: Raft): void {
  if (!raft.isStalled || raft.transferTarget !== null) return;
  if (!hasSuccessor(raft)) return;
  const successor = raft.hasHandedOver ? null : findSuccessor(raft);
  raft.hasHandedOver = true;
  if (successor === null) raft.becomeFollower(raft.term, null);
  else transfer(raft, successor);
}

/**
 * Returns true if this leader may transfer its leadership to at least one
 * member.
 */
function hasSuccessor(raft: Raft): boolean {
  return raft.tracker.members.some((id) => isTransferable(raft, id));
}
