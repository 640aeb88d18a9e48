/**
 * How operators refer to a group in URLs, flags and metric labels.
 *
 * A group may have a name such as "1" or "1000001". So on a host with a
 * catalog, plain text always means a name, even if no group has that name. A
 * number is written as "number:7", which the catalog does not allow as a name.
 *
 * @module
 */

export const NUMBER_PREFIX = "number:";

/** A safe integer without leading zeros. A recovered catalog issues 16 digits. */
export const NUMBER: RegExp = /^(0|[1-9]\d{0,14}|[1-8]\d{15})$/;

/**
 * Returns the number or the name that an operator means. Without a catalog there
 * are no names, so a number needs no prefix.
 */
export function parseSelector(
  text: string,
  hasCatalog: boolean,
): number | string {
  const hasPrefix = text.startsWith(NUMBER_PREFIX);
  const digits = hasPrefix ? text.slice(NUMBER_PREFIX.length) : text;
  // The host stores its own records under the highest safe integer, which is
  // too large for `NUMBER`.
  const isNumber = (hasPrefix || !hasCatalog) &&
    (NUMBER.test(digits) || digits === `${Number.MAX_SAFE_INTEGER}`);
  return isNumber ? Number(digits) : text;
}

/** The catalog's own group, which has no name and needs no `--group`. */
const FIRST = `${NUMBER_PREFIX}1`;

/** Returns what a table calls a group. */
export function labelGroup(selector: string): string {
  return selector === FIRST ? "(first group)" : selector;
}

/** Returns what a sentence calls a group. */
export function nameGroup(selector: string | number): string {
  return selector === FIRST ? "the first group" : `group ${selector}`;
}

/** The inverse of {@linkcode parseSelector}. */
export function formatSelector(
  group: number | string,
  hasCatalog: boolean,
): string {
  const needsPrefix = hasCatalog && typeof group === "number";
  return needsPrefix ? NUMBER_PREFIX + group : `${group}`;
}
