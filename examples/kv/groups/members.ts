/**
 * Gives all groups the same members as the first group.
 *
 * @module
 */
import type { GroupStatus, MembershipChange, RaftHost } from "@balsa/raft";
import type { KvGroup } from "../http/store.ts";

/**
 * Number of groups that change their members at the same time. While a group
 * waits for a new voter, it cannot quiesce.
 */
const MAX_PARALLEL = 16;

/** A group of this host, and its number in the requests of clients. */
interface NumberedGroup {
  readonly group: KvGroup;
  readonly number: number;
}

/** Dependencies of {@linkcode GroupMembers}. */
export interface GroupMembersOptions {
  readonly host: Pick<RaftHost, "address">;
  readonly first: Pick<KvGroup, "status">;
  /** Runs a step, and logs its error. Returns false if the step fails. */
  readonly attempt: (
    what: string,
    work: () => Promise<void>,
  ) => Promise<boolean>;
}

/** Changes the members of the groups that this host leads. */
export class GroupMembers {
  readonly #options: GroupMembersOptions;
  /** Groups whose members this host is changing. */
  readonly #changing = new Set<KvGroup>();
  /** Groups whose changes start later. The first one is next. */
  readonly #waiting = new Set<NumberedGroup>();

  /** Call {@linkcode correct} for each group. */
  constructor(options: GroupMembersOptions) {
    this.#options = options;
  }

  /**
   * Starts to change the members of a group if they differ from those of the
   * first group. Only the leader of the group can do this. The other members
   * retry the check until the change is done, because one of them may become
   * the leader in the meantime.
   *
   * The change runs in the background, because it waits until a new voter has
   * caught up. It ends at the latest when the host stops. If too many changes
   * are running, it starts later.
   *
   * @param numbered Must be the same object in all calls for this group.
   * @returns True if there is nothing to change.
   */
  correct(numbered: NumberedGroup): boolean {
    const { first, host } = this.#options;
    const { group } = numbered;
    const status = group.status();
    const wanted = first.status();
    const own = wanted.members.find(({ id }) => id === group.id);
    // A host that lags may know only old members of the first group, perhaps
    // from before it was added itself. A removed host never catches up. Do not
    // wait in that case, because the other groups may still need this host.
    const isRemoved = wanted.stopped?.code === "removed" ||
      wanted.conf.removed.includes(group.id);
    if (!wanted.ready && !isRemoved) return false;
    // After all members have moved, this group can record the new addresses
    // before the first group does. Keep them.
    if (own !== undefined && own.address !== host.address) return false;
    const change = changeBetween(status, wanted);
    if (change === null) return true;
    if (status.role !== "leader" || this.#changing.has(group)) return false;
    if (this.#changing.size < MAX_PARALLEL) void this.#change(numbered, change);
    else this.#waiting.add(numbered);
    return false;
  }

  async #change(
    numbered: NumberedGroup,
    change: MembershipChange,
  ): Promise<void> {
    const { group, number } = numbered;
    this.#changing.add(group);
    const isDone = await this.#options.attempt(
      `change the members of group ${number}`,
      async () => void await group.changeMembership(change),
    );
    this.#changing.delete(group);
    // Some changes need several steps.
    if (isDone) this.correct(numbered);
    this.#startWaiting();
  }

  #startWaiting(): void {
    for (const numbered of this.#waiting) {
      if (this.#changing.size >= MAX_PARALLEL) return;
      this.#waiting.delete(numbered);
      this.correct(numbered);
    }
  }
}

/**
 * Returns the next change on the way to the members, roles and addresses of
 * `to`, or `null` if there is nothing to change.
 *
 * A new member can have the address of a removed one. It is then added by the
 * change after the removal, because two members cannot share an address.
 *
 * The change leaves out witnesses. A witness does not know the list of groups, so
 * it runs only the first group.
 *
 * A staging member of `to` is also added as a staging member. The change does
 * not wait for it, because its server may never return.
 */
function changeBetween(
  from: GroupStatus,
  to: GroupStatus,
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
    remove: from.members.filter(({ id }) => to.conf.removed.includes(id)).map((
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
