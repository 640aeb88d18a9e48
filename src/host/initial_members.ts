/**
 * The canonical form of a list of initial members, which hosts use to compare
 * their lists.
 *
 * @module
 */
import type { ConfState, MemberAddress } from "../core/types.ts";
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
