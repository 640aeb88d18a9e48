/**
 * Keeps each group's membership in sync with that of the catalog's group.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import type { MemberId } from "../../core/types.ts";
import type { MembershipChange } from "../../host/membership/membership_change.ts";
import type { RaftGroup } from "../../host/raft_group.ts";
import type { Clock } from "../../util/clock.ts";
import { noop } from "../../util/tasks.ts";

/** Maximum number of concurrent membership changes. */
const MAX_PARALLEL = 16;
/** A new voter that is silent for this long no longer delays a removal. */
const SILENT_MS = 5_000;

/** This host's member of a group of the catalog. */
export interface NamedMember {
  readonly name: string;
  readonly member: Pick<
    RaftGroup<unknown, unknown, unknown, unknown>,
    "barrier" | "changeMembership" | "status" | "transferLeadership"
  >;
}

/** The members that all groups should have. */
export interface WantedMembers {
  readonly members: readonly Pick<MemberStatus, "address" | "id" | "role">[];
  readonly removed: readonly MemberId[];
}

export interface GroupMembersOptions {
  /** The address of this host. */
  readonly address: string;
  readonly clock: Pick<Clock, "now">;
  /** Returns the status of this host's member of the catalog's group. */
  readonly catalog: () => GroupStatus;
  /** Returns the membership learned from a peer after this host's removal. */
  readonly overview?: () => WantedMembers | undefined;
  readonly onError: (group: NamedMember, error: unknown) => void;
}

/** Changes the members of the groups that this host leads. */
export class GroupMembers {
  readonly #options: GroupMembersOptions;
  readonly #changing = new Set<NamedMember>();
  /** Groups waiting for a free slot, in FIFO order. */
  readonly #waiting = new Set<NamedMember>();
  /** When this host last added members to each group. */
  readonly #addedAt = new WeakMap<NamedMember, number>();

  constructor(options: GroupMembersOptions) {
    this.#options = options;
  }

  /**
   * Starts a membership change if the group differs from the catalog. Only the
   * group's leader acts, but the other members keep checking, because they may
   * become leader before the change completes.
   *
   * The change runs in the background, and ends when the host stops at the
   * latest. It is queued if too many are running.
   *
   * @param group Must be the same object in all calls for this group.
   * @returns True if there is nothing to change.
   */
  reconcile(group: NamedMember): boolean {
    const status = group.member.status();
    if (status.stopped !== null) return true;
    const catalog = this.#options.catalog();
    const own = { members: catalog.members, removed: catalog.conf.removed };
    const wanted = this.#options.overview?.() ??
      (this.#knowsMembers(catalog) ? own : undefined);
    const addedMs = this.#options.clock.now() -
      (this.#addedAt.get(group) ?? -Infinity);
    const changes = wanted && planChanges(status, wanted, addedMs);
    if (changes === null) return true;
    if (status.quiesced && wanted?.removed.includes(status.leader ?? 0)) {
      // Wake the group, or it would not notice that its leader is gone.
      group.member.barrier().catch(noop);
    }
    if (changes?.length === 0) return false;
    if (status.role !== "leader" || this.#changing.has(group)) return false;
    if (changes === undefined && !isRemoved(catalog)) return false;
    if (this.#changing.size < MAX_PARALLEL) void this.#change(group, changes);
    else this.#waiting.add(group);
    return false;
  }

  #knowsMembers({ conf, id, members, ready }: GroupStatus): boolean {
    // A removed host's catalog is stale, but safe to follow: a group that this
    // host still leads cannot have a newer membership.
    if (conf.removed.includes(id)) return true;
    // After all hosts have moved, a group can record the new addresses before
    // the catalog does. A lagging host may also have a stale membership.
    const own = members.find((member) => member.id === id);
    return ready && own?.address === this.#options.address;
  }

  /**
   * Tries the changes in order, and stops at the first that the group accepts.
   */
  async #change(
    group: NamedMember,
    changes: readonly MembershipChange[] = [],
  ): Promise<void> {
    const { member } = group;
    const { catalog, clock, onError } = this.#options;
    this.#changing.add(group);
    let isDone = false;
    for (const change of changes) {
      try {
        await member.changeMembership(change);
        if (change.add) this.#addedAt.set(group, clock.now());
        isDone = true;
        break;
      } catch (error) {
        onError(group, error);
      }
    }
    // This removed host may have a stale membership, so hand over to a leader
    // that can learn the current one.
    if (!isDone && isRemoved(catalog())) {
      await member.transferLeadership().catch(noop);
    }
    this.#changing.delete(group);
    // Some changes need several steps.
    if (isDone) this.reconcile(group);
    for (const next of this.#waiting) {
      if (this.#changing.size >= MAX_PARALLEL) return;
      this.#waiting.delete(next);
      this.reconcile(next);
    }
  }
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
 *
 * @param addedMs Time since members were added, which may not have responded yet.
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
