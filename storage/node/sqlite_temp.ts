/**
 * Gives SQLite a folder for the temporary files of `VACUUM`, large sorts and
 * statement journals. A container with a read-only root may have none.
 *
 * @module
 */
import { quoteText } from "../../src/codec/sql_text.ts";

/** The result code `SQLITE_IOERR_GETTEMPPATH`. */
export const NO_TEMP_FOLDER = 6410;
/** Describes {@linkcode NO_TEMP_FOLDER}, which SQLite calls a disk I/O error. */
export const NO_TEMP_FOLDER_REASON =
  "SQLite has no folder for temporary files. Set SQLITE_TMPDIR to a writable folder";

/** Overflows the cache, so that SQLite has to create a temporary file. */
const PROBE = `PRAGMA temp.cache_size = 1;
  CREATE TEMP TABLE balsa_probe AS SELECT zeroblob(131072)`;

/**
 * Makes SQLite use `folder` if it cannot write temporary files anywhere else. The
 * setting applies to the whole process. `temp_store = MEMORY` would not, but
 * `VACUUM` would then need memory for the whole database.
 *
 * @param connection A new connection, which this function closes.
 */
export function ensureTempFolder(
  connection: { exec(sql: string): unknown; close(): unknown },
  folder: string,
): void {
  const succeeds = (sql: string) => {
    try {
      connection.exec(sql);
      return true;
    } catch {
      return false;
    }
  };
  // If both fail, so do the statements that need such a file.
  if (!succeeds(PROBE)) {
    succeeds(`PRAGMA temp_store_directory = ${quoteText(folder)}`);
  }
  connection.close();
}
