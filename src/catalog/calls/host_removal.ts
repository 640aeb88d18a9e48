/**
 * Finds out when the named groups can do without the hosts that were removed.
 *
 * @module
 */
import { isHealthy } from "../../host/access.ts";
import { type CatalogEntry, groupOf, publicName } from "../list/entries.ts";
import { isRemoved } from "../reconcile/group_members.ts";
import type { LocalGroups } from "../reconcile/local_groups.ts";

/** Returns why the removed hosts have to keep running, or `null`. */
export function findRemovalObstacle(groups: LocalGroups): string | null {
  // Check all groups at once: `find` would stop at the first one, so
  // removals would be confirmed one by one.
  const name = isRemoved(groups.options.catalog.status())
    ? groups.findDependent()
    : [...groups.list.all.values()]
      .filter((entry) => mayNeedRemovedHost(groups, entry))[0]?.name;
  if (name === undefined) return null;
  const shown = typeof name === "string" ? publicName(name) : name;
  return `group ${JSON.stringify(shown)} may still contain a removed member`;
}

/** Returns true if the group may still depend on a removed host. */
export function mayNeedRemovedHost(
  groups: LocalGroups,
  entry: CatalogEntry,
): boolean {
  const catalog = groups.options.catalog.status();
  const hasRemoved = (members: readonly { readonly id: number }[]) =>
    members.some(({ id }) => catalog.conf.removed.includes(id));
  // The leader may have chosen the initial members before the removal.
  if (entry.stage === "requested") return true;
  if (entry.stage === "bootstrapping") return hasRemoved(entry.members);
  if (groupOf(entry) === undefined) return false;
  const member = groups.findMember(entry);
  if (member === undefined) return true;
  const { behind, members } = member.status();
  // Until a member has caught up, its configuration may be old or empty.
  if (behind || !isHealthy(member) || hasRemoved(members)) return true;
  // Voters that missed the removal may need the removed member's vote (H78).
  return !member.confirmRemovals();
}
