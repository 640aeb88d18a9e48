/**
 * Tracks the snapshots of all groups: the current one, newer ones that wait for
 * installation, and old ones to delete.
 *
 * @module
 */
import type { GroupId, SnapshotMeta } from "../../src/core/types.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type {
  SnapshotReader,
  SnapshotWriter,
  SnapshotWriterOptions,
} from "../../src/contracts/storage.ts";
import { reasonOf } from "../common/errors.ts";
import type { SnapshotStore, WholeSnapshotFile } from "./snapshots/store.ts";

/** Options of {@linkcode SnapshotTracker}. */
export interface SnapshotTrackerOptions {
  readonly store: SnapshotStore;
  /** Number of snapshots to keep per group, including the current one. */
  readonly retain: number;
  /** True if the log of the group holds the last entry of the snapshot. */
  readonly isHeld: (group: GroupId, meta: SnapshotMeta) => boolean;
  /** Resolves when everything written so far is durable. */
  readonly settled: () => Promise<void>;
}

/**
 * A group from its creation to its destruction. A group that is created again
 * with the same id gets a new `Life`.
 */
interface Life {
  /** The current snapshot, which contains everything before the log. */
  meta: SnapshotMeta;
}

/** Tracks the snapshots of all groups. */
export class SnapshotTracker {
  readonly #options: SnapshotTrackerOptions;
  readonly #lives = new Map<GroupId, Life>();
  /** Destroyed groups whose files are being removed. */
  readonly #leaving = new Map<GroupId, Promise<void>>();
  /** Destroyed groups whose files could not be removed, and the reasons. */
  readonly #remaining = new Map<GroupId, unknown>();

  /** Creates a tracker without groups. */
  constructor(options: SnapshotTrackerOptions) {
    this.#options = options;
  }

  /** True if the files of a destroyed group are being removed. */
  get isLeaving(): boolean {
    return this.#leaving.size > 0;
  }

  /**
   * Adds a group with its current snapshot. A joining member calls this again
   * for the same group when it learns the initial configuration.
   */
  begin(group: GroupId, meta: SnapshotMeta): void {
    const life = this.#lives.get(group);
    if (life === undefined) this.#lives.set(group, { meta });
    else life.meta = meta;
  }

  /**
   * Returns the current snapshot of a group, or `undefined` if the group does
   * not exist.
   */
  current(group: GroupId): SnapshotMeta | undefined {
    return this.#lives.get(group)?.meta;
  }

  /** Returns the newest stored snapshot, installed or not. */
  newest(group: GroupId): WholeSnapshotFile | undefined {
    // The remaining files belong to a destroyed group with the same id.
    if (this.#leaving.has(group) || this.#remaining.has(group)) {
      return undefined;
    }
    for (const file of this.#options.store.files(group)) {
      if (file.state === "whole") return file;
    }
    return undefined;
  }

  /** Returns a reader for the newest stored snapshot. */
  reader(group: GroupId): SnapshotReader | undefined {
    const file = this.newest(group);
    return file && this.#options.store.reader(file);
  }

  /** Makes an installed snapshot the current one. */
  install(group: GroupId, meta: SnapshotMeta): void {
    const life = this.#lives.get(group);
    if (life !== undefined) life.meta = meta;
  }

  /** Deletes the snapshot of a group that is not installed yet, if any. */
  async dropUninstalled(group: GroupId): Promise<void> {
    const file = this.newest(group);
    const life = this.#lives.get(group);
    if (file === undefined || life === undefined) return;
    if (file.meta.index > life.meta.index) {
      await this.#options.store.remove(file);
    }
  }

  /**
   * Starts a new snapshot of an existing group.
   *
   * @throws {RangeError} If another snapshot of the group is being written.
   */
  async writer(
    group: GroupId,
    meta: SnapshotMeta,
    options?: SnapshotWriterOptions,
  ): Promise<SnapshotWriter> {
    const life = this.#lives.get(group);
    if (life === undefined) throw missingGroup(group);
    await this.#leaving.get(group);
    if (this.#lives.get(group) !== life) throw missingGroup(group);
    const { store } = this.#options;
    const own = structuredClone(meta);
    const writer = await store.writer(group, own, options);
    return new TrackedWriter(writer, {
      isWanted: () => {
        if (this.#lives.get(group) !== life) throw missingGroup(group);
        return own.index >= life.meta.index;
      },
      add: () => this.#add(group, life, own),
    });
  }

  /**
   * Forgets a destroyed group immediately. Deletes the files of the group after
   * `isGone` has resolved. If the files cannot be removed, the group cannot be
   * created again until another call has removed them.
   */
  async end(group: GroupId, isGone: Promise<void>): Promise<void> {
    this.#lives.delete(group);
    const leaving = this.#remove(group, isGone).catch((error) => {
      this.#remaining.set(group, error);
      throw error;
    }).finally(() => {
      if (this.#leaving.get(group) === leaving) this.#leaving.delete(group);
    });
    this.#leaving.set(group, leaving);
    await leaving;
  }

  /** True if the files of a destroyed group could not be removed. */
  isRemaining(group: GroupId): boolean {
    return this.#remaining.has(group);
  }

  /**
   * Checks that no files of a destroyed group with this id are left. Files that
   * are being removed do not count.
   *
   * @throws {RaftError} `storageFailed` if the files could not be removed.
   */
  requireRemoved(group: GroupId): void {
    const cause = this.#remaining.get(group);
    if (cause === undefined) return;
    throw new RaftError(
      "storageFailed",
      `Cannot create group ${group}: files of a destroyed group with this id are left, so destroy the group again: ${
        reasonOf(cause)
      }`,
      { cause },
    );
  }

  /**
   * Settles when the files of a destroyed group are removed. Returns
   * `undefined` if they are not being removed. A new group with the same id
   * must wait for the removal. Otherwise, an old snapshot could match the new
   * log.
   */
  leaving(group: GroupId): Promise<void> | undefined {
    return this.#leaving.get(group);
  }

  /**
   * Deletes old snapshots when the log no longer needs them. Keeps the newest
   * `retain` snapshots.
   */
  async prune(group: GroupId): Promise<void> {
    const { retain, settled, store } = this.#options;
    const life = this.#lives.get(group);
    // Wait until the log is durable. Until then, a restart may need an older
    // snapshot.
    await settled();
    if (life === undefined || this.#lives.get(group) !== life) return;
    const counting = store.files(group)
      .flatMap((file) => file.state === "whole" ? [file.meta.index] : [])
      .filter((index) => index <= life.meta.index);
    store.prune(group, counting.slice(0, retain));
  }

  /**
   * Waits until all pending removals have finished. After that, another process
   * can safely take the lock. Never rejects.
   */
  async close(): Promise<void> {
    await Promise.allSettled(this.#leaving.values());
    await this.#options.store.close();
  }

  async #remove(group: GroupId, isGone: Promise<void>): Promise<void> {
    const earlier = this.#leaving.get(group);
    // Wait until the record that destroys the group is durable. Until then, a
    // restart may still need the files.
    await isGone;
    await Promise.allSettled([earlier]);
    await this.#options.store.removeGroup(group);
    this.#remaining.delete(group);
  }

  /**
   * Adds a durable snapshot. It becomes the current one if the log holds its
   * last entry.
   */
  async #add(group: GroupId, life: Life, meta: SnapshotMeta): Promise<void> {
    if (this.#lives.get(group) !== life) throw missingGroup(group);
    const { isHeld, store } = this.#options;
    const isNewer = meta.index > life.meta.index;
    if (isNewer && isHeld(group, meta)) life.meta = meta;
    // Keep the current snapshot and the added snapshot. Remove all other
    // complete snapshots that are at least as new as the current one. `prune`
    // handles older snapshots.
    for (const file of store.files(group)) {
      const isOther = file.state === "whole" &&
        file.meta.index >= life.meta.index &&
        !isSame(file.meta, meta) && !isSame(file.meta, life.meta);
      if (isOther) await store.remove(file);
    }
    await this.prune(group);
  }
}

/** The functions that {@linkcode TrackedWriter} calls at `commit`. */
interface CommitTarget {
  /**
   * True if the snapshot is not older than the current one. A snapshot with the
   * same index can replace a damaged one (H60).
   *
   * @throws {RangeError} If the group was destroyed.
   */
  readonly isWanted: () => boolean;
  /** Registers the snapshot after it became durable. */
  readonly add: () => Promise<void>;
}

/**
 * Writes a snapshot, but discards it at `commit` if it is outdated by then
 * (H63).
 */
class TrackedWriter implements SnapshotWriter {
  readonly #writer: SnapshotWriter;
  readonly #target: CommitTarget;

  constructor(writer: SnapshotWriter, target: CommitTarget) {
    this.#writer = writer;
    this.#target = target;
  }

  get offset(): number {
    return this.#writer.offset;
  }

  write(chunk: Uint8Array, at?: number): Promise<boolean> {
    return this.#writer.write(chunk, at);
  }

  async commit(): Promise<void> {
    let isWanted = false;
    try {
      isWanted = this.#target.isWanted();
    } finally {
      if (!isWanted) await this.#writer.abort();
    }
    if (!isWanted) return;
    await this.#writer.commit();
    await this.#target.add();
  }

  abort(): Promise<void> {
    return this.#writer.abort();
  }

  suspend(): Promise<void> {
    return this.#writer.suspend();
  }
}

function isSame(a: SnapshotMeta, b: SnapshotMeta): boolean {
  return a.index === b.index && a.term === b.term;
}

function missingGroup(group: GroupId): RangeError {
  return new RangeError(`Group ${group} does not exist`);
}
