/**
 * The order and the ranges of keys, as the documentation of `Table` states
 * them.
 *
 * @module
 */
import type { KeyRange, TableKey } from "../../../../mod.ts";
import { present } from "../../present.ts";

function kindOf(key: TableKey): number {
  return typeof key === "number" ? 0 : typeof key === "string" ? 1 : 2;
}

/** Returns -1, 0 or 1. Numbers come before strings, and those before tuples. */
export function compareKeys(one: TableKey, other: TableKey): number {
  if (kindOf(one) !== kindOf(other)) {
    return Math.sign(kindOf(one) - kindOf(other));
  }
  if (typeof one !== "object" || typeof other !== "object") {
    return one < other ? -1 : one > other ? 1 : 0;
  }
  for (let at = 0; at < Math.min(one.length, other.length); at++) {
    const order = compareKeys(present(one[at]), present(other[at]));
    if (order !== 0) return order;
  }
  return Math.sign(one.length - other.length);
}

function startsWith(key: TableKey, prefix: TableKey): boolean {
  if (typeof key === "object" && typeof prefix === "object") {
    return compareKeys(key.slice(0, prefix.length), prefix) === 0;
  }
  return typeof key === "string" && typeof prefix === "string" &&
    key.startsWith(prefix);
}

export function isInRange(
  key: TableKey,
  { after, from, prefix, to }: KeyRange,
): boolean {
  return (from === undefined || compareKeys(key, from) >= 0) &&
    (after === undefined || compareKeys(key, after) > 0) &&
    (to === undefined || compareKeys(key, to) < 0) &&
    (prefix === undefined || startsWith(key, prefix));
}
