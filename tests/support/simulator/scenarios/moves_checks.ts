/**
 * Checks the guarantees for a named group while it is restored and moved.
 *
 * @module
 */
import type { GroupId } from "../../../../src/core/types.ts";
import type { KvItem } from "../../../../src/machines/kv/types.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";

/** One of the groups that have served a tenant. Each restore creates another. */
export interface Copy {
  readonly label: string;
  /** The writes of its backup, which even a stale read must find. */
  readonly restored: readonly string[];
  /** The acknowledged writes. Both sides of a final backup share this set. */
  readonly keys: Set<string>;
  readonly tokens: Record<"revision" | "term", number>[];
  /** True once it has a final backup or a successor. */
  hasEnded: boolean;
}

/** All groups that have served one tenant, in any cluster. */
export class Copies {
  /** The acknowledged writes in the backup that is being restored. */
  incoming = new Set<string>();
  /** Oldest first. */
  readonly #all = new Map<string, Copy>();

  /** Returns a group's record. A new group is the successor of all earlier ones. */
  see(cluster: string, group: GroupId): Copy {
    const label = `Group ${group} in ${cluster}`;
    const known = this.#all.get(label);
    if (known !== undefined) return known;
    for (const old of this.#all.values()) old.hasEnded = true;
    const keys = this.incoming;
    const copy = {
      label,
      keys,
      restored: [...keys],
      tokens: [],
      hasEnded: false,
    };
    this.#all.set(label, copy);
    return copy;
  }

  checkTokens(): void {
    for (const kind of ["revision", "term"] as const) {
      let highest = 0;
      for (const { label, tokens } of this.#all.values()) {
        const values = tokens.map((token) => token[kind]);
        if (Math.min(...values) <= highest) {
          fail(
            "catalog",
            `${label} has a ${kind} that is not above its predecessor's ${highest}`,
          );
        }
        highest = Math.max(highest, ...values);
      }
    }
  }
}

/** Each write has its own key, so a second version means that it was applied twice. */
export function checkItems(
  { label }: Copy,
  items: readonly KvItem[],
  expected: readonly string[],
): void {
  const found = new Set(items.map(({ key }) => key));
  const lost = expected.find((key) => !found.has(key));
  if (lost !== undefined) {
    fail(
      "acknowledgedDurable",
      `${label} is visible without the write ${lost}`,
    );
  }
  const doubled = items.find(({ version }) => version > 1);
  if (doubled !== undefined) {
    fail("exactlyOnce", `${label} has applied the write ${doubled.key} twice`);
  }
}
