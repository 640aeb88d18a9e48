/**
 * Recognizes the files of the built-in key-value engines, so that a backend
 * never starts empty next to another backend's data.
 *
 * This module opens a database file only through SQLite. Closing any other
 * descriptor of the file releases this process's POSIX locks on it, which lets
 * another program delete the journal.
 *
 * @module
 */
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import type { DatabaseSync } from "node:sqlite";
import type { WalFileSystem } from "./file_system.ts";

/** The engines that keep their rows in one file, as `balsa restore` names them. */
export type DatabaseKind = "sqlite" | "deno-kv";

/** Both are SQLite databases, and these tables tell them apart. */
const TABLES: readonly (readonly [DatabaseKind, string])[] = [
  ["sqlite", "balsa_rows"],
  ["deno-kv", "migration_state"],
];
const MIN_PAGE_BYTES = 512;

/**
 * Returns the engine that a file belongs to, or `undefined` if it belongs to
 * none or cannot be read.
 */
export function findDatabaseKind(path: string): DatabaseKind | undefined {
  return findKindByLock(path) ?? findKindByTables(listTables(path));
}

/** Returns the key-value storages in a directory, or none if it cannot be listed. */
export function listDatabases(
  fileSystem: Pick<WalFileSystem, "list">,
  directory: string,
): { readonly path: string; readonly kind: DatabaseKind }[] {
  let names: readonly string[];
  try {
    names = fileSystem.list(directory);
  } catch {
    return [];
  }
  return names.filter((name) => names.includes(`${name}.lock`))
    .flatMap((name) => {
      const path = join(directory, name);
      const kind = findKindByLock(path);
      return kind === undefined ? [] : [{ path, kind }];
    });
}

/**
 * Recognizes an engine by its lock, which is a folder for SQLite and an empty
 * file for Deno KV. Checking the sizes rules out the files of other programs,
 * such as `Gemfile` and `Gemfile.lock`.
 */
function findKindByLock(path: string): DatabaseKind | undefined {
  try {
    const bytes = fileBytes(path);
    if (bytes === 0 || bytes % MIN_PAGE_BYTES !== 0) return undefined;
    const lock = fs.statSync(`${path}.lock`);
    if (lock.isDirectory()) return "sqlite";
    return lock.size === 0 ? "deno-kv" : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the engine that creates one of these tables, if any. */
export function findKindByTables(
  names: readonly string[],
): DatabaseKind | undefined {
  return TABLES.find(([, table]) => names.includes(table))?.[0];
}

/**
 * Lists the tables of a database without changing the file or its journal. The
 * list is empty if the runtime has no SQLite, or if the file cannot be read.
 */
export function listTables(path: string): string[] {
  try {
    // Do not open an empty file, because SQLite would delete its journal.
    if (fileBytes(path) === 0) return [];
    // If there is a journal, open the file read-only, because a writable
    // connection would apply and delete the journal. Otherwise, open it for
    // writing, because a read-only connection leaves an empty journal behind.
    const hasJournal = ["-wal", "-journal"].some((suffix) =>
      fs.existsSync(fs.realpathSync(path) + suffix)
    );
    const database = connect(path, hasJournal);
    try {
      return database.prepare("SELECT name FROM sqlite_schema").all()
        .map(({ name }) => `${name}`);
    } finally {
      database.close();
    }
  } catch {
    return [];
  }
}

/** Opens an existing database with the SQLite of the runtime. */
export function connect(path: string, readOnly: boolean): DatabaseSync {
  const sqlite = process.getBuiltinModule("node:sqlite");
  return new sqlite.DatabaseSync(fs.realpathSync(path), { readOnly });
}

/** Returns 0 if the path is missing or is not a file. */
export function fileBytes(path: string): number {
  if (!fs.existsSync(path)) return 0;
  const stats = fs.statSync(path);
  return stats.isFile() ? stats.size : 0;
}
