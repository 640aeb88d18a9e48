/**
 * Stores the snapshots of all groups of a data directory in files. See
 * `format.ts` for the file format.
 *
 * Files are renamed into place only when complete and durable, so an incomplete
 * `.snap` file is corrupt. The log, not the store, determines which snapshot a
 * group uses.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import type {
  GroupId,
  LogIndex,
  SnapshotMeta,
} from "../../../src/core/types.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import type {
  SnapshotReader,
  SnapshotWriter,
  SnapshotWriterOptions,
} from "../../../src/contracts/storage.ts";
import {
  describeIoError,
  errorCode,
  failed,
  isOutOfHandles,
  snapshotFailed,
  writerBusy,
} from "../../common/errors.ts";
import { retryWhileHeld, type WalFileSystem } from "../../node/file_system.ts";
import type { LogPlace } from "../segment.ts";
import { TemporaryFile } from "./temporary_file.ts";
import { encodeSnapshotHeader } from "./format.ts";
import {
  GroupFolder,
  listFolder,
  listIfExists,
  snapshotIndex,
  temporaryName,
} from "./group_folder.ts";
import { SnapshotFileReader } from "./reader.ts";
import {
  inspectSnapshot,
  snapshotStem,
  type StoredSnapshotFile,
  wholeFile,
  type WholeSnapshotFile,
} from "./snapshot_file.ts";
import { SnapshotFileWriter } from "./writer.ts";
import { noop, serialQueue } from "../../../src/util/tasks.ts";

/** Options of {@linkcode SnapshotStore}. */
export interface SnapshotStoreOptions extends LogPlace {
  /**
   * Number of newest snapshots that `prune` keeps per group, at least 1.
   *
   * @default {2}
   */
  readonly retain?: number | undefined;
}

const DEFAULT_RETAIN = 2;
/**
 * Maximum number of directories that are synced at the same time. Each sync
 * needs a file handle.
 */
const MAX_FLUSHES = 32;
/** Matches the name of a group's snapshot directory. */
export const GROUP_NAME: RegExp = /^[1-9]\d{0,15}$/;

/**
 * Writes, lists and removes snapshots. Only short operations, such as opening
 * and renaming files, block the caller's thread.
 *
 * If a snapshot cannot be stored, the error is `snapshotFailed` and nothing
 * else is affected. If the sync of a directory fails, its files may be missing
 * or reappear after a crash. From then on, the store accepts no changes and
 * rejects with `storageFailed` (H44).
 */
export class SnapshotStore {
  readonly #fileSystem: WalFileSystem;
  readonly #root: string;
  readonly #storageId: string;
  readonly #retain: number;
  readonly #folders = new Map<GroupId, GroupFolder>();
  /** Writers in use or being created. */
  readonly #writers = new Map<GroupId, Promise<SnapshotFileWriter>>();
  /** Directory changes in progress. None of them rejects. */
  readonly #changes = new Set<Promise<void>>();
  /**
   * Directories are created one at a time, so that none relies on a parent
   * that another has created but not yet synced (H51).
   */
  readonly #enqueue = serialQueue();
  /**
   * Directories whose sync must be retried because no file handle was free,
   * with the errors.
   */
  readonly #unsynced = new Map<string, unknown>();
  /** Set when a directory could not be synced. */
  #failure: RaftError | undefined;
  #isClosed = false;

  constructor(options: SnapshotStoreOptions) {
    this.#fileSystem = options.fileSystem;
    this.#root = join(options.directory, "snapshots");
    this.#storageId = options.identity.storageId;
    this.#retain = options.retain ?? DEFAULT_RETAIN;
  }

  /** The error after which the store accepts no more changes (H44). */
  get failure(): RaftError | undefined {
    return this.#failure;
  }

  /**
   * Verifies every snapshot file and returns them all, newest first. Must be
   * called once, before any other method. Changes no file. Also makes the file
   * names durable, because a killed process may have left a name that was never
   * synced (H51).
   *
   * @returns One item per directory, even for an empty one.
   * @throws {RaftError} `unsupportedFormat`, or `storageFailed` if a file
   * cannot be read.
   */
  async open(): Promise<Map<GroupId, readonly StoredSnapshotFile[]>> {
    const found = new Map<GroupId, readonly StoredSnapshotFile[]>();
    try {
      const names = listIfExists(this.#fileSystem, this.#root);
      if (names === undefined) return found;
      for (const name of names) {
        if (!GROUP_NAME.test(name)) continue;
        const group = Number(name);
        found.set(group, await this.#inspect(group));
      }
    } catch (error) {
      throw failed(`read "${this.#root}"`, error);
    }
    await this.#syncNames(found.keys());
    return found;
  }

  /**
   * Removes files left behind by earlier processes, except resumable temporary
   * files. Runs in the background.
   */
  sweep(): void {
    for (const folder of this.#folders.values()) folder.sweep(() => true);
  }

  /** Returns the snapshots of a group, newest first. */
  files(group: GroupId): readonly StoredSnapshotFile[] {
    return this.#folders.get(group)?.files ?? [];
  }

  /**
   * Starts a snapshot. Only one per group can be written at a time. With a
   * token, the writer resumes the valid part of the temporary file with that
   * token. Temporary files with other tokens are removed. When `commit`
   * resolves, `files` contains the new snapshot, which replaces any file with
   * the same index and term.
   *
   * @throws {RaftError} `snapshotFailed` or `storageFailed`.
   * @throws {RangeError} If another snapshot of the group is being written.
   */
  async writer(
    group: GroupId,
    meta: SnapshotMeta,
    options: SnapshotWriterOptions = {},
  ): Promise<SnapshotWriter> {
    if (this.#failure !== undefined) throw this.#failure;
    if (this.#isClosed) throw closedError(this.#root);
    if (this.#writers.has(group)) throw writerBusy(group);
    const beginning = this.#begin(group, structuredClone(meta), options);
    this.#writers.set(group, beginning);
    try {
      const writer = await beginning;
      if (!this.#isClosed) return writer;
      await writer.suspend();
    } catch (error) {
      this.#writers.delete(group);
      throw error;
    }
    throw closedError(this.#root);
  }

  /** Creates a reader. The file is not removed until the reader is released. */
  reader(file: WholeSnapshotFile): SnapshotReader {
    const unpin = this.#folder(file.group).pin(file);
    return new SnapshotFileReader(this.#fileSystem, file, unpin);
  }

  /**
   * Removes old snapshots, except the newest `retain` ones and those with an
   * index in `keep`. A file that is being read is removed when its last reader
   * is released. Removal is not durable: files may reappear after a power loss,
   * until the next call.
   *
   * @param unfinished Number of snapshots being written that count as retained.
   */
  prune(group: GroupId, keep: Iterable<LogIndex> = [], unfinished = 0): void {
    if (this.#isClosed) return;
    const kept = new Set(keep);
    const folder = this.#folder(group);
    const whole = folder.files.filter(({ state }) => state === "whole");
    for (const file of whole.slice(Math.max(1, this.#retain - unfinished))) {
      if (!kept.has(snapshotIndex(file))) folder.drop(file);
    }
  }

  /**
   * Durably removes a file.
   *
   * @throws {RaftError} `storageFailed`.
   */
  async remove(file: StoredSnapshotFile): Promise<void> {
    if (this.#isClosed) throw closedError(this.#root);
    const folder = this.#folder(file.group);
    await this.#change(folder.path, () => {
      folder.forget(file.path);
      return this.#exists(file.path) ? folder.remove(file.path) : undefined;
    });
  }

  /**
   * Durably removes the files of a group, except for intact or unfinished
   * snapshots from `index` on.
   *
   * @throws {RaftError} `storageFailed`.
   */
  async purge(group: GroupId, index: LogIndex): Promise<void> {
    if (this.#isClosed) throw closedError(this.#root);
    const folder = this.#folder(group);
    if (listIfExists(this.#fileSystem, folder.path) === undefined) return;
    await this.#change(folder.path, () => folder.purge(index));
  }

  /**
   * Renames a damaged file to `….damaged` for later analysis. The store never
   * reads it again. Resolves when the rename is durable.
   *
   * @throws {RaftError} `storageFailed`.
   */
  async quarantine(file: StoredSnapshotFile): Promise<void> {
    const folder = this.#folder(file.group);
    await this.#change(folder.path, () => {
      this.#fileSystem.rename(file.path, `${file.path}.damaged`);
      folder.forget(file.path);
    });
  }

  /**
   * Durably removes all files of a group. Until the promise resolves, no new
   * snapshot of the group may be stored. Can be called after `close` if the
   * caller keeps the lock until the promise resolves.
   *
   * @throws {RaftError} `storageFailed`.
   */
  async removeGroup(group: GroupId): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure;
    await this.#writers.get(group)?.then((writer) => writer.abort(), noop);
    // A purge may still have to sync the directory.
    if (this.#changes.size > 0) await Promise.all(this.#changes);
    const folder = this.#folder(group);
    this.#folders.delete(group);
    if (listIfExists(this.#fileSystem, folder.path) === undefined) {
      // An earlier call may have removed the directory, but failed to sync.
      return await this.#syncFolders();
    }
    await this.#change(this.#root, () => folder.destroy());
  }

  /**
   * Closes all files and keeps resumable temporary files. After that, nothing is
   * removed, not even when a reader is released, because another process may
   * own the directory.
   */
  async close(): Promise<void> {
    this.#isClosed = true;
    const ends = [...this.#writers.values()].map((beginning) =>
      beginning.then((writer) => writer.suspend())
    );
    await Promise.allSettled(ends);
    await Promise.all(this.#changes);
    const folders = [...this.#folders.values()];
    await Promise.all(folders.map((folder) => folder.close()));
  }

  async #inspect(group: GroupId): Promise<readonly StoredSnapshotFile[]> {
    const folder = this.#folder(group);
    const owner = {
      group,
      storageId: this.#storageId,
      directory: folder.path,
    };
    for (const name of folder.names()) {
      folder.add(await inspectSnapshot(this.#fileSystem, owner, name));
    }
    return folder.files;
  }

  async #syncNames(
    groups: Iterable<GroupId>,
  ): Promise<void> {
    const folders = [...groups].map((group) => this.#folder(group).path);
    const all = [...folders, this.#root, dirname(this.#root)];
    for (let at = 0; at < all.length; at += MAX_FLUSHES) {
      const some = all.slice(at, at + MAX_FLUSHES);
      await Promise.all(some.map((path) => this.#syncFolders(path)));
    }
  }

  async #begin(
    group: GroupId,
    meta: SnapshotMeta,
    { token }: SnapshotWriterOptions,
  ): Promise<SnapshotFileWriter> {
    const folder = this.#folder(group);
    const path = join(folder.path, `${snapshotStem(meta)}.snap`);
    const header = { storageId: this.#storageId, group, meta };
    const name = temporaryName(meta, token);
    const temporaryPath = join(folder.path, name);
    await this.#enqueue(() => this.#makeDurably(folder.path));
    folder.sweep((other) => token === undefined || other === name);
    const temporary = await this.#openTemporary(
      folder,
      temporaryPath,
      encodeSnapshotHeader(header),
    );
    return new SnapshotFileWriter({
      path,
      temporary,
      isResumable: token !== undefined,
      publish: async (footer) => {
        if (this.#failure !== undefined) throw this.#failure;
        await retryWhileHeld(() =>
          this.#fileSystem.rename(temporaryPath, path)
        );
        try {
          await this.#syncFolders(folder.path);
        } finally {
          // Track the file even if the sync failed because no handle was free,
          // so that `prune` eventually removes it.
          if (this.#failure === undefined) {
            folder.add(wholeFile(path, header, footer));
          }
        }
        folder.sweep((_, index) => index > meta.index);
      },
      discard: () => folder.discard(temporaryPath),
      end: () => this.#writers.delete(group),
    });
  }

  #exists(path: string): boolean {
    return listFolder(this.#fileSystem, dirname(path)).includes(basename(path));
  }

  async #openTemporary(
    folder: GroupFolder,
    path: string,
    header: Uint8Array,
  ): Promise<TemporaryFile> {
    const place = { fileSystem: this.#fileSystem, path, header };
    try {
      if (this.#exists(path)) {
        const temporary = folder.isTainted(path)
          ? undefined
          : await TemporaryFile.resume(place);
        if (temporary !== undefined) return temporary;
        await folder.discard(path);
      }
      return await TemporaryFile.begin(place);
    } catch (error) {
      await folder.discard(path);
      throw snapshotFailed(path, error);
    }
  }

  async #makeDurably(path: string): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure;
    // One level at a time: a recursive call that failed halfway would leave the
    // parent created but unsynced.
    for (const folder of [this.#root, path]) {
      let made: readonly string[];
      try {
        made = this.#fileSystem.makeDirectory(folder);
      } catch (error) {
        throw snapshotFailed(path, error);
      }
      if (made.length > 0) await this.#syncFolders(...made.map(dirname));
    }
  }

  /**
   * Runs `work`, which renames or removes files in a directory and can be
   * retried. Then syncs the directory.
   */
  #change(path: string, work: () => void | Promise<void>): Promise<void> {
    const changed = this.#changeDurably(path, work);
    const over = () => {
      this.#changes.delete(change);
    };
    const change = changed.then(over, over);
    this.#changes.add(change);
    return changed;
  }

  async #changeDurably(
    path: string,
    work: () => void | Promise<void>,
  ): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure;
    try {
      await retryWhileHeld(work);
    } catch (error) {
      throw failed(`change "${path}"`, error);
    }
    await this.#syncFolders(path);
  }

  /** Also syncs the directories that an earlier call could not open. */
  async #syncFolders(...paths: readonly string[]): Promise<void> {
    const all = new Map(this.#unsynced);
    for (const path of paths) all.set(path, this.#unsynced.get(path));
    let shortage: RaftError | undefined;
    for (const [path, problem] of all) {
      try {
        await this.#fileSystem.syncDirectory(path);
        // Keep the entry if a concurrent call has meanwhile changed the
        // directory and failed to sync it.
        if (this.#unsynced.get(path) === problem) this.#unsynced.delete(path);
      } catch (error) {
        if (errorCode(error) === "ENOENT" && !paths.includes(path)) {
          // The directory was removed since the failed attempt.
          this.#unsynced.delete(path);
          continue;
        }
        if (!isOutOfHandles(error)) {
          this.#failure ??= failed(`sync the directory "${path}"`, error);
          throw this.#failure;
        }
        this.#unsynced.set(path, error);
        shortage ??= new RaftError(
          "snapshotFailed",
          `Cannot sync the directory "${path}": ${describeIoError(error)}`,
          { file: path, cause: error },
        );
      }
    }
    if (shortage !== undefined) throw shortage;
  }

  #folder(group: GroupId): GroupFolder {
    const create = () =>
      new GroupFolder(this.#fileSystem, join(this.#root, String(group)));
    return this.#folders.getOrInsertComputed(group, create);
  }
}

function closedError(path: string): RaftError {
  return new RaftError(
    "stopped",
    `Cannot change the snapshots in "${path}": the storage was closed`,
  );
}
