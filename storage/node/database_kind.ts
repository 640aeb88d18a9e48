/**
 * Recognizes the files of the built-in key-value engines, so that no storage
 * starts empty beside the data of another.
 *
 * @module
 */
import { join } from "node:path";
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

/** Returns the key-value storages in a directory, or none if it cannot be listed. */
export async function listDatabases(
  fileSystem: WalFileSystem,
  directory: string,
): Promise<{ readonly path: string; readonly kind: DatabaseKind }[]> {
  let names: readonly string[];
  try {
    names = fileSystem.list(directory);
  } catch {
    return [];
  }
  const found = [];
  // Only a storage has this lock. Reading one of the application's own databases
  // would release SQLite's lock on it.
  for (const name of names.filter((name) => names.includes(`${name}.lock`))) {
    const path = join(directory, name);
    const kind = await findDatabaseKind(fileSystem, path);
    if (kind !== undefined) found.push({ path, kind });
  }
  return found;
}
