/**
 * The canonical form of a list of initial members, which hosts use to compare
 * their lists, and the rule for a list of one.
 *
 * @module
 */
import type { ConfState, MemberAddress, MemberId } from "../core/types.ts";
import type { DnsMembers, InitialMember, ListedMember } from "./options.ts";

/** Defaults the id of each entry to its 1-based position in the list. */
export function withIds(
  members: readonly (string | ListedMember)[],
): InitialMember[] {
  return members.map((member, at) => {
    const { address, id = at + 1, role }: ListedMember =
      typeof member === "string" ? { address: member } : member;
    return role === "witness" ? { id, address, role } : { id, address };
  });
}

/** Renumbers the members, so that the order of the list does not matter. */
export function numberedByAddress(
  members: readonly ListedMember[],
): InitialMember[] {
  return withIds(
    members.map(({ address, role }) => ({ address, role }))
      .sort((left, right) => left.address < right.address ? -1 : 1),
  );
}

/** Recovers the list of initial members from the first configuration. */
export function toInitialMembers(
  { addresses, witnesses }: ConfState,
): InitialMember[] {
  return addresses.map((member) =>
    witnesses.includes(member.id) ? { ...member, role: "witness" } : member
  );
}

export function withoutRoles(
  members: readonly InitialMember[],
): MemberAddress[] {
  return members.map(({ id, address }) => ({ id, address }));
}

export function witnessesIn(
  members: readonly InitialMember[] | DnsMembers = [],
): InitialMember[] {
  return "dns" in members
    ? []
    : members.filter((member) => member.role === "witness");
}

const MAY_GROW = Symbol("mayGrow");

/**
 * Extra options for a member whose owner knows whether its group exists, as a
 * catalog does. Its group may grow even if `members` lists nobody else.
 */
export const GUARDED_BOOTSTRAP: object = { [MAY_GROW]: true };

/** Copies {@linkcode GUARDED_BOOTSTRAP}, which parsing drops, if it was given. */
export function keepGuard<T extends object>(given: object, parsed: T): T {
  return MAY_GROW in given ? { ...parsed, ...GUARDED_BOOTSTRAP } : parsed;
}

/** Explains what {@linkcode bootstrapsAlone} rules out, and the remedy. */
export const SELF_LISTED =
  "its `members` option counts only itself, so it would bootstrap a second group if it lost its disk. Restart it with all hosts in `members`, or with `join`";

/**
 * Returns true if these options make a host without data bootstrap a group
 * without asking any other. Such a member must stay alone: after the loss of its
 * disk, a partition could hide its group for any length of time (H146).
 *
 * @param address The address of the host, if it is known.
 */
export function bootstrapsAlone(
  options: {
    readonly id?: MemberId | undefined;
    readonly members?:
      | readonly (string | ListedMember)[]
      | DnsMembers
      | undefined;
    readonly join: boolean;
  },
  address: string | undefined,
): boolean {
  const { id, join, members = [] } = options;
  if (join || MAY_GROW in options) return false;
  if ("dns" in members) return members.expect === 1;
  const [only, second] = withIds(members);
  if (only === undefined || second !== undefined) return false;
  return id === undefined
    ? only.address === (address ?? only.address)
    : only.id === id;
}
