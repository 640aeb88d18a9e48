/**
 * Narrows down the watches that a key may concern.
 *
 * @module
 */
import type { SortRange } from "../internal.ts";

/** Bounds the work of a search, which tries each length that is in use. */
const MAX_PREFIX_LENGTH = 256;

/** Groups watches by the prefix that all keys of their range share. */
export class WatchIndex<T extends { readonly range: SortRange }> {
  readonly #byLength = new Map<number, Map<string, Set<T>>>();

  add(watch: T): void {
    const prefix = sharedPrefix(watch.range);
    const groups = this.#byLength.get(prefix.length) ?? new Map();
    groups.set(prefix, (groups.get(prefix) ?? new Set()).add(watch));
    this.#byLength.set(prefix.length, groups);
  }

  delete(watch: T): void {
    const prefix = sharedPrefix(watch.range);
    const groups = this.#byLength.get(prefix.length);
    const group = groups?.get(prefix);
    group?.delete(watch);
    if (group?.size === 0) groups?.delete(prefix);
    if (groups?.size === 0) this.#byLength.delete(prefix.length);
  }

  /** Returns all watches whose range contains a key, and some that are near it. */
  findNear(sortKey: string): T[] {
    const found: T[] = [];
    for (const [length, groups] of this.#byLength) {
      const group = groups.get(sortKey.slice(0, length));
      for (const watch of group ?? []) found.push(watch);
    }
    return found;
  }
}

function sharedPrefix({ from, to }: SortRange): string {
  const most = Math.min(from.length, MAX_PREFIX_LENGTH);
  let length = 0;
  while (length < most && from[length] === to[length]) length++;
  return from.slice(0, length);
}
