/**
 * Recognizes the files of the built-in key-value engines, so that no storage
 * starts empty beside the data of another.
 *
 * @module
 */
import { viewOf } from "../../src/util/bytes.ts";
import { readFully, type WalFileSystem } from "./file_system.ts";

/** The engines that keep their rows in one file, as `balsa restore` names them. */
export type DatabaseKind = "sqlite" | "deno-kv";

/** Both are SQLite databases, and these tables tell them apart. */
const TABLES: readonly (readonly [DatabaseKind, string])[] = [
  ["sqlite", "balsa_rows"],
  ["deno-kv", "migration_state"],
];
const MAGIC = "SQLite format 3\0";
const PAGE_SIZE_AT = 16;
const MAX_PAGE_BYTES = 32 << 10;

/**
 * Reads the schema on the first page of a file. Returns `undefined` for any other
 * file, and for a path that cannot be read.
 */
export async function findDatabaseKind(
  fileSystem: WalFileSystem,
  path: string,
): Promise<DatabaseKind | undefined> {
  try {
    const file = fileSystem.open(path, "read");
    const buffer = new Uint8Array(MAX_PAGE_BYTES);
    const start = await readFully(fileSystem, file, buffer, 0)
      .finally(() => fileSystem.close(file));
    const pageBytes = viewOf(start).getUint16(PAGE_SIZE_AT);
    const page = new TextDecoder().decode(start.subarray(0, pageBytes));
    if (!page.startsWith(MAGIC)) return undefined;
    return TABLES.find(([, table]) => page.includes(table))?.[0];
  } catch {
    return undefined;
  }
}
