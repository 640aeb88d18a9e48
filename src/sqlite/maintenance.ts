/**
 * Operations on a whole copy of the database.
 *
 * @module
 */
import { existsSync, truncateSync } from "node:fs";
import { backup, DatabaseSync } from "node:sqlite";
import { createSpaceReader } from "../../storage/node/disk_space.ts";
import type { Connection } from "./connection.ts";
import { findDefects } from "./defects.ts";

const readSpace = createSpaceReader();

/** For each table without an index: a statement that adds an empty one. */
const EMPTY_INDEXES = `
  SELECT format('CREATE INDEX "balsa_vacuum_%w" ON "%w" ("%w") WHERE 0',
    t.name, t.name, (SELECT name FROM pragma_table_xinfo(t.name))),
    format('DROP INDEX "balsa_vacuum_%w"', t.name)
  FROM pragma_table_list t
  WHERE schema = 'main' AND type = 'table' AND name NOT GLOB 'sqlite_*'
    AND NOT EXISTS (SELECT 1 FROM pragma_index_list(t.name))`;

/** Keeps all rowids. SQLite would renumber those of a table without an index. */
export function vacuum(connection: Connection): void {
  const indexes = connection.query(EMPTY_INDEXES) as [string, string][];
  for (const [create] of indexes) connection.control(create);
  connection.control("VACUUM");
  for (const [, drop] of indexes) connection.control(drop);
}

/**
 * Lets a round use half of the free disk space, so that an endless insert
 * fails before Raft's log does. A member could not store a larger round anyway.
 */
export function limitGrowth(connection: Connection, path: string): void {
  const sizes = "SELECT * FROM pragma_page_count, pragma_page_size";
  const [count = 0, pageBytes = 1] = connection.control(sizes).map(Number);
  try {
    const { freeBytes, totalBytes } = readSpace(path);
    // Some FUSE file systems report no size.
    if (totalBytes === 0) return;
    const limit = count + Math.ceil(freeBytes / 2 / pageBytes);
    connection.control(`PRAGMA max_page_count = ${Math.min(limit, 2 ** 31)}`);
  } catch {
    // The member reports a disk that it cannot measure as `diskUnmonitored`.
  }
}

/** Replaces the empty copy at `target` with an SQLite file. */
export async function importFile(
  path: string,
  target: string,
  copy: { connect(): Connection; disconnect(): void },
): Promise<void> {
  const clear = () => {
    copy.disconnect();
    truncateSync(target);
  };
  if (!existsSync(path)) {
    throw new Error("The file does not exist. Copy it to every member");
  }
  const source = new DatabaseSync(path, { readOnly: true });
  try {
    if (source.prepare("SELECT 1 FROM sqlite_schema").all().length === 0) {
      throw new Error(
        "The file has no tables. If you copied it without its -wal file, use .backup in the sqlite3 shell instead",
      );
    }
    clear();
    // Unlike a file copy, a backup includes the content of the source's WAL.
    await backup(source, target);
    // The checks need the program's functions and extensions.
    const connection = copy.connect();
    const [result] = connection.control("PRAGMA quick_check(1)");
    if (result !== "ok") throw new Error(`The file is damaged: ${result}`);
    // Many files have broken foreign keys, which a migration can repair.
    connection.begin({ foreignKeys: false });
    const [defect] = findDefects(connection).values();
    if (defect !== undefined) throw defect;
  } catch (error) {
    clear();
    throw error;
  } finally {
    source.close();
  }
}
