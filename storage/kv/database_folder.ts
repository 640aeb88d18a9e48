/**
 * Creates a database file and its folder, and locks it. The engines load this
 * module on demand, so that `storage/kv` also runs without `node:` modules.
 *
 * @module
 */
import { existsSync, readdirSync, statSync, writeFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { actionError, RaftError } from "../../src/contracts/errors.ts";
import type { Problem } from "../../src/contracts/problems.ts";
import {
  type DatabaseKind,
  fileBytes,
  findKindByTables,
  listDatabases,
  listTables,
} from "../node/database_kind.ts";
import {
  checkPermissions,
  nodeFileSystem,
  resolveLinks,
  syncAncestors,
} from "../node/file_system.ts";
import { type FileCheck, pinFile, watchFolders } from "../node/file_guard.ts";
import type { DirectoryLock } from "../node/lock.ts";
import { failed } from "../common/errors.ts";
import { readOne, type SqliteDatabase } from "./sqlite_driver.ts";

export { resolveLinks };

/**
 * Creates a missing file and its folder, and makes the folder durable. A power
 * loss could otherwise remove it along with all its commits (H51).
 *
 * @throws {RaftError} `storageFailed`, `corrupt` if only the file's journal is
 * there, or `identityMismatch` if the member's data is probably in another kind
 * of storage.
 */
export async function createDatabaseFile(
  file: string,
  kind: DatabaseKind,
): Promise<void> {
  if (file === ":memory:") throw notOpened(file);
  const fileSystem = nodeFileSystem();
  // For an existing file, this finds only a log that was restored in its place.
  const place = existsSync(file) ? file : dirname(resolve(file));
  if (holdsLog(place)) {
    throw wrongKind(file, `"${place}" holds a write-ahead log`);
  }
  const other = listDatabases(fileSystem, place)
    .find((database) => database.kind !== kind);
  if (other) {
    throw wrongKind(file, `"${other.path}" is a ${other.kind} storage`);
  }
  try {
    const directory = dirname(resolve(file));
    if (isFolder(directory) === false) {
      throw new Error(
        `"${directory}" is a file, but must be the folder that contains the database`,
      );
    }
    if (isFolder(file)) {
      throw new Error("The path is a folder, but must be a file");
    }
    // The SQLite engine's lock is a folder, and the Deno KV engine's is a file.
    if (isFolder(`${file}.lock`) === (kind !== "sqlite")) {
      const other = kind === "sqlite" ? "deno-kv" : "sqlite";
      throw wrongKind(
        file,
        `"${file}.lock" belongs to a ${other} storage`,
      );
    }
    requireNoOrphanedJournal(resolveLinks(file));
    // Check the kind before the lock is created. Afterwards, the lock would
    // make any file look like a storage of this kind.
    if (!existsSync(`${file}.lock`)) requireKind(file, kind);
    const made = fileSystem.makeDirectory(directory);
    // SQLite would make the file world-readable. Its journals inherit this
    // mode.
    if (!existsSync(file)) writeFileSync(file, "", { flag: "a", mode: 0o600 });
    await syncAncestors(fileSystem, directory, made);
  } catch (error) {
    throw failed(`create "${file}"`, error);
  }
}

/**
 * Rejects a journal whose database is missing or empty. SQLite would delete
 * that journal, although it may hold every write.
 */
function requireNoOrphanedJournal(file: string): void {
  const journal = `${file}-wal`;
  if (fileBytes(file) > 0 || fileBytes(journal) === 0) return;
  throw new RaftError(
    "corrupt",
    `Cannot open "${file}": it is missing or empty, but its journal "${journal}" holds writes. Put the database back, or move the journal along with it: "old.db" needs "old.db-wal". Delete the journal only if you no longer need that database`,
    { file: journal, offset: 0 },
  );
}

/** Returns `undefined` if the path does not exist. */
function isFolder(path: string): boolean | undefined {
  return existsSync(path) ? statSync(path).isDirectory() : undefined;
}

function holdsLog(directory: string): boolean {
  return existsSync(join(directory, "identity")) &&
    readdirSync(directory).some((name) => name.endsWith(".wal"));
}

/**
 * @throws {RaftError} `identityMismatch` if the file belongs to the other engine,
 * or `corrupt` if it belongs to another application.
 */
export function requireKind(file: string, kind: DatabaseKind): void {
  const tables = listTables(file);
  const found = findKindByTables(tables);
  if (found === kind || tables.length === 0) return;
  if (found !== undefined) throw wrongKind(file, `it is a ${found} storage`);
  throw new RaftError(
    "corrupt",
    `Cannot read "${file}": the database is not empty, but is not a Balsa storage`,
    { file, offset: 0 },
  );
}

function wrongKind(file: string, why: string): RaftError {
  return actionError(
    "identityMismatch",
    `Cannot open "${file}"`,
    `${why}. Use that storage or another folder. If it was restored by mistake, move it aside and restore again with this member's --storage`,
    { file },
  );
}

/** @throws {RaftError} `storageFailed` unless `database` uses the file at `path`. */
export function requireSameFile(path: string, database: SqliteDatabase): void {
  const opened = String(readOne(database, "PRAGMA database_list", "file"));
  const [wanted, found] = [path, opened].map((file) =>
    statSync(file, { bigint: true, throwIfNoEntry: false })
  );
  if (found?.ino !== wanted?.ino || found?.dev !== wanted?.dev) {
    throw notOpened(path);
  }
}

function notOpened(path: string): RaftError {
  return new RaftError(
    "storageFailed",
    `Cannot open "${path}": the engine would keep its data in memory or in another file. Use the plain path of a file. For Deno KV, also unset DENO_KV_DB_MODE and DENO_KV_PATH_PREFIX`,
    { file: path },
  );
}

/**
 * Returns a check that an open database and its journal are still in place.
 *
 * If the check fails, the engine must close the database at once. A removed
 * journal exists only while its descriptor is open, and closing the database
 * copies the journal into it. If the database itself is gone, SQLite touches
 * neither file.
 *
 * @throws {RaftError} `storageFailed` if there is no journal, which means that
 * the engine has opened something else.
 */
export function guardDatabase(path: string): FileCheck {
  const given = resolve(path);
  const file = resolveLinks(given);
  if (!existsSync(`${file}-wal`)) throw notOpened(path);
  const advice =
    "Put it back beside its -wal file and restart, or replace the member if it is gone";
  // If a symbolic link replaced the file, a restart would look for the journal
  // beside the link's target.
  const checks = [pinFile(file, { advice, followsLinks: false })];
  if (given !== file) checks.push(pinFile(given, { advice }));
  // The `-shm` file matters too: if it is removed, another program builds its
  // own index of the journal, and checkpoints from stale data. A custom driver
  // may keep that index elsewhere.
  for (const path of [`${file}-wal`, `${file}-shm`].filter(existsSync)) {
    checks.push(pinFile(path, {
      followsLinks: false,
      advice:
        "Restart the member. Programs such as sqlite3 remove this file if the member's own process has read or copied the database, so take a backup instead",
    }));
  }
  return watchFolders([dirname(given), dirname(file)], () => {
    for (const check of checks) check();
  });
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
  await createDatabaseFile(path, "sqlite");
  const fileSystem = nodeFileSystem();
  const folder = resolve(`${path}.lock`);
  try {
    fileSystem.makeDirectory(folder);
    return await fileSystem.lock(folder);
  } catch (error) {
    throw failed(`lock "${folder}"`, error);
  }
}
