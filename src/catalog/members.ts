/**
 * Gives all groups the members of the catalog's group.
 *
 * @module
 */
import type { GroupStatus, MemberStatus } from "../contracts/status.ts";
import type { MemberId } from "../core/types.ts";
import type { MembershipChange } from "../host/calls/membership_change.ts";
import type { RaftGroup } from "../host/raft_group.ts";
import { noop } from "../util/tasks.ts";

/**
 * Number of groups that change their members at the same time. While a group
 * waits for a new voter, it cannot quiesce.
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

/** Dependencies of {@linkcode GroupMembers}. */
export interface GroupMembersOptions {
  /** The address of this host. */
  readonly address: string;
  /** Returns the status of this host's member of the catalog's group. */
  readonly catalog: () => GroupStatus;
  /** Returns what another host has told this removed host. */
  readonly told?: () => WantedMembers | undefined;
  readonly onError: (name: string, error: unknown) => void;
}

/** Changes the members of the groups that this host leads. */
export class GroupMembers {
  readonly #options: GroupMembersOptions;
  readonly #changing = new Set<NamedMember>();
  /** Groups whose changes start later. The first one is next. */
  readonly #waiting = new Set<NamedMember>();

  constructor(options: GroupMembersOptions) {
    this.#options = options;
  }

  /**
   * Starts to change the members of a group if they differ from those of the
   * catalog. Only the leader of the group does this. The other members retry
   * the check until the change is done, because one of them may become the
   * leader in the meantime.
   *
   * The change runs in the background, because it waits until a new voter has
   * caught up. It ends at the latest when the host stops. If too many changes
   * are running, it starts later.
   *
   * @param group Must be the same object in all calls for this group.
   * @returns True if there is nothing to change.
   */
  correct(group: NamedMember): boolean {
    const status = group.member.status();
    if (status.stopped !== null) return true;
    const catalog = this.#options.catalog();
    const own = { members: catalog.members, removed: catalog.conf.removed };
    const wanted = this.#options.told?.() ??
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
    // A removed host never catches up. But no group that it still leads can have
    // newer members than those at its removal.
    if (conf.removed.includes(id)) return true;
    // After all hosts have moved, a group can record the new addresses before the
    // catalog does. And a host that lags may know only old members.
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
    // Unlike this host, the next leader can learn the newest members.
    if (!isDone && isRemoved(catalog())) {
      await member.transferLeadership().catch(noop);
    }
    this.#changing.delete(group);
    // Some changes need several steps.
    if (isDone) this.correct(group);
    for (const next of this.#waiting) {
      if (this.#changing.size >= MAX_PARALLEL) return;
      this.#waiting.delete(next);
      this.correct(next);
    }
  }
}

/** Returns true if a member knows that its group has removed it. */
export function isRemoved({ conf, id, stopped }: GroupStatus): boolean {
  return stopped?.code === "removed" || conf.removed.includes(id);
}

/**
 * Returns the next change on the way to the members, roles and addresses of
 * `to`, or `null` if there is nothing to change.
 *
 * A new member can have the address of a removed one. It is then added by the
 * change after the removal, because two members cannot share an address.
 *
 * The change leaves out witnesses. A witness does not know the list of groups, so
 * it runs only the catalog's group.
 *
 * A staging member of `to` is also added as a staging member. The change does
 * not wait for it, because its server may never return.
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
  const idsOf = (list: typeof pairs) => list.map(({ id }) => id);
  const isFree = (address: string) =>
    !from.members.some((member) => member.address === address);
  const change = {
    add: pairs.filter(({ address, own }) =>
      own === undefined && isFree(address)
    ).map(({ address, id, role }) => ({ id, address, role })),
    remove: from.members.filter(({ id }) => to.removed.includes(id)).map((
      { id },
    ) => id),
    promote: idsOf(
      known.filter(({ own, role }) =>
        (own?.role === "learner" || own?.role === "staging") &&
        role === "voter"
      ),
    ),
    demote: idsOf(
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
