/**
 * Implements the storage interface with a write-ahead log. See `format.ts` for
 * the bytes and `log_writer.ts` for the writing.
 *
 * @module
 */
import { RaftError } from "../../src/contracts/errors.ts";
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
import { failed } from "../common/errors.ts";
import {
  closeLog,
  compactLog,
  describeGroup,
  type OpenLog,
  openLog,
} from "./open_log.ts";
import {
  readOptions,
  type WalSettings,
  type WalStorageOptions,
} from "./options.ts";
import { readEntries } from "./reader.ts";

/**
 * A storage in files, for every runtime with `node:fs`. It has one write-ahead
 * log for all groups of a host, and separate files for the snapshots of each
 * group.
 *
 * A write is on stable storage when its promise resolves. Concurrent writes
 * share flushes. `open` removes an unfinished write at the end of the log and
 * reports it as a repair. Any earlier damage is an error with file and offset.
 * If the damage affects only one group, the other groups can start.
 * After a crash, damage to the very last batch looks like an unfinished write.
 * After `close`, such damage is detected, because `close` records where the log
 * ends.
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
 * renames it and continues with an older one. This is possible only if the log
 * still has all entries after the older snapshot.
 */
export class WalStorage implements Storage {
  readonly #settings: WalSettings;
  #state: "new" | "opening" | "open" | "closed" = "new";
  /** Set only in state `open`. */
  #log: OpenLog | undefined;
  /** Set in state `opening`. Never rejects. */
  #opening: Promise<void> | undefined;
  /** Set by the first `close` of an open log. */
  #closing: Promise<void> | undefined;
  #observer: StorageObserver | undefined;

  /**
   * Creates a storage without opening it. Accesses no file.
   *
   * @throws {TypeError} If an option is unknown.
   * @throws {RangeError} If an option is out of range.
   */
  constructor(options: WalStorageOptions) {
    this.#settings = readOptions(options);
  }

  /**
   * Locks the directory, checks its identity and reads the log. Can be called
   * again only after it has rejected.
   *
   * @throws {RaftError} `locked`, `identityMismatch`, `corrupt`,
   * `unsupportedFormat` or `storageFailed`. The stored data is unchanged.
   */
  async open(identity: StorageIdentity): Promise<OpenedStorage> {
    const { directory } = this.#settings;
    if (this.#state === "closed") throw this.#closedError();
    if (this.#state !== "new") {
      throw new RaftError(
        "locked",
        `Cannot open "${directory}": this storage is already open`,
        { file: directory },
      );
    }
    this.#state = "opening";
    const opening = this.#open(identity.deployment);
    this.#opening = opening.then(() => {}, () => {});
    try {
      return await opening;
    } catch (error) {
      this.#state = "new";
      throw error instanceof RangeError
        ? error
        : failed(`open "${directory}"`, error);
    }
  }

  /** See {@linkcode Storage.observe}. */
  observe(observer: StorageObserver): void {
    this.#observer = observer;
  }

  /**
   * Writes a batch; see {@linkcode Storage.write}. With `sync: false` the
   * promise resolves when all earlier synced batches are durable. The batch
   * itself becomes durable with the next synced batch or at `close`.
   *
   * @throws {RaftError} `tooLarge` above 1 GiB. `storageFailed` after any
   * earlier failure; the storage then accepts no more writes.
   * @throws {RangeError} If the batch contradicts what is stored, installs a
   * snapshot without data, or replaces entries that the group's snapshot
   * contains. The batch then has no effect.
   */
  write(batch: readonly GroupWrite[], options?: WriteOptions): Promise<void> {
    const log = this.#log;
    if (log === undefined) return Promise.reject(this.#closedError());
    const after = leavingOf(log, batch);
    let isEncoded = false;
    const written = log.writer.append((builder) => {
      const groups = log.bounds.encode(batch, builder, log.snapshots);
      isEncoded = true;
      return groups;
    }, after === undefined ? options : { ...options, after });
    if (isEncoded) this.#shelve(log, batch, written);
    return written;
  }

  /**
   * Reads stored entries and verifies their checksums.
   *
   * @throws {RaftError} `compacted`, `corrupt`, or `storageFailed`.
   * @throws {RangeError} If the group does not exist or the range begins after
   * the end of its log.
   */
  async read(range: ReadRange): Promise<Entry[]> {
    const { source, writer, groups } = this.#requireLog();
    await writer.settle(range.group);
    if (writer.failure !== undefined) throw writer.failure;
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
    const { writer, groups, snapshots } = this.#requireLog();
    await writer.settle(group);
    if (writer.failure !== undefined) throw writer.failure;
    const damage = groups.get(group)?.damage;
    if (damage === undefined) await snapshots.dropUninstalled(group);
    const state = groups.get(group);
    return state && describeGroup(state, snapshots);
  }

  /**
   * Drops entries up to and including `through`. This is durable when the
   * promise resolves. Does nothing if the entries are already dropped. Files
   * without live entries are deleted soon after.
   *
   * @throws {RangeError} If `through` is after the group's current snapshot.
   */
  async compact(group: GroupId, through: LogIndex): Promise<void> {
    const log = this.#requireLog();
    await compactLog(log, group, through);
    log.compactor.nudge();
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
    const { bounds, snapshots, writer } = this.#requireLog();
    if (writer.failure !== undefined) throw writer.failure;
    bounds.require(group);
    return await snapshots.writer(group, meta, options);
  }

  /**
   * Returns a reader for the newest complete snapshot, installed or not.
   * Returns `undefined` if there is none.
   */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async snapshotReader(group: GroupId): Promise<SnapshotReader | undefined> {
    return this.#requireLog().snapshots.reader(group);
  }

  /**
   * Destroys a group. This is durable when the promise resolves. Does nothing
   * if the group does not exist. If the files of its snapshots cannot be
   * removed, the promise rejects, and the group cannot be created again until
   * another call has removed them.
   *
   * Wait for the promise before you create the group again. Otherwise the write
   * that creates the new group waits for the removal. If the removal fails,
   * this write and all later writes fail, because no batch may be stored
   * without the batches before it.
   */
  destroyGroup(group: GroupId): Promise<void> {
    const log = this.#log;
    if (log === undefined) return Promise.reject(this.#closedError());
    const { bounds, compactor, snapshots, writer } = log;
    const isThere = bounds.remove(group);
    const isGone = writer.append((builder) => {
      if (!isThere) return [];
      builder.destroy(group);
      return [group];
    });
    if (!isThere && !snapshots.isRemaining(group)) return isGone;
    return snapshots.end(group, isGone).then(() => compactor.nudge());
  }

  /** Makes all writes durable and releases the lock. Never rejects. */
  close(): Promise<void> {
    if (this.#state === "opening" && this.#opening !== undefined) {
      return this.#opening.then(() => this.close());
    }
    const log = this.#log;
    this.#log = undefined;
    if (log !== undefined) this.#closing = closeLog(log);
    if (this.#state === "open" || this.#state === "new") {
      this.#state = "closed";
    }
    return this.#closing ?? Promise.resolve();
  }

  async #open(deployment: string): Promise<OpenedStorage> {
    const { log, opened } = await openLog(this.#settings, deployment, {
      failed: (error) => this.#observer?.failed(error),
      damaged: (damage) => this.#observer?.damaged(damage),
    });
    this.#log = log;
    this.#state = "open";
    return opened;
  }

  /**
   * Records the new groups and snapshots of an encoded batch. Deletes old
   * snapshots after `written` has resolved.
   */
  #shelve(
    log: OpenLog,
    batch: readonly GroupWrite[],
    written: Promise<void>,
  ): void {
    for (const { group, create, snapshot } of batch) {
      if (create !== undefined) log.snapshots.begin(group, create.snapshot);
      if (snapshot === undefined) continue;
      log.snapshots.install(group, snapshot);
      const tidyUp = async () => {
        await written;
        await log.snapshots.prune(group);
        log.compactor.nudge();
      };
      // Ignore a failed write here, because `write` also rejects.
      tidyUp().catch(() => {});
    }
  }

  #requireLog(): OpenLog {
    if (this.#log === undefined) throw this.#closedError();
    return this.#log;
  }

  #closedError(): RaftError {
    const what = this.#state === "closed" ? "it was closed" : "it is not open";
    return new RaftError(
      "stopped",
      `Cannot use the log in "${this.#settings.directory}": ${what}`,
    );
  }
}

/**
 * If the batch creates groups whose old files are still being removed, returns
 * a promise that settles after the removal. Otherwise returns `undefined`.
 */
function leavingOf(
  { snapshots }: OpenLog,
  batch: readonly GroupWrite[],
): Promise<void> | undefined {
  if (!snapshots.isLeaving) return undefined;
  const leaving = batch.flatMap(({ group, create }) =>
    create === undefined ? [] : snapshots.leaving(group) ?? []
  );
  if (leaving.length === 0) return undefined;
  const gone = Promise.all(leaving).then(() => {});
  // The batch may fail before `gone` is awaited. Avoid an unhandled rejection.
  gone.catch(() => {});
  return gone;
}
