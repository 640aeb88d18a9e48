/**
 * Writes and removes small files atomically. After a crash, a file has its old
 * or its new content, and no completed operation is lost (H51).
 *
 * @module
 */
import { dirname } from "node:path";
import { errorCode } from "../common/errors.ts";
import {
  readFully,
  retryWhileHeld,
  type WalFileSystem,
  writeFullyLater,
} from "../node/file_system.ts";

/** Atomically and durably creates or replaces a file. */
export async function writeDurably(
  fileSystem: WalFileSystem,
  path: string,
  ...parts: readonly Uint8Array[]
): Promise<void> {
  const temporary = `${path}.tmp`;
  await removeIfExists(fileSystem, temporary);
  const file = fileSystem.open(temporary, "create");
  let isComplete = false;
  try {
    let at = 0;
    for (const part of parts) {
      await writeFullyLater(fileSystem, file, part, at);
      at += part.length;
    }
    await fileSystem.sync(file);
    isComplete = true;
  } finally {
    fileSystem.close(file);
    // On a full disk, the incomplete file would occupy the last free space.
    if (!isComplete) await removeQuietly(fileSystem, temporary);
  }
  await retryWhileHeld(() => fileSystem.rename(temporary, path));
  await fileSystem.syncDirectory(dirname(path));
}

/** Durably removes a file if it exists. */
export async function removeDurably(
  fileSystem: WalFileSystem,
  path: string,
): Promise<void> {
  await removeIfExists(fileSystem, path);
  await fileSystem.syncDirectory(dirname(path));
}

/**
 * Reads a file, or only its first `limit` bytes. Returns `undefined` if the file
 * does not exist.
 */
export async function readIfExists(
  fileSystem: WalFileSystem,
  path: string,
  limit?: number,
): Promise<Uint8Array | undefined> {
  let file: number;
  try {
    file = fileSystem.open(path, "read");
  } catch (error) {
    if (errorCode(error) === "ENOENT") return undefined;
    throw error;
  }
  try {
    const bytes = new Uint8Array(limit ?? fileSystem.size(file));
    return await readFully(fileSystem, file, bytes, 0);
  } finally {
    fileSystem.close(file);
  }
}

/** Removes a file if it exists. The removal is not durable yet. */
export async function removeIfExists(
  fileSystem: WalFileSystem,
  path: string,
): Promise<void> {
  try {
    await retryWhileHeld(() => fileSystem.unlinkLater(path));
  } catch (error) {
    if (errorCode(error) !== "ENOENT") throw error;
  }
}

/**
 * Removes a temporary file after a failure. Ignores errors, because the caller
 * reports the first one, and the next attempt removes the file anyway.
 */
export function removeQuietly(
  fileSystem: WalFileSystem,
  path: string,
): Promise<void> {
  return removeIfExists(fileSystem, path).catch(() => {});
}
