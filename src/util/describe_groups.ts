/**
 * Names groups in messages.
 *
 * @module
 */

/** A group, with its name if a catalog lists it. */
export interface NamedGroup {
  readonly group: number;
  readonly name?: string | undefined;
}

/**
 * Returns a text such as `group 1` or `groups "a", "b" and 298 more`. Names are
 * quoted, because they may look like numbers.
 */
export function describeGroups(
  groups: readonly NamedGroup[],
  limit = 10,
): string {
  const shown = groups.slice(0, limit)
    .map(({ group, name }) => JSON.stringify(name ?? group)).join(", ");
  if (groups.length === 1) return `group ${shown}`;
  const hidden = groups.length - limit;
  return `groups ${shown}${hidden > 0 ? ` and ${hidden} more` : ""}`;
}
