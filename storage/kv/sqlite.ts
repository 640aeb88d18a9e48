/**
 * A storage engine backed by SQLite: `node:sqlite`, or a custom driver.
 *
 * The database is in WAL mode with `synchronous=FULL`: a commit that has
 * resolved survives a power loss. A lock beside the file keeps other members
 * out, and is released when the process exits. The drivers are synchronous, so
 * a commit blocks the event loop during disk I/O. The storage in
 * `@balsa/raft/storage/wal` does not block it.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  callback,
  type OptionShape,
  parseOptions,
  text,
} from "../../src/codec/options.ts";
import { messageOf, RaftError } from "../../src/contracts/errors.ts";
import type { DirectoryLock } from "../node/lock.ts";
import type { DatabaseFiles } from "./database_files.ts";
import { closedError, lockedError } from "./errors.ts";
import { failed } from "../common/errors.ts";
import {
  ensureTempFolder,
  NO_TEMP_FOLDER,
  NO_TEMP_FOLDER_REASON,
} from "../node/sqlite_temp.ts";
import type { JournalGuard } from "./journal_guard.ts";
import type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowOperation,
  RowRange,
} from "./ordered_kv.ts";
import { pageRows } from "./paging.ts";
import { CREATE_TABLE, readField, SqlTable } from "./sql_table.ts";
import {
  BUSY_MS,
  commitOrRollBack,
  damaged,
  guarded,
  HARDEN,
  IOERR,
  IOERR_WRITE,
  isHarmless,
  primaryCode,
  readOne,
  readRows,
  runtimeDriver,
  type SqliteDatabase,
} from "./sqlite_driver.ts";

export { runtimeDriver, type SqliteDatabase };

/** Options of {@linkcode openSqliteKv}. */
export interface SqliteKvOptions {
  /**
   * Path of the database file. The file and its folder are created if they are
   * missing. A file with other data is refused. The lock is in the folder
   * `<path>.lock`.
   */
  readonly path: string;
  /**
   * Opens a database with another driver, for example `better-sqlite3`: `(path)
   * => new Database(path)`. Each call must return a new connection to `path`.
   *
   * @default {`node:sqlite`}
   */
  readonly driver?: ((path: string) => SqliteDatabase) | undefined;
}

const OPTIONS = z.strictObject(
  {
    path: text(),
    driver: z.optional(callback<(path: string) => SqliteDatabase>()),
  } satisfies OptionShape<SqliteKvOptions>,
);

/** SQLite allows values of up to 1 GB. Entries are much smaller. */
const LIMITS: KvLimits = {
  keyBytes: 1024,
  valueBytes: 64 << 20,
  batchBytes: 256 << 20,
  batchOps: 100_000,
};

const PAGE_BYTES = 4096;
/** Free pages to keep, because the log grows to 64 MiB between snapshots. */
const SPARE_PAGES = (64 << 20) / PAGE_BYTES;
/** Maximum number of pages that one step of `shrink` frees. */
const SHRINK_PAGES = (1 << 20) / PAGE_BYTES;

const IN_USE = "another program is using it. Close that program and try again";

// The locking mode stays NORMAL. EXCLUSIVE would keep the journal's index
// private to this process. If the process then lost SQLite's file lock, another
// program could open the database and corrupt it.
const SET_UP = [
  "PRAGMA busy_timeout = 0",
  // A small commit writes three whole pages, so larger pages slow it down.
  `PRAGMA page_size = ${PAGE_BYTES}`,
] as const;

/**
 * Opens a database file and takes its lock.
 *
 * @throws {RaftError} `unsupported` if the runtime has no SQLite, `locked` if
 * another process has the file open, `corrupt` if it is damaged or has lost its
 * journal, or `storageFailed`, also if the driver opens another database.
 */
export async function openSqliteKv(
  options: SqliteKvOptions,
): Promise<OrderedKv> {
  const { driver: custom, path } = parseOptions(
    "Cannot open a database",
    OPTIONS,
    options,
  );
  const driver = custom ?? runtimeDriver();
  const { dirname } = await import("node:path");
  const folder = await import("./database_folder.ts");
  const { JournalGuard, requireJournal } = await import("./journal_guard.ts");
  const { resolveDataPath } = await import("../node/data_path.ts");
  const absolute = resolveDataPath("Cannot open a database: path", path);
  const lock = await folder.lockDatabase(path);
  // Deno opens no database whose path has a symbolic link.
  const file = folder.resolveLinks(path);
  let database: SqliteDatabase | undefined;
  let journal: JournalGuard | undefined;
  try {
    return guarded(path, () => {
      requireJournal(path, custom);
      database = driver(file);
      folder.requireSameFile(path, database);
      setUp(database, path);
      ensureTempFolder(driver(file), dirname(absolute));
      const problems = folder.folderProblems(path);
      const check = folder.guardDatabase(path);
      journal = new JournalGuard(path, "sqlite", driver);
      const files = { name: path, path: absolute, problems, check, journal };
      return new SqliteKv(database, lock, files);
    });
  } catch (error) {
    try {
      database?.close();
      journal?.close();
    } finally {
      await lock.release();
    }
    throw error;
  }
}

function setUp(database: SqliteDatabase, path: string): void {
  for (const pragma of SET_UP) database.exec(pragma);
  // This mode can only be chosen before the first page is written.
  if (readCount(database, "page_count") === 0) {
    database.exec("PRAGMA auto_vacuum = INCREMENTAL");
  }
  // The file may belong to another application, so check it before the next
  // pragma modifies it.
  database.exec("BEGIN IMMEDIATE");
  const isNew = isEmpty(database, path);
  database.exec("COMMIT");
  const mode = readOne(database, "PRAGMA journal_mode = WAL", "journal_mode");
  if (mode !== "wal") {
    throw new Error(
      "Cannot use the database: it does not support WAL mode",
    );
  }
  for (const pragma of HARDEN) database.exec(pragma);
  database.exec("BEGIN IMMEDIATE");
  if (isNew) database.exec(CREATE_TABLE);
  database.exec("COMMIT");
  // A process killed after a failed flush may have left its last commit only in
  // the page cache. Without this checkpoint, a power loss would make SQLite
  // discard that commit and all later ones in the WAL (H44).
  if (!emptyJournal(database)) {
    throw lockedError(path, "another process has it open");
  }
}

/**
 * Checkpoints and truncates the journal. Returns false if another connection
 * prevents that.
 */
function emptyJournal(database: SqliteDatabase): boolean {
  return readOne(database, "PRAGMA wal_checkpoint(TRUNCATE)", "busy") === 0;
}

/**
 * True if the database is empty. A database with content but without the table
 * `balsa_rows` belongs to another application or is damaged.
 *
 * @throws {RaftError} `corrupt` in that case.
 */
function isEmpty(database: SqliteDatabase, path: string): boolean {
  const own = "SELECT name FROM sqlite_schema WHERE name = 'balsa_rows'";
  if (readOne(database, own, "name") !== undefined) return false;
  // A new database already has one page.
  if (readCount(database, "page_count") <= 1) return true;
  throw damaged(path, "the database is not empty, but is not a Balsa storage");
}

/**
 * True if more pages are free than a steady load would reuse before the next
 * compaction. Such a load needs room for a new snapshot, and for a log of up to
 * the same size.
 */
function isMostlyFree(database: SqliteDatabase): boolean {
  const free = readCount(database, "freelist_count");
  const used = readCount(database, "page_count") - free;
  return free > SPARE_PAGES + 2 * used;
}

function readCount(
  database: SqliteDatabase,
  pragma: "page_count" | "freelist_count",
): number {
  return Number(readOne(database, `PRAGMA ${pragma}`, pragma));
}

function vacuum(database: SqliteDatabase): void {
  try {
    readRows(database, "VACUUM");
  } catch (cause) {
    // On Node, an I/O error lacks its extended code only while the temporary copy
    // is built, which is before the database changes.
    if (readField(cause, "errcode") !== IOERR) throw cause;
    const message =
      "its temporary copy has an I/O error. Set SQLITE_TMPDIR to a writable folder";
    throw Object.assign(new Error(message, { cause }), {
      errcode: IOERR_WRITE,
    });
  }
}

/**
 * Returns why a purge has failed, or `undefined` if the error is to be thrown as
 * it is: the disk is full, or the rows are in doubt.
 */
function explainRefusal(error: unknown): string | undefined {
  const code = primaryCode(error);
  if (messageOf(error).includes("too many attached")) {
    return "on Deno, VACUUM needs unrestricted permissions (-A)";
  }
  if (code === "FULL" || !isHarmless(error)) return undefined;
  if (code === "BUSY") return IN_USE;
  const number = readField(error, "errcode") ?? readField(error, "errno");
  return number === NO_TEMP_FOLDER
    ? NO_TEMP_FOLDER_REASON
    : `SQLite cannot rewrite it: ${messageOf(error)}`;
}

class SqliteKv implements OrderedKv {
  readonly name: string;
  readonly path: string;
  readonly limits: KvLimits = LIMITS;
  readonly isExclusive = true;
  readonly problems: OrderedKv["problems"];
  readonly #database: SqliteDatabase;
  readonly #lock: DirectoryLock;
  /**
   * Set once most of the file is free, and cleared when no free pages remain.
   */
  #isShrinking = false;
  readonly #table: SqlTable;
  readonly #files: DatabaseFiles;
  /**
   * The error for all calls once the database is closed. The database is also
   * closed if one of its files is removed or replaced.
   */
  #refusal: RaftError | undefined;
  #isClosed = false;

  constructor(
    database: SqliteDatabase,
    lock: DirectoryLock,
    files: DatabaseFiles,
  ) {
    this.name = files.name;
    this.path = files.path;
    this.problems = files.problems;
    this.#files = files;
    this.#lock = lock;
    this.#database = database;
    this.#table = new SqlTable(this.name, (sql) => database.prepare(sql));
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    this.#requireOpen();
    return guarded(this.name, () => this.#table.get(key));
  }

  list(range: RowRange): AsyncIterable<KvRow> {
    return pageRows(range, (page) => {
      this.#requireOpen();
      return guarded(this.name, () => this.#table.page(page));
    });
  }

  async commit(
    operations: readonly RowOperation[],
    guard?: KvGuard,
  ): Promise<void> {
    this.#requireOpen();
    this.#lock.confirm();
    guarded(this.name, () => {
      this.#begin();
      commitOrRollBack(
        this.#database,
        () => this.#table.apply(operations, guard),
      );
    });
    this.#confirmFiles();
    try {
      await this.#files.journal.afterCommit();
    } catch (error) {
      throw this.#fail(error);
    }
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async shrink(): Promise<boolean> {
    this.#requireOpen();
    this.#lock.confirm();
    return guarded(this.name, () => {
      try {
        return this.#shrinkStep();
      } catch (error) {
        // The next sweep tries again.
        if (isHarmless(error)) return false;
        throw error;
      }
    });
  }

  #shrinkStep(): boolean {
    const database = this.#database;
    if (!this.#isShrinking && !isMostlyFree(database)) return false;
    // Check before the checkpoint. If the database file was replaced, the
    // journal may hold the only copy of recent writes.
    this.#confirmFiles();
    // The checkpoint removes the pages that the previous step freed from the
    // file. It also lets this step overwrite the journal from its start, so
    // the step works on a full disk.
    readRows(database, "PRAGMA wal_checkpoint(RESTART)");
    const free = readCount(database, "freelist_count");
    readRows(database, `PRAGMA incremental_vacuum(${SHRINK_PAGES})`);
    this.#isShrinking = readCount(database, "freelist_count") < free;
    return this.#isShrinking;
  }

  /** Rewrites the file, because even `secure_delete` leaves copies of moved rows. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async purge(): Promise<void> {
    this.#requireOpen();
    this.#lock.confirm();
    const refusal = guarded(this.name, () => {
      try {
        vacuum(this.#database);
        // Check before the checkpoint. If the database file was replaced, the
        // journal may hold the only copy of recent writes.
        this.#confirmFiles();
        return emptyJournal(this.#database) ? undefined : { reason: IN_USE };
      } catch (cause) {
        const reason = explainRefusal(cause);
        if (reason === undefined) throw cause;
        return { reason, cause };
      }
    });
    this.#confirmFiles();
    if (refusal === undefined) return;
    const message = `Cannot purge "${this.name}": ${refusal.reason}`;
    throw new RaftError("unsupported", message, { cause: refusal.cause });
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    try {
      this.#disconnect(closedError(this.name));
    } finally {
      await this.#lock.release();
    }
  }

  #confirmFiles(): void {
    try {
      this.#files.check();
    } catch (error) {
      throw this.#fail(error);
    }
  }

  /** Closes the database, and returns the error for this call and later ones. */
  #fail(cause: unknown): RaftError {
    const error = failed(`use "${this.name}"`, cause);
    this.#disconnect(error);
    return error;
  }

  #disconnect(refusal: RaftError): void {
    if (this.#refusal !== undefined) return;
    this.#refusal = refusal;
    guarded(this.name, () => {
      this.#table.finalize();
      this.#database.close();
      this.#files.journal.close();
    });
  }

  /**
   * Begins the transaction of a commit, and waits if another program is
   * writing. No other operation waits, because waiting blocks the event loop.
   */
  #begin(): void {
    try {
      this.#database.exec("BEGIN IMMEDIATE");
    } catch (error) {
      if (primaryCode(error) !== "BUSY") throw error;
      this.#database.exec(`PRAGMA busy_timeout = ${BUSY_MS}`);
      try {
        this.#database.exec("BEGIN IMMEDIATE");
      } finally {
        this.#database.exec("PRAGMA busy_timeout = 0");
      }
    }
  }

  #requireOpen(): void {
    if (this.#refusal !== undefined) throw this.#refusal;
  }
}
