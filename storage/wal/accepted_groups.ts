/**
 * Tracks the groups as callers see them, including changes that are not written
 * yet, and deletes the snapshot files that they no longer need. `groups.ts`
 * tracks what is written.
 *
 * @module
 */
import type { GroupState } from "./groups.ts";
import type { FrameBuilder } from "./frame_builder.ts";
import {
  afterCompaction,
  afterSnapshot,
  checkBatch,
  describeGroup,
  type GroupContents,
  isOutdated,
  isSameSnapshot,
  missingGroup,
  withoutWaiting,
} from "../common/group_contents.ts";
import type { GroupId, LogIndex, SnapshotMeta } from "../../src/core/types.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type {
  GroupWrite,
  SnapshotReader,
  SnapshotWriter,
  SnapshotWriterOptions,
  StoredGroup,
} from "../../src/contracts/storage.ts";
import { noop } from "../../src/util/tasks.ts";
import { describeIoError, failed } from "../common/errors.ts";
import type { WholeSnapshotFile } from "./snapshots/snapshot_file.ts";
import type { SnapshotStore } from "./snapshots/store.ts";

/** Options of {@linkcode AcceptedGroups}. */
export interface AcceptedGroupsOptions {
  readonly store: SnapshotStore;
  /** Number of snapshots to keep per group, including the current one. */
  readonly retain: number;
  /** Resolves when everything written so far is durable. */
  readonly settled: () => Promise<void>;
}

/**
 * A group from its creation to its destruction. Recreating the id yields a new
 * object.
 */
interface Incarnation {
  /** The data of a snapshot is just `true`, because the store knows its file. */
  contents: GroupContents<true>;
}

/** Checks each change against the groups, and encodes it. */
export class AcceptedGroups {
  readonly #options: AcceptedGroupsOptions;
  readonly #incarnations = new Map<GroupId, Incarnation>();
  /** Destroyed groups whose files are being removed. */
  readonly #leaving = new Map<GroupId, Promise<void>>();
  /** Destroyed groups whose files could not be removed, and the reasons. */
  readonly #remaining = new Map<GroupId, unknown>();
  readonly #contentsOf = (group: GroupId) =>
    this.#incarnations.get(group)?.contents;

  constructor(options: AcceptedGroupsOptions) {
    this.#options = options;
  }

  /** Adds a group that recovery found, with the snapshot that it has chosen. */
  add(state: GroupState, snapshot: SnapshotMeta): StoredGroup {
    const { conf, damage, group, hardState } = state;
    const { id, firstIndex, lastIndex, prevTerm, termRuns } = state;
    const bounds = { id, firstIndex, lastIndex, prevTerm, termRuns };
    const hasFile = this.#files(group)
      .some(({ meta }) => isSameSnapshot(meta, snapshot));
    const data = hasFile || undefined;
    const contents = {
      bounds,
      hardState,
      conf,
      snapshot,
      data,
      waiting: undefined,
    };
    this.#set(group, contents);
    return { ...describeGroup(group, contents), damage };
  }

  has(group: GroupId): boolean {
    return this.#incarnations.has(group);
  }

  /**
   * Describes a group without its tail, or returns `undefined` if there is
   * none.
   */
  describe(group: GroupId): StoredGroup | undefined {
    const contents = this.#contentsOf(group);
    return contents && describeGroup(group, contents);
  }

  /**
   * Accepts a batch and encodes it.
   *
   * @throws {RangeError} If the batch contradicts what is stored. All groups are
   * then unchanged.
   */
  write(batch: readonly GroupWrite[], builder: FrameBuilder): void {
    const checked = checkBatch(batch, this.#contentsOf);
    for (const write of batch) {
      if (write.create !== undefined) this.#requireRemoved(write.group);
      builder.append(write);
    }
    for (const { contents, write } of checked) this.#set(write.group, contents);
  }

  /**
   * Drops a group's entries up to `through`, and encodes the compact record.
   *
   * @throws {RangeError} If `through` is after the group's current snapshot.
   */
  compact(group: GroupId, through: LogIndex, builder: FrameBuilder): void {
    const incarnation = this.#require(group);
    const contents = afterCompaction(incarnation.contents, group, through);
    if (contents === incarnation.contents) return;
    builder.compact(group, through, contents.bounds.prevTerm);
    incarnation.contents = contents;
  }

  /** Returns a reader for the newest stored snapshot, installed or not. */
  reader(group: GroupId): SnapshotReader | undefined {
    const [file] = this.has(group) ? this.#files(group) : [];
    return file && this.#options.store.reader(file);
  }

  /**
   * Yields the path of the snapshot that a restart would load for each group. A
   * group without a snapshot yields `undefined`, so that a single step of the
   * iterator never scans thousands of groups.
   */
  *currentSnapshotFiles(): Generator<string | undefined> {
    for (const [group, { contents }] of this.#incarnations) {
      const file = this.#files(group)
        .find(({ meta }) => isSameSnapshot(meta, contents.snapshot));
      yield file?.path;
    }
  }

  /** Deletes the snapshot of a group that is not installed yet, if any. */
  async dropUninstalled(group: GroupId): Promise<void> {
    const incarnation = this.#incarnations.get(group);
    if (incarnation === undefined) return;
    incarnation.contents = withoutWaiting(incarnation.contents);
    await this.#removeUnused(group, incarnation);
  }

  /**
   * Starts a new snapshot.
   *
   * @throws {RangeError} If the group does not exist, or if another snapshot of
   * it is being written.
   */
  async writer(
    group: GroupId,
    meta: SnapshotMeta,
    options?: SnapshotWriterOptions,
  ): Promise<SnapshotWriter> {
    const incarnation = this.#require(group);
    const own = structuredClone(meta);
    const writer = await this.#options.store.writer(group, own, options);
    // A log failure is reported through the observer.
    this.prune(group, 1).catch(noop);
    const contents = () => {
      if (this.#incarnations.get(group) !== incarnation) {
        throw missingGroup(group);
      }
      return incarnation.contents;
    };
    return {
      get offset() {
        return writer.offset;
      },
      write: (chunk, at) => writer.write(chunk, at),
      abort: () => writer.abort(),
      suspend: () => writer.suspend(),
      commit: async () => {
        // Discard the snapshot if it has become outdated meanwhile (H63), or if
        // `contents` throws because the group was destroyed.
        let isWanted = false;
        try {
          isWanted = !isOutdated(contents(), own);
        } finally {
          if (!isWanted) await writer.abort();
        }
        if (!isWanted) return;
        await writer.commit();
        const added = { meta: own, data: true } as const;
        incarnation.contents = afterSnapshot(contents(), added);
        await this.#removeUnused(group, incarnation);
        await this.prune(group);
      },
    };
  }

  /**
   * Forgets a destroyed group immediately, and deletes its files once `isGone`
   * resolves. If that fails, the group cannot be recreated until a retry
   * succeeds.
   */
  async end(group: GroupId, isGone: Promise<void>): Promise<void> {
    this.#incarnations.delete(group);
    const leaving = this.#remove(group, isGone).catch((error) => {
      this.#remaining.set(group, error);
      throw error;
    }).finally(() => {
      if (this.#leaving.get(group) === leaving) this.#leaving.delete(group);
    });
    this.#leaving.set(group, leaving);
    await leaving;
  }

  /** True if files of a destroyed group with this id may remain. */
  isRemaining(group: GroupId): boolean {
    return this.#leaving.has(group) || this.#remaining.has(group);
  }

  /**
   * Deletes old snapshots when the log no longer needs them. Keeps the newest
   * `retain` snapshots.
   *
   * @param unfinished Number of snapshots that are being written. They take the
   * place of old ones from which the group cannot start, because the entries
   * after them are gone.
   */
  async prune(group: GroupId, unfinished = 0): Promise<void> {
    const { retain, settled, store } = this.#options;
    const incarnation = this.#incarnations.get(group);
    // Until the log is durable, a restart may need an older snapshot.
    await settled();
    if (
      incarnation === undefined || this.#incarnations.get(group) !== incarnation
    ) return;
    const { bounds, snapshot } = incarnation.contents;
    const kept = this.#files(group).map(({ meta }) => meta.index)
      .filter((index) => index <= snapshot.index).slice(0, retain)
      .filter((index) => !unfinished || index >= bounds.firstIndex - 1);
    store.prune(group, kept, unfinished);
  }

  /**
   * Makes the log durable, and then durably deletes all files of a group that
   * precede its current snapshot.
   *
   * @throws {RaftError} `storageFailed`, including when files of a destroyed
   * group remain.
   */
  async purge(group: GroupId): Promise<void> {
    const { settled, store } = this.#options;
    const incarnation = this.#incarnations.get(group);
    const index = incarnation?.contents.snapshot.index ?? 0;
    // Until the log is durable, a restart may need an older snapshot.
    await settled();
    if (this.#incarnations.get(group) === incarnation) {
      await store.purge(group, index);
    }
    await Promise.allSettled(this.#leaving.values());
    for (const [destroyed, cause] of this.#remaining) {
      throw failed(`delete the files of group ${destroyed}`, cause);
    }
  }

  /**
   * Waits for pending removals, so that the lock can safely be released. Never
   * rejects.
   */
  async close(): Promise<void> {
    await Promise.allSettled(this.#leaving.values());
    await this.#options.store.close();
  }

  #require(group: GroupId): Incarnation {
    const incarnation = this.#incarnations.get(group);
    if (incarnation === undefined) throw missingGroup(group);
    return incarnation;
  }

  #set(group: GroupId, contents: GroupContents<true>): void {
    const incarnation = this.#incarnations.get(group);
    if (incarnation === undefined) this.#incarnations.set(group, { contents });
    else incarnation.contents = contents;
  }

  /** The intact snapshot files of a group, newest first. */
  #files(group: GroupId): WholeSnapshotFile[] {
    return this.#options.store.files(group)
      .filter((file) => file.state === "whole");
  }

  /**
   * Refuses to create a group while files of a destroyed group with this id are
   * left, because an old snapshot could match the new log.
   */
  #requireRemoved(group: GroupId): void {
    if (this.#leaving.has(group)) {
      throw new RangeError(
        `Cannot create group ${group}: destroyGroup has not finished for this id`,
      );
    }
    const cause = this.#remaining.get(group);
    if (cause === undefined) return;
    throw new RaftError(
      "storageFailed",
      `Cannot create group ${group}: the files of a destroyed group with this id could not be deleted. Destroy the group again. The cause was: ${
        describeIoError(cause)
      }`,
      { cause },
    );
  }

  async #remove(group: GroupId, isGone: Promise<void>): Promise<void> {
    const earlier = this.#leaving.get(group);
    // Until the destroy record is durable, a restart may still need the files.
    await isGone;
    await Promise.allSettled([earlier]);
    await this.#options.store.removeGroup(group);
    this.#remaining.delete(group);
  }

  /**
   * Removes snapshot files that are neither current nor awaiting installation.
   * Older snapshots are left to `prune`.
   */
  async #removeUnused(group: GroupId, incarnation: Incarnation): Promise<void> {
    for (const file of this.#files(group)) {
      const { snapshot, waiting } = incarnation.contents;
      const isUsed = isSameSnapshot(file.meta, snapshot) ||
        waiting !== undefined && isSameSnapshot(file.meta, waiting.meta);
      if (isUsed || file.meta.index < snapshot.index) continue;
      await this.#options.store.remove(file);
    }
  }
}
