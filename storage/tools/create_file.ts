/**
 * Creates a file completely or not at all, and never replaces one.
 *
 * @module
 */
import fs from "node:fs";
import { dirname } from "node:path";
import { errorCode } from "../common/errors.ts";
import { nodeFileSystem } from "../node/file_system.ts";
import { ToolError } from "./tool_error.ts";

/**
 * @param write Creates and flushes the temporary file `part`.
 * @throws {ToolError} If the file exists already.
 */
export async function createFile<T>(
  file: string,
  write: (part: string) => Promise<T>,
): Promise<T> {
  if (fs.existsSync(file)) throw isThere(file);
  // Use a unique name, because another process may create the same file.
  const part = `${file}.${crypto.randomUUID()}.part`;
  try {
    const result = await write(part);
    // Create an empty file first. Renaming alone would replace a file that
    // another process has created meanwhile. A hard link would need only one
    // step, but not every file system supports hard links.
    fs.closeSync(fs.openSync(file, "wx", 0o600));
    try {
      fs.renameSync(part, file);
    } catch (error) {
      fs.rmSync(file);
      throw error;
    }
    await nodeFileSystem().syncDirectory(dirname(file));
    return result;
  } catch (error) {
    fs.rmSync(part, { force: true });
    if (errorCode(error) === "EEXIST") throw isThere(file);
    throw error;
  }
}

function isThere(file: string): ToolError {
  return new ToolError(`Cannot write "${file}": the file exists already`);
}
