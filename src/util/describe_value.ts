/**
 * Describes wrong values and misspelled names in error messages.
 *
 * @module
 */
import { isInstance } from "./realm.ts";

/** Largest edit distance that still counts as a typo. */
const MAX_EDIT_DISTANCE = 2;

/**
 * Returns the known name that is most similar to `name`, or `undefined` if all
 * are too different. Ignores case.
 */
export function closestTo(
  name: string,
  known: readonly string[],
): string | undefined {
  let closest: string | undefined;
  let fewest = MAX_EDIT_DISTANCE + 1;
  for (const one of known) {
    // The name may come from a request, and a megabyte would take seconds.
    if (name.length > one.length + MAX_EDIT_DISTANCE) continue;
    const wrong = editDistance(name.toLowerCase(), one.toLowerCase());
    // Most letters must be right. Otherwise, short words would count as
    // misspellings of each other, such as "node" and "role".
    const letters = Math.max(name.length, one.length);
    if (wrong >= fewest || 2 * wrong >= letters) continue;
    closest = one;
    fewest = wrong;
  }
  return closest;
}

/** Returns the Damerau-Levenshtein distance. */
function editDistance(from: string, to: string): number {
  // `row[i]` is the distance between the read part of `from` and the first `i`
  // letters of `to`.
  let row = Array.from({ length: to.length + 1 }, (_, at) => at);
  let rowBefore = row;
  let letterBefore = "";
  for (const letter of from) {
    const next = [(row[0] ?? 0) + 1];
    for (let at = 1; at <= to.length; at++) {
      const replaced = (row[at - 1] ?? 0) + (letter === to[at - 1] ? 0 : 1);
      const removed = (row[at] ?? 0) + 1;
      const added = (next[at - 1] ?? 0) + 1;
      const isSwap = letter === to[at - 2] && letterBefore === to[at - 1];
      const swapped = isSwap ? (rowBefore[at - 2] ?? 0) + 1 : Infinity;
      next.push(Math.min(replaced, removed, added, swapped));
    }
    [rowBefore, row, letterBefore] = [row, next, letter];
  }
  return row[to.length] ?? 0;
}

/** Formats a value for an error message. Strings are quoted. */
export function describeValue(value: unknown): string {
  return typeof value === "string" ? JSON.stringify(value) : String(value);
}

/** Describes a value of a wrong type, as in `"5" (a string)` or `an array`. */
export function describeFound(value: unknown): string {
  if (typeof value === "string") return `${JSON.stringify(value)} (a string)`;
  if (typeof value === "function") return "a function";
  if (typeof value === "bigint") return `${value} (a bigint)`;
  if (Array.isArray(value)) return "an array";
  if (isInstance(value, Promise)) return "a promise";
  return typeof value === "object" && value !== null
    ? "an object"
    : String(value);
}

/** Like {@linkcode describeFound}, but quotes nothing that could be private. */
export function describeType(value: unknown): string {
  const type = typeof value;
  const hasContent = Number.isFinite(value) ||
    ["string", "boolean", "bigint", "symbol"].includes(type);
  return hasContent ? `a ${type}` : describeFound(value);
}
