/**
 * Decides how a group's membership has to change to match that of the catalog's
 * group. `member_sync.ts` carries out the plan.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import type { MemberId } from "../../core/types.ts";
import type { MembershipChange } from "../../host/membership/membership_change.ts";

/** A new voter that is silent for this long no longer delays a removal. */
const SILENT_MS = 5_000;

/** The members that all groups should have. */
export interface WantedMembers {
  readonly members: readonly Pick<MemberStatus, "address" | "id" | "role">[];
  readonly removed: readonly MemberId[];
}

export interface MembersState {
  /** The address of this host. */
  readonly address: string;
  /** The status of this host's members of the group, and of the catalog. */
  readonly own: GroupStatus;
  readonly catalog: GroupStatus;
  /** The membership learned from a peer after this host's removal. */
  readonly overview: WantedMembers | undefined;
  /** Time since this host added members, which may not have responded yet. */
  readonly addedMs: number;
  /** True if this host is already changing the group's members. */
  readonly isChanging: boolean;
}

export interface MembersPlan {
  /** True if the group has quiesced, and would not notice that its leader is gone. */
  readonly needsWake: boolean;
  /**
   * Set if this host has to make the first of these changes that the group accepts.
   * If there is none, a removed host gives up its leadership.
   */
  readonly changes: readonly MembershipChange[] | undefined;
}

/**
 * Returns what to do now, or `null` if nothing will be needed. Only the group's
 * leader changes it, but the other members keep checking, because they may become
 * leader before the change completes.
 */
export function planMembers(state: MembersState): MembersPlan | null {
  const { addedMs, catalog, isChanging, own } = state;
  if (own.stopped !== null) return null;
  const wanted = state.overview ?? findWanted(state);
  const changes = wanted ? planChanges(own, wanted, addedMs) : [];
  if (changes === null) return null;
  const isLeaderGone = wanted?.removed.includes(own.leader ?? 0) ?? false;
  const isDue = wanted ? changes.length > 0 : isRemoved(catalog);
  const mayChange = own.role === "leader" && !isChanging;
  return {
    needsWake: own.quiesced && isLeaderGone,
    changes: isDue && mayChange ? changes : undefined,
  };
}

/** Returns the catalog's membership, unless this host's version may be stale. */
function findWanted(
  { address, catalog }: MembersState,
): WantedMembers | undefined {
  const { behind, conf: { removed }, id, members, ready } = catalog;
  // After all hosts have moved, a group can record the new addresses before
  // the catalog does. A lagging host may also have a stale membership.
  const own = members.find((member) => member.id === id);
  const isCurrent = ready && !behind && own?.address === address;
  // A removed host's catalog is stale, but safe to follow: a group that this
  // host still leads cannot have a newer membership.
  return isCurrent || removed.includes(id) ? { members, removed } : undefined;
}

/** Returns true if a member knows that its group has removed it. */
export function isRemoved({ conf, id, stopped }: GroupStatus): boolean {
  return stopped?.code === "removed" || conf.removed.includes(id);
}

export function hasVote({ role }: Pick<MemberStatus, "role">): boolean {
  return role === "voter" || role === "witness";
}

/**
 * Returns the changes that are possible now, or `null` if none will be
 * needed. They are independent, so that a server that never returns blocks
 * only its own change. New voters are added as staging for the same reason.
 */
function planChanges(
  { members }: GroupStatus,
  { members: listed, removed }: WantedMembers,
  addedMs: number,
): MembershipChange[] | null {
  const to = {
    members: listed.filter(({ id }) => !removed.includes(id)),
    removed,
  };
  // Add a second voter before any witness. A witness has a vote as soon as it
  // is added, so a single voter would depend on a witness that has never
  // responded.
  const needsVoter = members.filter(hasVote).length === 1 &&
    to.members.filter(({ role }) => role === "voter").length > 1;
  const changes: MembershipChange[] = [];
  let isDeferred = false;
  for (const { address, id, role: wanted } of to.members) {
    const role = wanted === "voter" ? "staging" : wanted;
    const own = members.find((member) => member.id === id);
    const holder = members.find((member) => member.address === address);
    if (holder && holder !== own && to.removed.includes(holder.id)) {
      // The server has lost its disk, so this member's vote is gone already.
      changes.push({ remove: [holder.id] });
    } else if (!own && role === "witness" && needsVoter) isDeferred = true;
    else if (own ? own.role === "learner" && role === "staging" : !holder) {
      changes.push({ add: [{ id, address, role }] });
    }
  }
  // Update all addresses in one change, because members may have swapped them.
  const update = to.members.filter(({ address, id }) =>
    members.some((own) => own.id === id && own.address !== address)
  ).map(({ address, id }) => ({ id, address }));
  if (update.length > 0) changes.unshift({ update });

  const remove = members.map(({ id }) => id).filter((id) =>
    to.removed.includes(id)
  );
  const demote = to.members.filter(({ id, role }) =>
    role === "learner" &&
    members.some((own) => own.id === id && own.role !== role)
  ).map(({ id }) => id);
  if (changes.length + remove.length + demote.length === 0) {
    return isDeferred ? [] : null;
  }
  const isShrinking = remove.length + demote.length > 0 &&
    mayShrink(members, to, addedMs);
  return isShrinking ? [...changes, { remove, demote }] : changes;
}

/**
 * Returns true if a group can remove or demote its old voters: a majority of
 * the wanted voters already vote in the group, and no wanted voter is still
 * catching up.
 */
function mayShrink(
  members: readonly MemberStatus[],
  to: WantedMembers,
  addedMs: number,
): boolean {
  const wanted = to.members.filter(hasVote).map(({ id }) => id);
  const staying = members.filter(({ id }) => wanted.includes(id));
  const isCatchingUp = ({ lastContactMs, role }: MemberStatus) =>
    role === "staging" &&
    Math.min(lastContactMs ?? Infinity, addedMs) < SILENT_MS;
  return staying.filter(hasVote).length > wanted.length / 2 &&
    !staying.some(isCatchingUp);
}
