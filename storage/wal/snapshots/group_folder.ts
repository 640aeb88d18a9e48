/**
 * Manages the directory that holds one group's snapshots.
 *
 * @module
 */
import { join } from "node:path";
import { sha256 } from "../../../src/codec/checksum.ts";
import type { EntryId } from "../../../src/core/types.ts";
import { addCount } from "../../../src/util/maps.ts";
import { noop, Tasks } from "../../../src/util/tasks.ts";
import { errorCode } from "../../common/errors.ts";
import type { WalFileSystem } from "../../node/file_system.ts";
import { removeIfExists } from "../durable_file.ts";
import {
  parseSnapshotName,
  snapshotStem,
  type StoredSnapshotFile,
  type WholeSnapshotFile,
} from "./snapshot_file.ts";

const TEMPORARY_NAME = /^(\d{16})-\d+(-[0-9a-f]{32})?\.part$/;
const GONE_NAME = /\.(snap|part)\.gone$/;
/**
 * Matches any snapshot file. Captures its index, and the suffix of an unusable
 * file.
 */
const ANY_NAME = /^(\d{16})-.*\.(?:snap|part)(\.gone|\.damaged)?$/;

/** Returns the index of a stored snapshot, damaged or not. */
export function snapshotIndex(file: StoredSnapshotFile): number {
  return file.state === "whole" ? file.meta.index : file.index;
}

/** Returns the file name of a snapshot's temporary file. */
export function temporaryName(
  name: EntryId,
  token: string | undefined,
): string {
  if (token === undefined) return `${snapshotStem(name)}.part`;
  const digest = sha256(new TextEncoder().encode(token)).toHex().slice(0, 32);
  return `${snapshotStem(name)}-${digest}.part`;
}

/** The snapshot files of one group. */
export class GroupFolder {
  readonly path: string;
  readonly #fileSystem: WalFileSystem;
  /** Known files, newest first. */
  #files: StoredSnapshotFile[] = [];
  /** Number of unreleased readers per path. */
  readonly #readers = new Map<string, number>();
  /** Paths to remove when their last reader is released. */
  readonly #pendingRemoval = new Set<string>();
  /** Removals in progress. */
  readonly #removals = new Tasks(noop);
  /** Files that were discarded but could not be removed. */
  readonly #tainted = new Set<string>();
  #isClosed = false;

  constructor(fileSystem: WalFileSystem, path: string) {
    this.#fileSystem = fileSystem;
    this.path = path;
  }

  /** Known files, newest first. */
  get files(): readonly StoredSnapshotFile[] {
    return this.#files;
  }

  /**
   * Lists the snapshots in the directory by their file names, newest first.
   * Returns an empty list if the directory does not exist.
   */
  names(): EntryId[] {
    return this.#list().map(parseSnapshotName)
      .filter((name) => name !== undefined)
      .sort((a, b) => b.index - a.index || b.term - a.term);
  }

  /** Adds a file and replaces a known file with the same path. */
  add(file: StoredSnapshotFile): void {
    this.#pendingRemoval.delete(file.path);
    this.#tainted.delete(file.path);
    this.#files = [
      ...this.#files.filter(({ path }) => path !== file.path),
      file,
    ]
      .sort((a, b) => snapshotIndex(b) - snapshotIndex(a));
  }

  /** Removes a path from the known files, but not from the disk. */
  forget(path: string): void {
    this.#files = this.#files.filter((file) => file.path !== path);
  }

  /** Protects a file from removal until the returned function is called. */
  pin({ path }: WholeSnapshotFile): () => void {
    addCount(this.#readers, path, 1);
    return () => {
      if (addCount(this.#readers, path, -1) > 0) return;
      if (this.#pendingRemoval.delete(path)) this.discard(path);
    };
  }

  /** Forgets a file, and deletes it once its last reader is released. */
  drop({ path }: StoredSnapshotFile): void {
    this.forget(path);
    if (this.#readers.has(path)) this.#pendingRemoval.add(path);
    else this.discard(path);
  }

  /**
   * Renames a file synchronously, then deletes it in the background, which is
   * slow for large files. Resolves when it is deleted.
   *
   * @throws Any file system error of the rename.
   */
  remove(path: string): Promise<void> {
    const gone = `${path}.gone`;
    this.#fileSystem.rename(path, gone);
    return this.#removeLater(gone);
  }

  /**
   * Like `remove`, but never fails. A file that cannot be removed only takes
   * disk space until a later call of `sweep` removes it.
   */
  discard(path: string): Promise<void> {
    if (this.#isClosed) return Promise.resolve();
    this.#tainted.delete(path);
    try {
      return this.remove(path);
    } catch {
      this.#removeQuietly(path);
      return Promise.resolve();
    }
  }

  /**
   * True if the temporary file was discarded, but could not be removed. It must
   * not be resumed, because lost data may look intact after a failed flush
   * (H44).
   */
  isTainted(path: string): boolean {
    return this.#tainted.has(path);
  }

  /** Stops all removals. Resolves when none is in progress. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#removals.idle();
  }

  /**
   * Removes discarded files, and temporary files without a token, which cannot
   * be resumed. Also removes temporary files with a token if `isKept` returns
   * false. Never fails: a file that cannot be removed only takes disk space.
   */
  sweep(isKept: (name: string, index: number) => boolean): void {
    for (const name of this.#listQuietly()) {
      const path = join(this.path, name);
      if (GONE_NAME.test(name)) this.#removeLater(path);
      if (this.#tainted.has(path)) this.discard(path);
      const match = TEMPORARY_NAME.exec(name);
      if (match === null) continue;
      const isResumable = match[2] !== undefined;
      if (isResumable && isKept(name, Number(match[1]))) continue;
      this.discard(path);
    }
  }

  /**
   * Removes the files of snapshots before `index`, and all unusable ones. Errors
   * of the file system pass through.
   */
  async purge(index: number): Promise<void> {
    for (const name of this.#list()) {
      const [, digits, unusable] = ANY_NAME.exec(name) ?? [];
      if (unusable === undefined && !(Number(digits) < index)) continue;
      const path = join(this.path, name);
      this.forget(path);
      await removeIfExists(this.#fileSystem, path);
    }
  }

  /**
   * Removes all files and the directory. Errors of the file system pass
   * through.
   */
  async destroy(): Promise<void> {
    this.#files = [];
    this.#pendingRemoval.clear();
    await this.#removals.idle();
    for (const name of this.#list()) {
      await this.#fileSystem.unlinkLater(join(this.path, name));
    }
    try {
      this.#fileSystem.removeDirectory(this.path);
    } catch (error) {
      if (errorCode(error) !== "ENOENT") throw error;
    }
  }

  #list(): readonly string[] {
    return listFolder(this.#fileSystem, this.path);
  }

  #listQuietly(): readonly string[] {
    try {
      return this.#list();
    } catch {
      return [];
    }
  }

  #removeQuietly(path: string): void {
    try {
      this.#fileSystem.unlink(path);
    } catch (error) {
      // If the file still exists, a later call of `sweep` removes it.
      if (errorCode(error) !== "ENOENT") this.#tainted.add(path);
    }
  }

  /** Removes a file in the background. Never rejects. */
  #removeLater(gone: string): Promise<void> {
    const removal = this.#fileSystem.unlinkLater(gone).catch(noop);
    this.#removals.start(removal);
    return removal;
  }
}

/**
 * Lists the names in a directory. Returns an empty list if it does not exist.
 */
export function listFolder(
  fileSystem: Pick<WalFileSystem, "list">,
  path: string,
): readonly string[] {
  return listIfExists(fileSystem, path) ?? [];
}

/** Lists the names in a directory. Returns `undefined` if it does not exist. */
export function listIfExists(
  fileSystem: Pick<WalFileSystem, "list">,
  path: string,
): readonly string[] | undefined {
  try {
    return fileSystem.list(path);
  } catch (error) {
    if (errorCode(error) === "ENOENT") return undefined;
    throw error;
  }
}
