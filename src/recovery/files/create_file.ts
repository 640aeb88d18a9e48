/**
 * Creates a file atomically, and never overwrites an existing file.
 *
 * @module
 */
import fs from "node:fs";
import { dirname } from "node:path";
import { errorCode } from "../../../storage/common/errors.ts";
import {
  nodeFileSystem,
  removePath,
  renamePath,
} from "../../../storage/node/file_system.ts";
import { ToolError } from "../tool_error.ts";

/**
 * @param write Creates and flushes the temporary file `part`.
 * @throws {ToolError} If the file exists already.
 */
export async function createFile<T>(
  file: string,
  write: (part: string) => Promise<T>,
): Promise<T> {
  if (fs.existsSync(file)) throw existsError(file);
  // Use a unique name, because another process may create the same file.
  const part = `${file}.${crypto.randomUUID()}.part`;
  try {
    const result = await write(part);
    // Reserve the name first, because a rename would overwrite a file created
    // concurrently. A hard link would do both in one step, but not every file
    // system has them.
    fs.closeSync(fs.openSync(file, "wx", 0o600));
    try {
      await renamePath(part, file);
    } catch (error) {
      await removePath(file);
      throw error;
    }
    await nodeFileSystem().syncDirectory(dirname(file));
    return result;
  } catch (error) {
    await removePath(part);
    if (errorCode(error) === "EEXIST") throw existsError(file);
    throw error;
  }
}

function existsError(file: string): ToolError {
  return new ToolError(`Cannot write "${file}": the file already exists`);
}
