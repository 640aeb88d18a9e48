/**
 * Lets the purges of many groups share one rewrite of the host's storage. A
 * rewrite copies the data of all groups, so one for each would be quadratic.
 *
 * @module
 */
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import { requirePurge, type Storage } from "../../contracts/storage.ts";
import type { GroupId } from "../../core/types.ts";

/** Completes a purge: erases what it has made obsolete from the files. */
export type Erase = () => Promise<void>;

/** The purges of one host. */
export class StoragePurges {
  readonly #storage: Storage;
  /** The purges that are taking their snapshots. */
  readonly #compacting = new Set<Promise<void>>();
  /** Number of rewrites that have begun. */
  #begun = 0;
  /** Position of the latest successful rewrite among them. */
  #succeeded = 0;
  #rewriting: Promise<void> | undefined;

  constructor(storage: Storage) {
    this.#storage = storage;
  }

  /**
   * Makes the old data of a group obsolete.
   *
   * @param compact Compacts the group's log, and then calls `dropSnapshots`.
   */
  async prepare(
    group: GroupId,
    compact: (dropSnapshots: () => Promise<void>) => Promise<void>,
  ): Promise<Erase> {
    const storage = this.#storage;
    const dropSnapshots = storage.dropOldSnapshots?.bind(storage);
    if (dropSnapshots === undefined) {
      await compact(() => requirePurge(storage)(group));
      return () => Promise.resolve();
    }
    const compacting = compact(() => dropSnapshots(group));
    this.#compacting.add(compacting);
    try {
      await compacting;
    } finally {
      this.#compacting.delete(compacting);
    }
    // A rewrite that has already begun may have copied the old data.
    const needed = this.#begun + 1;
    return async () => {
      while (this.#succeeded < needed) {
        await (this.#rewriting ??= this.#rewrite());
      }
    };
  }

  async #rewrite(): Promise<void> {
    // Does not wait for purges that come later, so they cannot starve it.
    await Promise.allSettled(this.#compacting);
    const position = ++this.#begun;
    try {
      await requirePurge(this.#storage)(TOMBSTONE_GROUP);
      this.#succeeded = position;
    } finally {
      this.#rewriting = undefined;
    }
  }
}
