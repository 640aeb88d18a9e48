/**
 * Selects the changes for a stream with many watches.
 *
 * @module
 */
import { createHash } from "node:crypto";
import type { KvWatchFilter } from "@balsa/raft/machines/kv";
import { toSortKey } from "../internal/server.ts";
import { parseLockKey } from "./schemas.ts";

/** One watch of a stream. Without `key` and `prefix`, it selects all keys. */
export interface SelectedKeys extends Pick<KvWatchFilter, "key" | "prefix"> {
  /** The watch begins after this revision. */
  readonly from: number;
}

interface Prefix {
  readonly text: string;
  /** The lowest `from` of this prefix and of its parents. */
  readonly from: number;
  /** The longest other watched prefix that this one starts with. */
  readonly parent: Prefix | undefined;
}

/** The changes that at least one of several watches needs. */
export class Selection {
  /** The lowest `from` for each key. */
  readonly #keys = new Map<string, number>();
  /** In ascending order. */
  readonly #prefixes: Prefix[] = [];
  /** After this revision, all watches have begun. */
  readonly #latest: number;
  readonly #earlyName: string;
  readonly #lateName: string;

  constructor(watches: readonly SelectedKeys[]) {
    const prefixes = new Map<string, number>();
    for (const { from, key, prefix = "" } of watches) {
      const lowest = key === undefined ? prefixes : this.#keys;
      // A prefix may end within a character, so compare bytes.
      const text = key ?? toSortKey(prefix);
      lowest.set(text, Math.min(from, lowest.get(text) ?? from));
    }
    for (
      const [text, own] of [...prefixes].sort(([a], [b]) => a < b ? -1 : 1)
    ) {
      const parent = longestPrefix(text, this.#prefixes.at(-1));
      const from = Math.min(own, parent?.from ?? own);
      this.#prefixes.push({ text, from, parent });
    }
    this.#latest = watches.reduce((most, { from }) => Math.max(most, from), 0);
    this.#earlyName = digest(watches);
    this.#lateName = digest(watches.map(({ key, prefix }) => [key, prefix]));
  }

  /** Returns true if a watch needs a change. O(log n). */
  readonly selects = (key: string, revision: number): boolean => {
    if (revision > (this.#keys.get(key) ?? Infinity)) return true;
    if (parseLockKey(key) !== undefined) return false;
    const bytes = toSortKey(key);
    // Every matching prefix is the key's predecessor in sort order or one of
    // its parents.
    let low = 0;
    for (let high = this.#prefixes.length; low < high;) {
      const middle = (low + high) >>> 1;
      if ((this.#prefixes[middle]?.text ?? "") <= bytes) low = middle + 1;
      else high = middle;
    }
    const prefix = longestPrefix(bytes, this.#prefixes[low - 1]);
    return revision > (prefix?.from ?? Infinity);
  };

  /**
   * Returns a cache key for the changes selected after a revision, so that
   * equivalent streams share their encoded events.
   */
  nameAfter(revision: number): string {
    return revision < this.#latest ? this.#earlyName : this.#lateName;
  }
}

/** Returns the longest match for `key` among `prefix` and its ancestors. */
function longestPrefix(
  key: string,
  prefix: Prefix | undefined,
): Prefix | undefined {
  while (prefix !== undefined && !key.startsWith(prefix.text)) {
    prefix = prefix.parent;
  }
  return prefix;
}

function digest(value: unknown): string {
  return createHash("sha256").update(JSON.stringify(value)).digest("base64");
}
