/**
 * Replaces the log in a data directory with a new one, and keeps the old one.
 *
 * All of this happens inside the directory, which may be a mount point, or the only
 * place that the member's user can write to:
 *
 * 1. The new log is written into `part-…`, and renamed to `next-…` when complete.
 * 2. The old files move into `before-…`.
 * 3. `next-…` is renamed to `incoming-…`, and its files move into place.
 *
 * A host refuses the directory from the end of the first step to the end of the
 * last. These two steps only rename, so repeating them is always safe.
 *
 * @module
 */
import fs from "node:fs";
import { basename, dirname, join } from "node:path";
import {
  nodeFileSystem,
  removePath,
  renamePath,
  resolveLinks,
  retryWhileHeld,
} from "../../../storage/node/file_system.ts";
import { lockDirectory } from "../../../storage/node/lock.ts";
import {
  findUnfinishedSwap,
  KEPT_PREFIX,
} from "../../../storage/wal/directory.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { requireDataDirectory } from "./data_directory.ts";
import { copyOwnership } from "./file_owner.ts";
import { type NewStorage, writeStorage } from "../groups/write_storage.ts";
import { ToolError } from "../tool_error.ts";

/** Matches the files and folders of a log. Other files are not moved. */
const LOG_NAME = /^(identity|closed|snapshots|\d{16}\.(wal|idx))(\.tmp)?$/;
const PART_NAME = /^part-\w+-\d{8}T\d{9}$/;

/** The command that replaces a storage. It is part of the kept copy's name. */
export type ReplaceReason = "force" | "repair";

/**
 * The contents of a new log, and the hooks that run before it is moved into
 * place.
 */
export interface NewLog extends NewStorage {
  /** Called when the new log is complete, but before it is moved into place. */
  readonly announce?: ((replacement: Replacement) => Promise<void>) | undefined;
  /** Closes the source of the data, before anything is moved into place. */
  readonly end?: (() => Promise<void>) | undefined;
}

/** The result of a replacement. */
export interface Replacement {
  /** Id of the new storage: 32 hexadecimal digits. */
  readonly storageId: string;
  /** Path where the old data is kept unchanged. */
  readonly kept: string;
}

/**
 * Returns a name for the old data that sorts by time. It includes the milliseconds,
 * because a tool can run several times within a second.
 */
export function keptName(reason: ReplaceReason): string {
  const timestamp = new Date().toISOString().replace(/[-:.Z]/g, "");
  return `${KEPT_PREFIX}${reason}-${timestamp}`;
}

/**
 * Replaces the log while the directory is locked. If the operation is interrupted,
 * either the old log is in place, or {@linkcode finishReplacement} finishes it.
 *
 * @param prepare Called when the old log is locked and cannot change.
 * @throws {RaftError} `locked` if a process uses the directory. Errors of
 *   `prepare` and errors while writing pass through.
 */
export async function replaceDirectory(
  directory: string,
  reason: ReplaceReason,
  prepare: () => Promise<NewLog>,
): Promise<Replacement> {
  const path = resolveLinks(directory);
  requireDataDirectory(nodeFileSystem(), path);
  requireMovable(path);
  const lock = await lockDirectory(path);
  try {
    const kept = join(path, keptName(reason));
    const part = renamed(kept, "part-");
    // Use a subfolder, because a log cannot be created directly inside the
    // directory of another log.
    const newLog = join(part, "log");
    // Interrupted attempts could otherwise fill the disk.
    await removeParts(path);
    const storage = new WalStorage({ directory: newLog });
    const next = await prepare();
    // The source has open files, which would block their rename on Windows.
    const storageId = await writeStorage(storage, next).finally(next.end);
    await next.announce?.({ storageId, kept });
    copyOwnership(newLog, path);
    await renameDurably(newLog, renamed(kept, "next-"));
    await swap(renamed(kept, "next-"));
    return { storageId, kept };
  } finally {
    await removeParts(path).finally(() => lock.release());
  }
}

/**
 * Finishes a replacement that was interrupted while it moved files.
 *
 * @returns The path of the old log, or `undefined` if there was nothing to finish.
 * @throws {RaftError} `locked` if the replacement is still running.
 */
export async function finishReplacement(
  directory: string,
): Promise<string | undefined> {
  const path = resolveLinks(directory);
  if (findUnfinishedSwap(nodeFileSystem(), path) === undefined) {
    return undefined;
  }
  const lock = await lockDirectory(path);
  try {
    const folder = findUnfinishedSwap(nodeFileSystem(), path);
    return folder && await swap(folder);
  } finally {
    await removeParts(path).finally(() => lock.release());
  }
}

/**
 * Refuses a `snapshots` folder that is a mount point. It cannot be renamed, so
 * the swap could never finish.
 */
function requireMovable(directory: string): void {
  const path = join(directory, "snapshots");
  const stats = fs.lstatSync(path, { throwIfNoEntry: false });
  if (stats === undefined || stats.dev === fs.statSync(directory).dev) return;
  throw new ToolError(
    `Cannot move "${path}": it is a mount point. Copy the data directory, and use the copy`,
  );
}

/** Puts the log in `folder` in place, and returns the path of the old one. */
async function swap(folder: string): Promise<string> {
  const directory = dirname(folder);
  const kept = renamed(folder, KEPT_PREFIX);
  const incoming = renamed(folder, "incoming-");
  if (folder !== incoming) {
    fs.mkdirSync(kept, { recursive: true, mode: 0o700 });
    copyOwnership(kept, directory);
    // Make `kept` durable first. Otherwise, a power failure could persist the
    // renames, but lose the folder that the files were moved into (H51).
    await nodeFileSystem().syncDirectory(directory);
    await moveLog(directory, kept);
    await renameDurably(folder, incoming);
  }
  await moveLog(incoming, directory);
  await retryWhileHeld(() => fs.rmdirSync(incoming));
  await nodeFileSystem().syncDirectory(directory);
  return kept;
}

async function moveLog(from: string, to: string): Promise<void> {
  for (const name of fs.readdirSync(from)) {
    if (LOG_NAME.test(name)) await renamePath(join(from, name), join(to, name));
  }
  for (const path of [to, from]) await nodeFileSystem().syncDirectory(path);
}

async function renameDurably(from: string, to: string): Promise<void> {
  await renamePath(from, to);
  await nodeFileSystem().syncDirectory(dirname(to));
}

async function removeParts(directory: string): Promise<void> {
  for (const name of fs.readdirSync(directory)) {
    if (PART_NAME.test(name)) await removePath(join(directory, name));
  }
}

/** Returns another folder of the same replacement, which differs in its prefix. */
function renamed(folder: string, prefix: string): string {
  return join(dirname(folder), basename(folder).replace(/^\w+-/, prefix));
}
