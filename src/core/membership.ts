/**
 * Applies configuration changes from log entries and snapshots. Unlike in
 * thesis §4.1, a change takes effect when it is applied, not when it is
 * appended.
 *
 * @module
 */
import { applyChange, isJoint, leavesJoint } from "./conf_change.ts";
import { isHandingOver, rememberRemoved } from "./removal.ts";
import { assertInvariant, assertOrder } from "./invariant.ts";
import type { DropReason } from "./message.ts";
import type { Raft } from "./raft.ts";
import {
  afterCommit,
  broadcastAppend,
  maybeSendAppend,
} from "./replication.ts";
import { allMembers, isVoter } from "./tracker.ts";
import { beginHandOver } from "./transfer.ts";
import type {
  ConfChange,
  ConfState,
  EntryId,
  LogIndex,
  MemberId,
  ProposedChange,
  SnapshotMeta,
} from "./types.ts";
import { validateChange } from "./validate_change.ts";

const LEAVE_JOINT: ConfChange = { transition: "auto", steps: [] };

/**
 * Proposes a membership change on the leader. The leader refuses the change in
 * these cases, among others:
 *
 * - The log may still contain a change that is not applied (H83).
 * - The leader has not committed an entry of its term yet (H76).
 * - {@linkcode validateChange} refuses the change.
 */
export function proposeChange(
  raft: Raft,
  proposed: ProposedChange,
): EntryId | DropReason {
  const { change } = proposed;
  if (raft.role !== "leader") return "notLeader";
  if (raft.transferTarget !== null || isHandingOver(raft)) {
    return "transferring";
  }
  if (!raft.tracker.progress.has(raft.id)) return "notMember";
  const refused = findDropReason(raft, proposed);
  if (refused !== null) return refused;
  const index = raft.log.lastIndex + 1;
  raft.log.append({ type: "confChange", term: raft.term, index, change });
  raft.pendingConfIndex = index;
  broadcastAppend(raft);
  return { term: raft.term, index };
}

/**
 * Proposes a forwarded membership change. The sender cannot see whether new
 * voters have caught up, so the leader responds with `changePending` until they
 * have, and the sender retries (H81).
 */
export function proposeForwardedChange(
  raft: Raft,
  proposed: ProposedChange,
): EntryId | DropReason {
  const { change, force } = proposed;
  const { conf, progress } = raft.tracker;
  const mayCheck = raft.role === "leader" && force !== true &&
    raft.profile.validateConfChanges === true;
  const late = change.steps.filter(({ id, type }) =>
    type === "addVoter" && !isVoter(conf, id) && !isCaughtUp(raft, id)
  );
  if (!mayCheck || late.length === 0) return proposeChange(raft, proposed);
  // A member of another group never catches up.
  const isForeign = late.some(({ id }) =>
    progress.get(id)?.catchUp.isForeign === true
  );
  if (isForeign) return "invalidChange";
  // Report an invalid change now, not after the new voters have caught up.
  return findDropReason(raft, { ...proposed, force: true }) ?? "changePending";
}

function findDropReason(
  raft: Raft,
  proposed: ProposedChange,
): DropReason | null {
  const { profile, tracker } = raft;
  if (profile.validateConfChanges === false) return null;
  if (raft.pendingConfIndex > raft.log.appliedIndex) return "changePending";
  if (profile.validateConfChanges === "pending") {
    return isJoint(tracker.conf) === leavesJoint(proposed.change)
      ? null
      : "changePending";
  }
  if (!raft.committedInTerm) return "changePending";
  return validateChange(tracker.conf, proposed, (id) => isReady(raft, id));
}

/**
 * Returns true if a voter of the new configuration is alive and can acknowledge
 * entries soon. A member that was not a voter must have caught up first (H81).
 */
function isReady(raft: Raft, id: MemberId): boolean {
  if (id === raft.id) return true;
  return isVoter(raft.tracker.conf, id)
    ? isLive(raft, id)
    : isCaughtUp(raft, id);
}

/**
 * Returns true if the leader has heard from the member within an election
 * timeout.
 */
function isLive(raft: Raft, id: MemberId): boolean {
  const progress = raft.tracker.progress.get(id);
  return progress !== undefined && !progress.lostLog &&
    progress.catchUp.silentTicks < raft.config.electionTicks;
}

/** See `RawNode.isCaughtUp`. */
export function isCaughtUp(raft: Raft, id: MemberId): boolean {
  if (raft.role !== "leader") return false;
  if (id === raft.id) return true;
  const progress = raft.tracker.progress.get(id);
  // If its next entry has been compacted, the next send will be a snapshot.
  if ((progress?.nextIndex ?? 0) < raft.log.firstIndex) return false;
  return isLive(raft, id) && progress?.state === "replicate" &&
    progress.catchUp.isCaughtUp;
}

/** See `RawNode.isAlone`. */
export function isAlone({ id, log, tracker }: Raft): boolean | null {
  const { addresses } = tracker.conf;
  if (addresses.length !== 1 || addresses[0]?.id !== id) return false;
  const holdsChange = log.holdsUnappliedConf;
  return holdsChange === null ? null : !holdsChange;
}

/** See `RawNode.applyConfChange`. */
export function applyConfChange(
  raft: Raft,
  change: ConfChange,
  index: LogIndex,
): ConfState {
  // A snapshot that arrived in the meantime already contains this change.
  if (index <= raft.confIndex) return raft.tracker.conf;
  raft.confIndex = index;
  const conf = applyChange(raft.tracker.conf, change);
  switchTo(raft, conf);
  return conf;
}

/**
 * Proposes to leave a joint configuration. Every new leader does this too, so
 * the group leaves the joint configuration even if the leader changes (H82).
 */
export function maybeLeaveJoint(raft: Raft): void {
  const { conf } = raft.tracker;
  if (raft.role !== "leader" || !conf.autoLeave || !isJoint(conf)) return;
  if (raft.pendingConfIndex > raft.log.appliedIndex) return;
  proposeChange(raft, { change: LEAVE_JOINT });
}

/**
 * Proposes to promote a staging member that has caught up (thesis §4.2.1). If
 * the proposal is refused, the next tick tries again.
 */
export function maybePromote(raft: Raft): void {
  const { conf } = raft.tracker;
  if (conf.staging.length === 0 || isJoint(conf)) return;
  if (raft.pendingConfIndex > raft.log.appliedIndex) return;
  const id = conf.staging.find((id) => isCaughtUp(raft, id));
  if (id === undefined) return;
  proposeChange(raft, {
    change: { transition: "auto", steps: [{ type: "addVoter", id }] },
  });
}

/** Returns true if this member should install a snapshot that it received. */
export function isRestorable(raft: Raft, snapshot: SnapshotMeta): boolean {
  const { log } = raft;
  if (snapshot.index <= log.commitIndex) return false;
  if (log.matches(snapshot)) return false;
  // Leaders send snapshots only to members, so ignore a snapshot whose
  // configuration does not contain this member, except in two cases:
  // - This member is joining. The change that adds it may be newer than the
  //   snapshot (H69).
  // - This member has no entries and a different `clusterId`, which means that
  //   it was started with the wrong configuration.
  const hasWrongConf = log.lastIndex === 0 &&
    snapshot.conf.clusterId !== raft.tracker.conf.clusterId;
  if (hasWrongConf) return true;
  return allMembers(snapshot.conf).includes(raft.id) ||
    !raft.tracker.progress.has(raft.id);
}

/** Installs a snapshot, which replaces the log and the configuration. */
export function restoreSnapshot(raft: Raft, snapshot: SnapshotMeta): void {
  assertInvariant(
    raft.role === "follower",
    "only a follower may restore a snapshot",
  );
  assertOrder(snapshot.term, raft.term, "term of a snapshot <= term");
  raft.log.restore(snapshot);
  raft.confIndex = snapshot.index;
  raft.receivedSnapshot = snapshot.index;
  raft.firstSentAt = null;
  raft.removal.lastRemoved = snapshot.conf.removed;
  raft.tracker.switchTo(snapshot.conf, raft.log.lastIndex);
}

function switchTo(raft: Raft, conf: ConfState): void {
  const { tracker } = raft;
  const before = tracker.conf;
  tracker.switchTo(conf, raft.log.lastIndex);
  raft.removal.lastRemoved = conf.removed.filter((id) =>
    !before.removed.includes(id)
  );
  if (raft.role !== "leader") {
    // A candidate that may no longer lead stops its campaign (H12).
    const campaigns = raft.role !== "follower";
    if (campaigns && !raft.promotable) raft.becomeFollower(raft.term, null);
    return;
  }
  if (raft.transferTarget !== null && !isVoter(conf, raft.transferTarget)) {
    raft.transferTarget = null;
  }
  rememberRemoved(raft);
  // The new configuration may have a smaller quorum, so more entries may be
  // committed now. Check this even if the leader is no longer a voter.
  if (raft.maybeCommit()) afterCommit(raft);
  else {
    for (const id of tracker.members) {
      if (id !== raft.id) maybeSendAppend(raft, id, "withEntries");
    }
  }
  if (!isVoter(conf, raft.id)) handleLostVote(raft, before);
}

/** Called when a change removes the leader's vote (thesis §4.2.2). */
function handleLostVote(raft: Raft, before: ConfState): void {
  switch (raft.profile.stepDownOnRemoval) {
    case "handOver":
      if (isVoter(before, raft.id)) beginHandOver(raft);
      return;
    case true:
      raft.becomeFollower(raft.term, null);
      return;
    case false:
      return;
  }
}
