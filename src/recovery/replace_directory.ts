/**
 * Replaces a data directory with a new one and keeps the old one.
 *
 * @module
 */
import fs from "node:fs";
import { basename, dirname, join } from "node:path";
import process from "node:process";
import {
  nodeFileSystem,
  removePath,
  renamePath,
  resolveLinks,
  retryWhileHeld,
} from "../../storage/node/file_system.ts";
import { lockDirectory, lockHolder } from "../../storage/node/lock.ts";
import { unfinishedSwap } from "../../storage/wal/directory.ts";
import { WalStorage } from "../../storage/wal/mod.ts";
import { FIRST_RELEASE, MINOR_RELEASE } from "../codec/minor_release.ts";
import { appendHostRecord } from "./copy_group.ts";
import { requireDataDirectory } from "./data_directory.ts";
import { giveToOwner } from "./file_owner.ts";
import { ToolError } from "./tool_error.ts";

/** Describes the contents of a new directory. */
export interface NewDirectory {
  /** Deployment of the new directory. */
  readonly deployment: string;
  /** Writes the data. Called after the new directory was opened. */
  readonly fill: (
    storage: WalStorage,
    storageId: string,
  ) => Promise<void>;
  /**
   * Called when the new directory is complete and durable, but before it is
   * moved into place.
   */
  readonly announce?: ((replacement: Replacement) => Promise<void>) | undefined;
  /** Closes the source of the data, before anything is moved into place. */
  readonly end?: (() => Promise<void>) | undefined;
}

/** The result of a replacement. */
export interface Replacement {
  /** Storage id of the new directory: 32 hexadecimal digits. */
  readonly storageId: string;
  /** Path where the old directory is kept unchanged. */
  readonly kept: string;
}

/**
 * Returns a timestamp for file names that sorts by time. It includes the
 * milliseconds, because a tool can run several times within a second.
 */
function formatTimestamp(now: Date): string {
  return now.toISOString().replace(/[-:.Z]/g, "");
}

/**
 * Creates a directory next to the old one and swaps the two. The old directory
 * stays locked meanwhile. If the operation is interrupted, the old directory is
 * still complete, under its old name or the name of the kept copy.
 *
 * @param reason Part of the name for the kept copy.
 * @param prepare Called when the old directory is locked and cannot change.
 * @throws {RaftError} `locked` if a process uses the old directory. Errors of
 *   `prepare` and errors while writing pass through.
 */
export async function replaceDirectory(
  directory: string,
  reason: string,
  prepare: () => Promise<NewDirectory>,
): Promise<Replacement> {
  const path = resolveLinks(directory);
  requireDataDirectory(nodeFileSystem(), path);
  refuseMount(path);
  const timestamp = formatTimestamp(new Date());
  const kept = keptPath(path, reason, timestamp);
  const lock = await lockDirectory(path);
  let storageId: string;
  try {
    const next = await prepare();
    storageId = await createAndMove(path, timestamp, next, async (made) => {
      await next.announce?.({ storageId: made.storageId, kept });
      await renamePath(path, kept);
      await renamePath(made.path, path).catch(async (error) => {
        await renamePath(kept, path);
        throw error;
      });
    });
  } finally {
    await lock.release();
  }
  // `release` could not delete the lock file, because the file has moved with
  // the old directory.
  for (const name of fs.readdirSync(kept)) {
    if (name.startsWith("lock-")) await removePath(join(kept, name));
  }
  return { storageId, kept };
}

/** Returns an unused path for the old data at `path`. */
export function keptPath(
  path: string,
  reason: string,
  timestamp: string = formatTimestamp(new Date()),
): string {
  const kept = `${keptPrefix(path, reason)}${timestamp}`;
  refuseIfExists(kept);
  return kept;
}

function keptPrefix(path: string, reason: string): string {
  return `${path}.before-${reason}-`;
}

/** Returns the paths of all directories that were replaced for this reason. */
export function keptDirectories(path: string, reason: string): string[] {
  const folder = dirname(path);
  return fs.readdirSync(folder).map((name) => join(folder, name))
    .filter((kept) => kept.startsWith(keptPrefix(path, reason)));
}

/**
 * Creates the new directory, lets `move` rename it to `path`, and returns its
 * storage id. If `move` fails, removes the new directory.
 */
async function createAndMove(
  path: string,
  timestamp: string,
  next: NewDirectory,
  move: (made: Made) => Promise<void>,
): Promise<string> {
  // The source has open files in the old directory, which block its rename.
  const made = await makeDirectory(path, timestamp, next).finally(next.end);
  try {
    await move(made);
  } catch (error) {
    await removePath(made.path);
    throw error;
  }
  await nodeFileSystem().syncDirectory(dirname(path));
  return made.storageId;
}

/**
 * If a replacement was killed between its two renames, restores the old
 * directory and removes the new one. Otherwise changes nothing.
 *
 * @returns The path of the directory, with links resolved.
 * @throws {ToolError} If the replacement is still running.
 */
export async function undoReplacement(directory: string): Promise<string> {
  const path = resolveLinks(directory);
  const swap = unfinishedSwap(nodeFileSystem(), path);
  if (swap === undefined) return path;
  const heldBy = await lockHolder(swap.kept);
  if (heldBy !== undefined) {
    throw new ToolError(
      `Cannot use "${path}": process ${heldBy} is replacing it`,
    );
  }
  await renameToFree(swap.kept, path);
  await nodeFileSystem().syncDirectory(dirname(path));
  await removePath(swap.made);
  return path;
}

/** Renames a directory to a path that is missing or an empty directory. */
async function renameToFree(from: string, to: string): Promise<void> {
  // Windows cannot rename over an empty directory. Elsewhere the rename is
  // atomic, so the path never disappears.
  const isInTheWay = process.platform === "win32" && fs.existsSync(to);
  if (isInTheWay) await retryWhileHeld(() => fs.rmdirSync(to));
  await renamePath(from, to);
}

/**
 * Removes directories left by interrupted attempts, which could otherwise fill
 * the disk.
 */
export async function removeParts(path: string): Promise<void> {
  const folder = dirname(path);
  if (!fs.existsSync(folder)) return;
  const names = fs.readdirSync(folder);
  // While another process replaces the directory, it holds the lock.
  if (fs.existsSync(path) && await lockHolder(path) !== undefined) return;
  for (const name of names) {
    const [end, timestamp] = /\.(?:part|new)-(\d{8}T\d+)$/.exec(name) ?? [];
    if (end === undefined || name !== `${basename(path)}${end}`) continue;
    // If the old directory was already renamed, the new one is still needed.
    const isSwapping = names.some((other) =>
      other.startsWith(`${basename(path)}.before-`) &&
      other.endsWith(`-${timestamp}`)
    );
    const part = join(folder, name);
    if (isSwapping || await lockHolder(part) !== undefined) continue;
    await removePath(part);
  }
}

/** A mount point cannot be renamed, so its directory cannot be replaced. */
function refuseMount(path: string): void {
  if (fs.statSync(path).dev === fs.statSync(dirname(path)).dev) return;
  throw new ToolError(
    `Cannot use "${path}": it is a mount point, expected a directory below it`,
  );
}

/** A complete new directory that still has a temporary name. */
interface Made {
  readonly path: string;
  readonly storageId: string;
}

/**
 * Writes the directory under a temporary name and renames it durably when it is
 * complete.
 */
async function makeDirectory(
  target: string,
  timestamp: string,
  { deployment, fill }: NewDirectory,
): Promise<Made> {
  const part = `${target}.part-${timestamp}`;
  const path = `${target}.new-${timestamp}`;
  for (const name of [part, path]) refuseIfExists(name);
  const fileSystem = nodeFileSystem();
  const above = fileSystem.makeDirectory(dirname(part));
  // Outside the `try`: if another process has just created this directory, the
  // cleanup must not remove it.
  fs.mkdirSync(part, { mode: 0o700 });
  const storage = new WalStorage({ directory: part });
  try {
    const { storageId } = await storage.open({ deployment });
    await fill(storage, storageId);
    if (MINOR_RELEASE !== FIRST_RELEASE) {
      await appendHostRecord(storage, { release: MINOR_RELEASE });
    }
    await storage.close();
    await fileSystem.syncDirectory(part);
    giveToOwner(part, target);
    await renamePath(part, path);
    // Make the new name durable before the directories are swapped. Otherwise,
    // a power failure during the swap could leave no directory at the target,
    // and the new directory under its `.part` name (H51).
    for (const name of [path, ...above]) {
      await fileSystem.syncDirectory(dirname(name));
    }
    return { path, storageId };
  } catch (error) {
    await storage.close();
    for (const made of [part, path]) await removePath(made);
    throw error;
  }
}

function refuseIfExists(path: string): void {
  if (!fs.existsSync(path)) return;
  throw new ToolError(
    `Cannot use "${path}": it already exists, probably from an earlier attempt`,
  );
}
