/**
 * Creates a database file with its folder, and locks it. The engines load
 * this module on demand, so that `storage/kv` also runs without `node:` modules.
 *
 * @module
 */
import { existsSync, writeFileSync } from "node:fs";
import { dirname, resolve } from "node:path";
import type { Problem } from "../../src/contracts/problems.ts";
import {
  checkPermissions,
  nodeFileSystem,
  resolveLinks,
  syncAncestors,
} from "../node/file_system.ts";
import type { DirectoryLock } from "../node/lock.ts";
import { failed } from "../common/errors.ts";

/**
 * Creates a missing file and its folder, and makes the folder durable. A power
 * loss could otherwise remove it with all commits in it (H51).
 *
 * @throws {RaftError} `storageFailed`.
 */
export async function createDatabaseFile(file: string): Promise<void> {
  const fileSystem = nodeFileSystem();
  try {
    const directory = dirname(resolve(file));
    const made = fileSystem.makeDirectory(directory);
    // SQLite would let every user read the file. Its journals inherit this mode.
    if (!existsSync(file)) writeFileSync(file, "", { flag: "a", mode: 0o600 });
    await syncAncestors(fileSystem, directory, made);
  } catch (error) {
    throw failed(`create "${file}"`, error);
  }
}

/** Returns `OrderedKv.problems` for a database file. */
export function folderProblems(file: string): () => Problem[] {
  // SQLite follows a symbolic link, and keeps its journals beside the target.
  const directory = dirname(resolveLinks(file));
  return () => checkPermissions(directory);
}

/**
 * Takes the same kind of lock as the write-ahead log. SQLite's own lock is not
 * enough: POSIX releases it as soon as any code in this process closes the
 * database file, for example after copying it.
 */
export async function lockDatabase(path: string): Promise<DirectoryLock> {
  await createDatabaseFile(path);
  const fileSystem = nodeFileSystem();
  const folder = `${path}.lock`;
  try {
    fileSystem.makeDirectory(folder);
    return await fileSystem.lock(folder);
  } catch (error) {
    throw failed(`lock "${folder}"`, error);
  }
}
