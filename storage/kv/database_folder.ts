/**
 * Creates the folder of a database file, and locks the file. The engines load
 * this module on demand, so that `storage/kv` also runs without `node:` modules.
 *
 * @module
 */
import { dirname, resolve } from "node:path";
import { nodeFileSystem, syncAncestors } from "../node/file_system.ts";
import type { DirectoryLock } from "../node/lock.ts";
import { failed } from "../common/errors.ts";

/**
 * Creates the folder of a file if it is missing, and makes it durable. A power
 * loss could otherwise remove the folder with all commits in it (H51).
 *
 * @throws {RaftError} `storageFailed`.
 */
export async function makeParentFolder(file: string): Promise<void> {
  const fileSystem = nodeFileSystem();
  try {
    const directory = dirname(resolve(file));
    const made = fileSystem.makeDirectory(directory);
    await syncAncestors(fileSystem, directory, made);
  } catch (error) {
    throw failed(`create the folder of "${file}"`, error);
  }
}

/**
 * Takes the same kind of lock as the write-ahead log. SQLite's own lock is not
 * enough: POSIX releases it as soon as any code in this process closes the
 * database file, for example after copying it.
 */
export async function lockDatabase(path: string): Promise<DirectoryLock> {
  await makeParentFolder(path);
  const fileSystem = nodeFileSystem();
  const folder = `${path}.lock`;
  try {
    fileSystem.makeDirectory(folder);
    return await fileSystem.lock(folder);
  } catch (error) {
    throw failed(`lock "${folder}"`, error);
  }
}
