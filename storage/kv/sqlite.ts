/**
 * A storage engine backed by SQLite: `node:sqlite` on Deno and on Node 22.13 or
 * later, `bun:sqlite` on Bun, or a custom driver.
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
import { builtinModule } from "../../src/util/runtime.ts";
import type { FileCheck } from "../node/file_guard.ts";
import type { DirectoryLock } from "../node/lock.ts";
import { closedError, fullError, lockedError } from "./errors.ts";
import { isFlushDurable } from "../common/durability.ts";
import { failed } from "../common/errors.ts";
import type {
  KvGuard,
  KvLimits,
  KvRow,
  OrderedKv,
  RowOperation,
  RowRange,
} from "./ordered_kv.ts";
import { pageRows } from "./paging.ts";
import {
  CREATE_TABLE,
  readField,
  type SqliteStatement,
  SqlTable,
} from "./sql_table.ts";

/** The part of an open database that the engine uses. All drivers have it. */
export interface SqliteDatabase {
  /** Executes statements that return nothing. */
  exec(sql: string): unknown;
  /** Compiles a statement. */
  prepare(sql: string): SqliteStatement;
  /** Closes the database and releases its locks. */
  close(): unknown;
}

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
   * => new Database(path)`.
   *
   * @default {`bun:sqlite` or `node:sqlite`}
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

/** How long a commit waits while another program writes to the database. */
const BUSY_MS = 5_000;

// The locking mode stays NORMAL. EXCLUSIVE would keep the journal's index
// private to this process. If the process then lost SQLite's file lock, another
// program could open the database and corrupt it.
const SET_UP = [
  "PRAGMA busy_timeout = 0",
  // A small commit writes three whole pages, so larger pages slow it down.
  `PRAGMA page_size = ${PAGE_BYTES}`,
] as const;

const HARDEN = [
  "PRAGMA synchronous = FULL",
  // On macOS, fsync alone leaves data in the disk's cache (H129). These two
  // settings flush it, and have no effect elsewhere.
  "PRAGMA fullfsync = ON",
  "PRAGMA checkpoint_fullfsync = ON",
  // The journal is normally about 4 MiB. Truncate it after a much larger
  // commit.
  "PRAGMA journal_size_limit = 16777216",
] as const;

/**
 * Opens a database file and takes its lock.
 *
 * @throws {RaftError} `unsupported` if the runtime has no SQLite, `locked` if
 * another process has the file open, `corrupt`, or `storageFailed`.
 */
export async function openSqliteKv(
  options: SqliteKvOptions,
): Promise<OrderedKv> {
  const { driver = runtimeDriver(), path } = parseOptions(
    "Cannot open a database",
    OPTIONS,
    options,
  );
  const folder = path === ":memory:"
    ? undefined
    : await import("./database_folder.ts");
  const lock = await folder?.lockDatabase(path);
  let database: SqliteDatabase | undefined;
  try {
    return guarded(path, () => {
      database = driver(path);
      setUp(database, path);
      const problems = folder?.folderProblems(path);
      const checkFiles = folder?.guardDatabase(path);
      return new SqliteKv(database, path, lock, problems, checkFiles);
    });
  } catch (error) {
    try {
      database?.close();
    } finally {
      await lock?.release();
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

/** Returns a field of the first row of a query. */
function readOne(
  database: SqliteDatabase,
  sql: string,
  field: string,
): unknown {
  const statement = database.prepare(sql);
  const row = statement.get();
  statement.finalize?.();
  return readField(row, field);
}

class SqliteKv implements OrderedKv {
  readonly name: string;
  readonly limits: KvLimits = LIMITS;
  readonly isExclusive = true;
  readonly isDurable = isFlushDurable();
  readonly problems: OrderedKv["problems"];
  readonly #database: SqliteDatabase;
  readonly #lock: DirectoryLock | undefined;
  /**
   * Set once most of the file is free, and cleared when no free pages remain.
   */
  #isShrinking = false;
  readonly #table: SqlTable;
  readonly #checkFiles: FileCheck | undefined;
  /**
   * The error for all calls once the database is closed. The database is also
   * closed if one of its files is removed or replaced.
   */
  #refusal: RaftError | undefined;
  #isClosed = false;

  constructor(
    database: SqliteDatabase,
    path: string,
    lock: DirectoryLock | undefined,
    problems: OrderedKv["problems"],
    checkFiles: FileCheck | undefined,
  ) {
    this.#checkFiles = checkFiles;
    this.problems = problems;
    this.name = path;
    this.#lock = lock;
    this.#database = database;
    this.#table = new SqlTable(path, (sql) => database.prepare(sql));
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

  // deno-lint-ignore require-await -- a rejection, never a throw
  async commit(
    operations: readonly RowOperation[],
    guard?: KvGuard,
  ): Promise<void> {
    this.#requireOpen();
    this.#lock?.confirm();
    guarded(this.name, () => {
      this.#begin();
      try {
        this.#table.apply(operations, guard);
        this.#database.exec("COMMIT");
      } catch (error) {
        this.#rollBack();
        throw error;
      }
    });
    this.#confirmFiles();
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async shrink(): Promise<boolean> {
    this.#requireOpen();
    this.#lock?.confirm();
    const database = this.#database;
    return guarded(this.name, () => {
      if (!this.#isShrinking && !isMostlyFree(database)) return false;
      // Check before the checkpoint. If the database file was replaced, the
      // journal may hold the only copy of recent writes.
      this.#confirmFiles();
      // The checkpoint removes the pages that the previous step freed from the
      // file. It also lets this step overwrite the journal from its start, so
      // the step works on a full disk.
      database.exec("PRAGMA wal_checkpoint(RESTART)");
      const free = readCount(database, "freelist_count");
      // The statement yields a row per page, and Deno's `exec` stops at the first.
      const sql = `PRAGMA incremental_vacuum(${SHRINK_PAGES})`;
      const statement = database.prepare(sql);
      try {
        statement.all();
      } catch (error) {
        // Another program is writing. The next sweep tries again.
        if (primaryCode(error) === "BUSY") return false;
        throw error;
      } finally {
        statement.finalize?.();
      }
      this.#isShrinking = readCount(database, "freelist_count") < free;
      return this.#isShrinking;
    });
  }

  /** Rewrites the file, because even `secure_delete` leaves copies of moved rows. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async purge(): Promise<void> {
    this.#requireOpen();
    this.#lock?.confirm();
    const inUse = () =>
      new RaftError(
        "unsupported",
        `Cannot purge "${this.name}": another program is using it. Close that program and try again`,
      );
    guarded(this.name, () => {
      try {
        this.#database.exec("VACUUM");
      } catch (cause) {
        if (primaryCode(cause) === "BUSY") throw inUse();
        if (!messageOf(cause).includes("too many attached")) throw cause;
        const message =
          `Cannot purge "${this.name}": on Deno, VACUUM needs unrestricted permissions (-A)`;
        throw new RaftError("unsupported", message, { cause });
      }
      // Check before the checkpoint. If the database file was replaced, the
      // journal may hold the only copy of recent writes.
      this.#confirmFiles();
      if (!emptyJournal(this.#database)) throw inUse();
    });
    this.#confirmFiles();
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    try {
      this.#disconnect(closedError(this.name));
    } finally {
      await this.#lock?.release();
    }
  }

  #confirmFiles(): void {
    try {
      this.#checkFiles?.();
    } catch (error) {
      this.#disconnect(failed(`use "${this.name}"`, error));
      throw this.#refusal;
    }
  }

  #disconnect(refusal: RaftError): void {
    if (this.#refusal !== undefined) return;
    this.#refusal = refusal;
    guarded(this.name, () => {
      this.#table.finalize();
      this.#database.close();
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

  #rollBack(): void {
    try {
      this.#database.exec("ROLLBACK");
    } catch {
      // SQLite rolls back by itself after most errors.
    }
  }

  #requireOpen(): void {
    if (this.#refusal !== undefined) throw this.#refusal;
  }
}

/**
 * Returns the SQLite driver of the runtime, for example to wrap it in a custom
 * driver.
 *
 * @throws {RaftError} `unsupported` if the runtime has no SQLite.
 */
export function runtimeDriver(): (path: string) => SqliteDatabase {
  for (const [module, name] of DRIVERS) {
    const found = readField(builtinModule(module), name);
    if (typeof found === "function") {
      return (path) => Reflect.construct(found, [path]);
    }
  }
  throw new RaftError(
    "unsupported",
    "Cannot open a database: this runtime has no SQLite; use a newer runtime or pass a driver",
  );
}

const DRIVERS = [
  ["bun:sqlite", "Database"],
  ["node:sqlite", "DatabaseSync"],
] as const;

/**
 * Runs `action` and converts the errors of all drivers to the same
 * `RaftError`s.
 */
function guarded<T>(path: string, action: () => T): T {
  try {
    return action();
  } catch (error) {
    switch (primaryCode(error)) {
      case "BUSY":
      case "LOCKED":
        throw lockedError(path, "another process has it open");
      case "CORRUPT":
      case "NOTADB":
        throw damaged(path, "SQLite reports that it is damaged", error);
      case "FULL":
        throw fullError(path, error);
      default:
        throw failed(`use "${path}"`, error);
    }
  }
}

function damaged(path: string, what: string, cause?: unknown): RaftError {
  const options = { file: path, offset: 0, cause };
  return new RaftError("corrupt", `Cannot read "${path}": ${what}`, options);
}

/** SQLite reports this if it finds no space for the `-shm` file. */
const IOERR_SHMSIZE = 4874;

const PRIMARY_CODES: ReadonlyMap<number, string> = new Map([
  [5, "BUSY"],
  [6, "LOCKED"],
  [11, "CORRUPT"],
  [13, "FULL"],
  [26, "NOTADB"],
]);

/** Returns SQLite's primary result code from any driver's error. */
function primaryCode(error: unknown): string | undefined {
  for (const name of ["errcode", "errno"]) {
    const number = readField(error, name);
    if (number === IOERR_SHMSIZE) return "FULL";
    if (typeof number === "number") return PRIMARY_CODES.get(number & 0xff);
  }
  const code = readField(error, "code");
  const [, name] = /^SQLITE_([A-Z]+)/.exec(String(code)) ?? [];
  // Some driver errors have a message, but no code.
  const message = String(readField(error, "message"));
  return name ?? MESSAGES.find(([text]) => message.includes(text))?.[1];
}

const MESSAGES = [
  ["database is locked", "BUSY"],
  ["disk image is malformed", "CORRUPT"],
  ["disk is full", "FULL"],
  ["is not a database", "NOTADB"],
] as const;
