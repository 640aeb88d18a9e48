/**
 * Creates the folder of a database file.
 *
 * @module
 */
import { dirname, resolve } from "node:path";
import { nodeFileSystem, syncAbove } from "../node/file_system.ts";
import { failed } from "../common/errors.ts";

/**
 * Creates the folder of a file if it is missing, and makes it durable. A power
 * loss could otherwise remove the folder with all commits in it (H51).
 *
 * @throws {RaftError} `storageFailed`.
 */
export async function makeFolderOf(file: string): Promise<void> {
  const fileSystem = nodeFileSystem();
  try {
    const directory = dirname(resolve(file));
    const made = fileSystem.makeDirectory(directory);
    await syncAbove(fileSystem, directory, made);
  } catch (error) {
    throw failed(`create the folder of "${file}"`, error);
  }
}
