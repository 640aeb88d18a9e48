/**
 * Keeps each group's membership in sync with that of the catalog's group.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../contracts/status.ts";
import type { MemberId } from "../core/types.ts";
import type { MembershipChange } from "../host/calls/membership_change.ts";
import type { RaftGroup } from "../host/raft_group.ts";
import { noop } from "../util/tasks.ts";

/**
 * Maximum number of concurrent membership changes. A group cannot quiesce while
 * it waits for a new voter.
 */
const MAX_PARALLEL = 16;

/** This host's member of a group of the catalog. */
export interface NamedMember {
  readonly name: string;
  readonly member: Pick<
    RaftGroup<unknown, unknown, unknown, unknown>,
    "changeMembership" | "status" | "transferLeadership"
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
  /** Returns the status of this host's member of the catalog's group. */
  readonly catalog: () => GroupStatus;
  /** Returns the membership learned from a peer after this host's removal. */
  readonly overview?: () => WantedMembers | undefined;
  readonly onError: (name: string, error: unknown) => void;
}

/** Changes the members of the groups that this host leads. */
export class GroupMembers {
  readonly #options: GroupMembersOptions;
  readonly #changing = new Set<NamedMember>();
  /** Groups waiting for a free slot, in FIFO order. */
  readonly #waiting = new Set<NamedMember>();

  constructor(options: GroupMembersOptions) {
    this.#options = options;
  }

  /**
   * Starts a membership change if the group differs from the catalog. Only the
   * group's leader acts, but the other members keep checking, because they may
   * become leader before the change completes.
   *
   * The change runs in the background, since new voters must catch up first,
   * and ends when the host stops at the latest. It is queued if too many are
   * running.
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
    const change = wanted && changeBetween(status, wanted);
    if (change === null) return true;
    if (status.role !== "leader" || this.#changing.has(group)) return false;
    if (change === undefined && !isRemoved(catalog)) return false;
    if (this.#changing.size < MAX_PARALLEL) void this.#change(group, change);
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

  async #change(
    group: NamedMember,
    change: MembershipChange | undefined,
  ): Promise<void> {
    const { member, name } = group;
    const { catalog, onError } = this.#options;
    this.#changing.add(group);
    const isDone = change !== undefined &&
      await member.changeMembership(change).then(() => true, (error) => {
        onError(name, error);
        return false;
      });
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

/**
 * Returns the next change toward the members, roles and addresses of `to`, or
 * `null` if there is nothing to change.
 *
 * A new member that reuses a removed member's address is added in a later
 * change, because two members cannot share an address. Witnesses are skipped:
 * without the list of groups, they run only the catalog's group. Staging
 * members are added as staging, so that the change never waits for a server
 * that may not return.
 */
function changeBetween(
  from: GroupStatus,
  to: WantedMembers,
): MembershipChange | null {
  const pairs = to.members.filter(({ role }) => role !== "witness")
    .map(({ address, id, role }) => {
      const own = from.members.find((member) => member.id === id);
      return { id, address, role, own };
    });
  const known = pairs.filter(({ own }) => own !== undefined);
  const toIds = (list: typeof pairs) => list.map(({ id }) => id);
  const isFree = (address: string) =>
    !from.members.some((member) => member.address === address);
  const change = {
    add: pairs.filter(({ address, own }) =>
      own === undefined && isFree(address)
    ).map(({ address, id, role }) => ({ id, address, role })),
    remove: from.members.filter(({ id }) => to.removed.includes(id)).map((
      { id },
    ) => id),
    promote: toIds(
      known.filter(({ own, role }) =>
        (own?.role === "learner" || own?.role === "staging") &&
        role === "voter"
      ),
    ),
    demote: toIds(
      known.filter(({ own, role }) =>
        own?.role === "voter" && role === "learner"
      ),
    ),
    update: known.filter(({ address, own }) => own?.address !== address)
      .map(({ address, id }) => ({ id, address })),
  };
  const isEmpty = Object.values(change).every((list) => list.length === 0);
  return isEmpty ? null : change;
}
