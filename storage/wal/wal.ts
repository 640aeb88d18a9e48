/**
 * Implements the storage interface with a write-ahead log. See `format.ts` for
 * the file format and `log_writer.ts` for the write path.
 *
 * @module
 */
import { noop } from "../../src/util/tasks.ts";
import { Lifecycle } from "../common/lifecycle.ts";
import { checkRange } from "../common/log_bounds.ts";
import type {
  GroupWrite,
  OpenedStorage,
  ReadRange,
  SnapshotReader,
  SnapshotWriter,
  SnapshotWriterOptions,
  Storage,
  StorageIdentity,
  StorageObserver,
  StoredGroup,
  WriteOptions,
} from "../../src/contracts/storage.ts";
import type {
  Entry,
  GroupId,
  LogIndex,
  SnapshotMeta,
} from "../../src/core/types.ts";
import { closeLog, compactLog, type OpenLog, openLog } from "./open_log.ts";
import {
  type InternalWalOptions,
  readOptions,
  type WalSettings,
  type WalStorageOptions,
} from "./options.ts";
import { readEntries } from "./reader.ts";

/**
 * File-based storage for every runtime with `node:fs`. All groups of a host
 * share one write-ahead log, and each snapshot has its own file.
 *
 * A write is on stable storage when its promise resolves.
 * `open` removes an unfinished write at the end of the log and
 * reports it as a repair. Any earlier damage causes an error that names the
 * file and offset. If the damage affects only one group, the other groups can
 * start. After a crash, damage to the very last batch looks like an unfinished
 * write. After `close`, such damage is detected, because `close` records where
 * the log ends.
 *
 * An entry is live until it is dropped or replaced. The storage deletes
 * segments without live entries. The log can grow to two full segments or to
 * four times the size of its live entries, whichever is larger, plus the active
 * segment and recent writes. If the log grows further, the storage copies the
 * live entries of the oldest segment to the end of the log, and deletes the
 * segment.
 *
 * A complete snapshot becomes the current one if the log holds its last entry,
 * or when a write installs it. If the current snapshot is damaged, `open`
 * quarantines it and falls back to an older one, provided that the log still
 * has all entries after that one.
 */
export class WalStorage implements Storage {
  readonly #settings: WalSettings;
  readonly #lifecycle: Lifecycle<OpenLog>;
  #observer: StorageObserver | undefined;

  /**
   * Creates a storage without opening it. Does not access the disk.
   *
   * @throws {TypeError} If an option is unknown.
   * @throws {RangeError} If an option is out of range.
   */
  constructor(options: WalStorageOptions) {
    this.#settings = readOptions(options);
    this.#lifecycle = new Lifecycle(this.#settings.directory);
  }

  /**
   * Locks the directory, checks its identity and reads the log. Can be called
   * again only after it has rejected.
   *
   * @throws {RaftError} `locked`, `identityMismatch`, `corrupt`,
   * `unsupportedFormat` or `storageFailed`. The stored data is unchanged.
   */
  open({ deployment }: StorageIdentity): Promise<OpenedStorage> {
    return this.#lifecycle.open(() =>
      openLog(this.#settings, deployment, {
        failed: (error) => this.#observer?.failed(error),
        damaged: (damage) => this.#observer?.damaged(damage),
      })
    );
  }

  /** See {@linkcode Storage.space}. */
  space():
    | { readonly freeBytes: number; readonly totalBytes: number }
    | undefined {
    const { directory, fileSystem } = this.#settings;
    return fileSystem.space?.(directory);
  }

  /** See {@linkcode Storage.observe}. */
  observe(observer: StorageObserver): void {
    this.#observer = observer;
  }

  /**
   * Writes a batch; see {@linkcode Storage.write}.
   *
   * @throws {RaftError} `tooLarge` above 1 GiB. `storageFailed` after any
   * earlier failure; the storage then accepts no more writes.
   * @throws {RangeError} If the batch contradicts what is stored, installs a
   * snapshot without data, or replaces entries that the group's snapshot
   * contains. The batch then has no effect.
   */
  async write(
    batch: readonly GroupWrite[],
    options?: WriteOptions,
  ): Promise<void> {
    const { accepted, compactor, writer } = this.#lifecycle.require();
    const installing = batch.filter(({ snapshot }) => snapshot !== undefined)
      .map(({ group }) => group);
    await writer.append(
      batch,
      (builder) => accepted.write(batch, builder),
      options,
    );
    for (const group of installing) {
      // A log failure is reported through the observer.
      accepted.prune(group).then(() => compactor.nudge(), noop);
    }
  }

  /**
   * Reads stored entries and verifies their checksums.
   *
   * @throws {RaftError} `compacted`, `corrupt`, or `storageFailed`.
   * @throws {RangeError} If the group does not exist or the range begins after
   * the end of its log.
   */
  async read(range: ReadRange): Promise<Entry[]> {
    const { source, writer, groups } = this.#lifecycle.require();
    await writer.settle(range.group);
    const state = groups.get(range.group);
    if (state === undefined) {
      throw new RangeError(
        `Cannot read entries: group ${range.group} does not exist`,
      );
    }
    checkRange(range, state);
    return await readEntries(source, state, range);
  }

  /** See {@linkcode Storage.readGroup}. */
  async readGroup(group: GroupId): Promise<StoredGroup | undefined> {
    const { accepted, groups, writer } = this.#lifecycle.require();
    await writer.settle(group);
    const damage = groups.get(group)?.damage;
    if (damage === undefined) await accepted.dropUninstalled(group);
    const stored = accepted.describe(group);
    return stored && { ...stored, damage };
  }

  /**
   * Durably drops entries up to and including `through`. Does nothing if the
   * entries are already dropped. Files without live entries are deleted soon
   * after.
   *
   * @throws {RangeError} If `through` is after the group's current snapshot.
   */
  async compact(group: GroupId, through: LogIndex): Promise<void> {
    const log = this.#lifecycle.require();
    await compactLog(log, group, through);
    log.compactor.nudge();
  }

  /** See {@linkcode Storage.dropOldSnapshots}. */
  async dropOldSnapshots(group: GroupId): Promise<void> {
    await this.#lifecycle.require().accepted.purge(group);
  }

  /**
   * See {@linkcode Storage.purge}. Copies the live entries of all groups to a new
   * segment, and deletes the earlier segments. Writes continue meanwhile.
   */
  async purge(group: GroupId): Promise<void> {
    const { accepted, compactor, writer } = this.#lifecycle.require();
    await accepted.purge(group);
    await writer.rotate();
    await compactor.purge();
  }

  /**
   * Starts a snapshot; see {@linkcode Storage.snapshotWriter}. The data goes to
   * a separate file. A complete snapshot becomes the current one if the log
   * holds its last entry. Otherwise it waits for the write that installs it. If
   * the storage is reopened before that write, the snapshot is removed.
   * `commit` discards a snapshot that is older than the current one.
   *
   * @throws {RaftError} `snapshotFailed`, which affects nothing else.
   * @throws {RangeError} If the group does not exist or another snapshot of the
   * group is being written.
   */
  async snapshotWriter(
    group: GroupId,
    meta: SnapshotMeta,
    options?: SnapshotWriterOptions,
  ): Promise<SnapshotWriter> {
    const { accepted, writer } = this.#lifecycle.require();
    writer.requireIntact();
    return await accepted.writer(group, meta, options);
  }

  /**
   * Returns a reader for the newest complete snapshot, installed or not.
   * Returns `undefined` if there is none.
   */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async snapshotReader(group: GroupId): Promise<SnapshotReader | undefined> {
    return this.#lifecycle.require().accepted.reader(group);
  }

  /**
   * Durably destroys a group, if it exists. Rejects if its snapshot files
   * cannot be removed, in which case the group cannot be recreated until a
   * retry succeeds.
   */
  async destroyGroup(group: GroupId): Promise<void> {
    const { accepted, compactor, writer } = this.#lifecycle.require();
    const exists = accepted.has(group);
    const isGone = exists
      ? writer.append([{ group }], (builder) => builder.destroy(group))
      : writer.flush();
    if (!exists && !accepted.isRemaining(group)) return await isGone;
    await accepted.end(group, isGone);
    compactor.nudge();
  }

  /** Makes all writes durable and releases the lock. Never rejects. */
  close(): Promise<void> {
    return this.#lifecycle.close(closeLog);
  }
}

/** Like the constructor, whose public type omits the internal options. */
export function createWal(options: InternalWalOptions): WalStorage {
  return new WalStorage(options);
}
