/**
 * All file operations that the storage backends use. Tests replace this
 * interface to simulate disks that are full, fail or lose data.
 *
 * Callers follow Windows rules on every platform, and the fake file system in
 * the tests enforces them:
 *
 * - Only a writable handle can be flushed.
 * - A rename cannot replace a file that is open.
 * - A directory with open files cannot be renamed or removed.
 * - Another program, such as a virus scanner, may hold any file for a moment.
 *   A rename or removal that must succeed uses {@linkcode retryWhileHeld}.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, resolve } from "node:path";
import process from "node:process";
import { errorCode } from "../common/errors.ts";
import type { Problem } from "../../src/contracts/problems.ts";
import { type FileCheck, pinFile } from "./file_guard.ts";
import { createSpaceReader } from "./disk_space.ts";
import { flushDriveCache, isMacOs } from "./drive_cache.ts";
import { type DirectoryLock, lockDirectory } from "./lock.ts";
import { retryWhileHeld } from "./retry.ts";
import { isInstance } from "../../src/util/realm.ts";
import { privately, worded } from "../../src/util/phrase.ts";

export { retryWhileHeld };

/** An open file. */
export type FileHandle = number;

/** How to open a file. `create` fails if the file exists. */
export type OpenMode = "read" | "update" | "create";

/**
 * The file system operations that the log uses. They fail with the errors of
 * `node:fs`, including `code`. Operations that return no promise are
 * synchronous. `write` is one of them, because writing to the page cache is
 * faster than resolving a promise.
 */
export interface WalFileSystem {
  /**
   * Creates a directory and its missing parents. Returns the directories that
   * were created.
   */
  makeDirectory(path: string): readonly string[];
  /** Removes an empty directory. */
  removeDirectory(path: string): void;
  /** Lists the names in a directory, in any order. */
  list(path: string): readonly string[];
  /** Returns the disk space of the file system that contains `path`. */
  space?(
    path: string,
  ): { readonly freeBytes: number; readonly totalBytes: number };
  /** Reports a problem if the directory is world-writable. */
  checkPermissions?(path: string): readonly Problem[];
  /** See {@linkcode pinFile}. Absent if no other program can reach the files. */
  pin?(path: string): FileCheck;
  /** Opens a file. */
  open(path: string, mode: OpenMode): FileHandle;
  /** Closes a file. */
  close(file: FileHandle): void;
  /** Returns the length of a file in bytes. */
  size(file: FileHandle): number;
  /** Writes `bytes` at `position`. Returns the number of bytes written. */
  write(file: FileHandle, bytes: Uint8Array, position: number): number;
  /** Asynchronous version of `write`, for large writes. */
  writeLater(
    file: FileHandle,
    bytes: Uint8Array,
    position: number,
  ): Promise<number>;
  /**
   * Reads into `bytes` from `position`. Returns the number of bytes read, 0 at
   * the end of the file.
   */
  read(file: FileHandle, bytes: Uint8Array, position: number): Promise<number>;
  /** Shortens a file to `bytes`. The file must have at least this length. */
  truncate(file: FileHandle, bytes: number): void;
  /** Resolves when data and length are on stable storage (`fdatasync`). */
  sync(file: FileHandle): Promise<void>;
  /** Resolves when the file names in a directory are on stable storage. */
  syncDirectory(path: string): Promise<void>;
  /** Renames a file or directory, and replaces an existing file at `to`. */
  rename(from: string, to: string): void;
  /** Removes a file. */
  unlink(path: string): void;
  /** Asynchronous version of `unlink`, for large files. */
  unlinkLater(path: string): Promise<void>;
  /**
   * Locks a directory for this process.
   *
   * @throws {RaftError} `locked` if the lock is held.
   */
  lock(path: string): Promise<DirectoryLock>;
}

const IS_BUN = "Bun" in globalThis;

const FLAGS: Readonly<Record<OpenMode, string>> = {
  read: "r",
  update: "r+",
  create: "wx+",
};

/** Returns the file system of the host, based on `node:fs`. */
export function nodeFileSystem(): WalFileSystem {
  return {
    makeDirectory,
    removeDirectory: (path) => fs.rmdirSync(path),
    list: (path) => fs.readdirSync(path),
    space: createSpaceReader(),
    checkPermissions,
    pin: pinFile,
    open: (path, mode) => fs.openSync(path, FLAGS[mode], 0o600),
    close: (file) => fs.closeSync(file),
    size: (file) => fs.fstatSync(file).size,
    write: (file, bytes, position) =>
      fs.writeSync(file, bytes, 0, bytes.length, position),
    writeLater: (file, bytes, position) =>
      promised((done) =>
        fs.write(file, bytes, 0, bytes.length, position, done)
      ),
    read: (file, bytes, position) =>
      promised((done) => fs.read(file, bytes, 0, bytes.length, position, done)),
    truncate: (file, bytes) => fs.ftruncateSync(file, bytes),
    sync: (file) => sync(file, fs.fdatasync),
    syncDirectory,
    rename: (from, to) => fs.renameSync(from, to),
    unlink: (path) => fs.unlinkSync(path),
    unlinkLater: (path) => promised((done) => fs.unlink(path, done)),
    lock: (path) => lockDirectory(path),
  };
}

/**
 * Whoever can write to a directory can plant files in it, even if it is sticky.
 * Write access for its group is not reported: it is granted on purpose, and
 * Kubernetes restores it at every mount of a volume with `fsGroup`.
 */
export function checkPermissions(directory: string): Problem[] {
  // Windows uses access control lists, so its mode bits mean nothing.
  if (process.platform === "win32") return [];
  const mode = fs.statSync(directory).mode & 0o7777;
  if ((mode & 0o002) === 0) return [];
  return [{
    code: "directoryWritable",
    ...worded`every user of this host can forge or replace the data in ${
      privately(`"${directory}"`, "the data directory")
    }, which has mode ${
      mode.toString(8)
    }: run \`chmod o-rwx\` on it, or move the data if the directory is shared`,
  }];
}

function makeDirectory(path: string): readonly string[] {
  const missing: string[] = [];
  for (let at = path; !fs.existsSync(at); at = dirname(at)) missing.push(at);
  if (missing.length > 0) fs.mkdirSync(path, { recursive: true, mode: 0o700 });
  return missing;
}

/**
 * Flushes a file to stable storage. On macOS, Deno and Node also empty the
 * drive's cache, but Bun does not (H129).
 */
function sync(
  file: FileHandle,
  call: typeof fs.fsync | typeof fs.fdatasync,
): Promise<void> {
  const synced = promised((done) => call(file, done));
  if (!IS_BUN || !isMacOs()) return synced;
  return synced.then(() => flushDriveCache(file));
}

/** Flushes the data of a file on the local disk to stable storage. */
export async function syncFile(path: string): Promise<void> {
  const file = fs.openSync(path, "r+");
  await sync(file, fs.fdatasync).finally(() => fs.closeSync(file));
}

async function syncDirectory(path: string): Promise<void> {
  // POSIX, unlike Windows, refuses to open a directory for writing.
  const file = fs.openSync(path, process.platform === "win32" ? "r+" : "r");
  await sync(file, fs.fsync).catch((cause) => {
    if (errorCode(cause) !== "EINVAL") throw cause;
    const message =
      `the file system does not support fsync of the directory "${path}" (EINVAL), so a power failure could lose files. Use a local disk or a block volume instead of a shared or network folder`;
    // `syncAncestors` needs the code.
    throw Object.assign(new Error(message, { cause }), { code: "EINVAL" });
  }).finally(() => fs.closeSync(file));
}

/**
 * Renames a local file or directory, retrying while another program holds it.
 */
export function renamePath(from: string, to: string): Promise<void> {
  return retryWhileHeld(() => fs.renameSync(from, to));
}

/** Removes a file or a whole directory on the local disk, if it exists. */
export function removePath(path: string): Promise<void> {
  const options = { recursive: true, force: true };
  return retryWhileHeld(() => fs.promises.rm(path, options));
}

/** Promisifies a call to a callback-style `node:fs` function. */
function promised<T = void>(
  call: (done: (error: Error | null, result?: T) => void) => void,
): Promise<T> {
  return new Promise((resolve, reject) => {
    call((error, result) => error ? reject(error) : resolve(result as T));
  });
}

/**
 * Syncs all parent directories, because a new directory is durable only when
 * its parent is synced (H51). This includes directories that existed before:
 * the process that created them may have been killed before it synced them.
 */
export async function syncAncestors(
  fileSystem: WalFileSystem,
  directory: string,
  made: readonly string[],
): Promise<void> {
  for (let at = directory; at !== dirname(at); at = dirname(at)) {
    try {
      await fileSystem.syncDirectory(dirname(at));
    } catch (error) {
      // The process may not have access to directories that it did not create.
      if (made.includes(at) || !isDenied(error)) throw error;
    }
  }
}

/** True if the process has no access to a path. */
export function isDenied(error: unknown): boolean {
  // Deno's error for a missing permission has no code.
  return (isInstance(error, Error) && error.name === "NotCapable") ||
    ["EACCES", "EPERM", "EROFS", "EINVAL"].includes(errorCode(error) ?? "");
}

/**
 * Resolves symbolic links, even dangling ones, so that replacing a directory
 * renames the target and keeps the link.
 */
export function resolveLinks(path: string): string {
  const absolute = resolve(path);
  try {
    return fs.realpathSync(absolute);
  } catch {
    // The target is missing, or the path leads through `/proc` into another
    // mount namespace and has no name in this one.
    const link = fs.lstatSync(absolute, { throwIfNoEntry: false });
    return link?.isSymbolicLink() === true
      ? resolve(dirname(absolute), fs.readlinkSync(absolute))
      : absolute;
  }
}

/** Writes all of `bytes`, in several calls if necessary. */
export function writeFully(
  fileSystem: WalFileSystem,
  file: FileHandle,
  bytes: Uint8Array,
  position: number,
): void {
  for (let done = 0; done < bytes.length;) {
    const rest = done === 0 ? bytes : bytes.subarray(done);
    done += requireProgress(fileSystem.write(file, rest, position + done));
  }
}

/** Asynchronous version of {@linkcode writeFully}. */
export async function writeFullyLater(
  fileSystem: WalFileSystem,
  file: FileHandle,
  bytes: Uint8Array,
  position: number,
): Promise<void> {
  for (let done = 0; done < bytes.length;) {
    const rest = done === 0 ? bytes : bytes.subarray(done);
    const more = await fileSystem.writeLater(file, rest, position + done);
    done += requireProgress(more);
  }
}

function requireProgress(writtenBytes: number): number {
  if (writtenBytes > 0) return writtenBytes;
  throw new Error("Cannot write to a file: the disk accepted no bytes");
}

/**
 * Reads until `bytes` is full or the file ends. Returns the part that was
 * filled.
 */
export async function readFully(
  fileSystem: WalFileSystem,
  file: FileHandle,
  bytes: Uint8Array,
  position: number,
): Promise<Uint8Array> {
  let done = 0;
  while (done < bytes.length) {
    const rest = done === 0 ? bytes : bytes.subarray(done);
    const count = await fileSystem.read(file, rest, position + done);
    if (count === 0) break;
    done += count;
  }
  return bytes.subarray(0, done);
}
