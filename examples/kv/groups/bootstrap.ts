/**
 * Lets a new group bootstrap although one of its initial members is down.
 *
 * A group needs all its initial members for its first election. So the leader of
 * the first group drops absent members from the group's entry in the list, and
 * the other members restart with the shorter list. The dropped members join
 * later, like new servers.
 *
 * A list only ever shrinks, and a member that has voted keeps its list. Two
 * versions of a list therefore share a member, and only one can bootstrap.
 *
 * @module
 */
import type { GroupStatus, MemberAddress } from "@balsa/raft";
import type { Listed } from "../http/group_list.ts";

/** Milliseconds of silence after which a member counts as down. */
const SILENT_MS = 2_000;

/**
 * Returns the initial members that a group without entries should have, or
 * `undefined` if its list should stay as it is.
 *
 * @param first The status of the first group on its leader.
 */
export function shortenList(
  { members }: Listed,
  own: GroupStatus,
  first: GroupStatus,
): readonly MemberAddress[] | undefined {
  // The first group may be quiesced, and the new one may have just started.
  const isHeard = (id: number) =>
    [...own.members, ...first.members].some((member) =>
      member.id === id && (member.lastContactMs ?? Infinity) < SILENT_MS
    );
  const left = members.filter(({ id }) => !first.conf.removed.includes(id));
  const running = left.filter(({ id }) => isHeard(id));
  // Like every other group, the new one stores its data on a majority.
  const isMajority = running.length > first.conf.voters.length / 2;
  const shorter = isMajority ? running : left;
  return shorter.length > 0 && shorter.length < members.length
    ? shorter
    : undefined;
}

/** Returns true if a member that has not voted yet still has a longer list. */
export function hasOldList(
  { members }: Listed,
  { conf, lastIndex, term }: GroupStatus,
): boolean {
  return term === 0 && lastIndex === 0 && conf.voters.length > members.length;
}
