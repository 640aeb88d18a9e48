/**
 * Tracks where a host's groups may differ from the catalog's list, so that a
 * reconciliation need not visit the groups that already match.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import { type CatalogEntry, groupOf, ISSUED_ABOVE } from "../list/entries.ts";

/** Each change of the list adds work, which the host removes once it is done. */
export class Backlog {
  /** The entries that this host may still have to act on, by name. */
  readonly entries = new Map<string, CatalogEntry>();
  /** The groups that are not in the list, but may have data on this host. */
  readonly unlisted: Set<GroupId>;
  readonly #listed = new Map<string, GroupId>();
  /** The latest name of each listed group. A promotion renames a group. */
  readonly #names = new Map<GroupId, string>();

  /** The list begins empty, so every stored named group begins as unlisted. */
  constructor(stored: readonly GroupId[]) {
    this.unlisted = new Set(stored.filter((group) => group > ISSUED_ABOVE));
  }

  /**
   * Returns the group number of a name. Unlike `Entries`, this also works on a
   * witness.
   */
  findGroup(name: string): GroupId | undefined {
    return this.#listed.get(name);
  }

  /** @param entry `undefined` if the name has left the list. */
  update(name: string, entry: CatalogEntry | undefined): void {
    if (entry === undefined) this.entries.delete(name);
    else this.entries.set(name, entry);
    const [before, group] = [this.#listed.get(name), groupOf(entry)];
    if (before !== undefined && this.#names.get(before) === name) {
      this.#names.delete(before);
      this.unlisted.add(before);
    }
    if (group === undefined) this.#listed.delete(name);
    else {
      this.#listed.set(name, group);
      this.#names.set(group, name);
      this.unlisted.delete(group);
    }
  }
}
