/**
 * Keeps the singular and the plural right in generated messages.
 *
 * @module
 */

/** Returns, for example, `member 2` or `members 1, 2 and 3`. */
export function nameMembers(ids: readonly (number | string)[]): string {
  return ids.length === 1
    ? `member ${ids[0]}`
    : `members ${ids.slice(0, -1).join(", ")} and ${ids.at(-1)}`;
}

/** Returns, for example, `1 entry` or `2 entries`. */
export function countOf(count: number, one: string, many = `${one}s`): string {
  return `${count} ${count === 1 ? one : many}`;
}
