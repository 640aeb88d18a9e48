/**
 * Opens and replaces the files of the built-in key-value engines.
 *
 * @module
 */
import fs from "node:fs";
import { dirname, resolve } from "node:path";
import { lockDatabase } from "../../../storage/kv/database_folder.ts";
import { lockDenoKv, openDenoKv } from "../../../storage/kv/deno.ts";
import { readDeployment } from "../../../storage/kv/identity.ts";
import { KvStorage } from "../../../storage/kv/kv_storage.ts";
import { openSqliteKv } from "../../../storage/kv/sqlite.ts";
import {
  type DatabaseKind,
  findDatabaseKind,
} from "../../../storage/node/database_kind.ts";
import {
  nodeFileSystem,
  removePath,
  renamePath,
  resolveLinks,
  syncFile,
} from "../../../storage/node/file_system.ts";
import type { Storage } from "../../contracts/storage.ts";
import { createFile } from "./create_file.ts";
import { openReadOnly } from "./data_directory.ts";
import { type NewStorage, writeStorage } from "../groups/write_storage.ts";
import { copyOwnership } from "./file_owner.ts";
import { keptName, type Replacement } from "./replace_directory.ts";
import { openSource, type Source } from "../groups/source.ts";
import { ToolError } from "../tool_error.ts";

/** The files that the engines keep beside a database. */
const SUFFIXES = ["-wal", "-shm", ".lock"];

const ENGINES = {
  "sqlite": {
    open: (path: string) => openSqliteKv({ path }),
    lock: lockDatabase,
  },
  "deno-kv": { open: openDenoKv, lock: lockDenoKv },
} satisfies Record<DatabaseKind, unknown>;

/** Returns the storage of a database file, which need not exist. */
export function databaseStorage(kind: DatabaseKind, path: string): Storage {
  return new KvStorage({ open: () => ENGINES[kind].open(path) });
}

/**
 * Opens a data directory or a database file, without changing its groups. Only a
 * directory can be opened while its member runs.
 *
 * @throws {RangeError} If the path is neither.
 * @throws {RaftError} If it cannot be opened.
 */
export async function openPath(given: string): Promise<Source> {
  const path = resolve(given);
  const kind = findDatabaseKind(path);
  if (kind === undefined) return await openReadOnly(path);
  const file = resolveLinks(path);
  const kv = await ENGINES[kind].open(file);
  try {
    copyOwnership(`${file}.lock`, file);
    const deployment = await readDeployment(kv);
    if (deployment === undefined) {
      throw new RangeError(`Cannot use "${path}": no member has used it`);
    }
    const storage = new KvStorage({ open: () => Promise.resolve(kv) });
    return await openSource({ storage, deployment }, path);
  } catch (error) {
    await kv.close();
    throw error;
  }
}

/**
 * Creates a database beside the old one, and swaps the two in one step. The old
 * file is kept under another name.
 *
 * @param prepare Called with the old database, while it is locked.
 */
export async function replaceDatabase(
  kind: DatabaseKind,
  given: string,
  prepare: (old: Source) => NewStorage,
): Promise<Replacement> {
  const path = resolveLinks(given);
  const part = `${path}.part`;
  const old = await openPath(path);
  let storageId: string;
  try {
    const next = prepare(old);
    await removeDatabase(part);
    const storage = databaseStorage(kind, part);
    storageId = await writeStorage(storage, next).catch(async (error) => {
      await removeDatabase(part);
      throw error;
    });
  } finally {
    await old.storage.close();
  }
  // An open database has a journal, which must not end up beside the new file.
  const lock = await ENGINES[kind].lock(path);
  try {
    if ([path, part].some((file) => fs.existsSync(`${file}-wal`))) {
      throw new ToolError(`Cannot replace "${path}": it is in use`);
    }
    const kept = `${path}.${keptName("force")}`;
    copyOwnership(part, path);
    await duplicate(path, kept);
    await nodeFileSystem().syncDirectory(dirname(path));
    await renamePath(part, path);
    await nodeFileSystem().syncDirectory(dirname(path));
    return { storageId, kept };
  } finally {
    await removeDatabase(part);
    await lock.release();
  }
}

/**
 * Links or copies a closed database to `kept`. It is not renamed, because a
 * crash could then leave no file at `path`.
 */
async function duplicate(path: string, kept: string): Promise<void> {
  try {
    fs.linkSync(path, kept);
  } catch {
    // Not every file system has hard links.
    await createFile(kept, async (part) => {
      await fs.promises.copyFile(path, part);
      await syncFile(part);
    });
    copyOwnership(kept, path);
  }
}

async function removeDatabase(path: string): Promise<void> {
  for (const suffix of ["", ...SUFFIXES]) await removePath(path + suffix);
}
