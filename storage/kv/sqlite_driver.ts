/**
 * Hides the differences between SQLite drivers.
 *
 * @module
 */
import { RaftError } from "../../src/contracts/errors.ts";
import { builtinModule } from "../../src/util/runtime.ts";
import { failed } from "../common/errors.ts";
import { NO_TEMP_FOLDER } from "../node/sqlite_temp.ts";
import { fullError, lockedError } from "./errors.ts";
import { readField, type SqliteStatement } from "./sql_table.ts";

/** The part of an open database that the engine uses. All drivers have it. */
export interface SqliteDatabase {
  /** Executes statements that return nothing. */
  exec(sql: string): unknown;
  /** Compiles a statement. */
  prepare(sql: string): SqliteStatement;
  /** Closes the database and releases its locks. */
  close(): unknown;
}

/** How long a commit waits while another program writes to the database. */
export const BUSY_MS = 5_000;

/** The settings of every connection that writes. */
export const HARDEN = [
  "PRAGMA synchronous = FULL",
  // On macOS, fsync alone leaves data in the disk's cache (H129). These two
  // settings flush it, and have no effect elsewhere.
  "PRAGMA fullfsync = ON",
  "PRAGMA checkpoint_fullfsync = ON",
  // The journal is normally about 4 MiB. Truncate it after a much larger
  // commit.
  "PRAGMA journal_size_limit = 16777216",
] as const;

/** Returns a field of the first row of a query. */
export function readOne(
  database: SqliteDatabase,
  sql: string,
  field: string,
): unknown {
  return readField(readRows(database, sql)[0], field);
}

/**
 * Runs a statement to its end, and returns its rows. Deno's `exec` stops at the
 * first row, and its errors have no result code.
 */
export function readRows(database: SqliteDatabase, sql: string): unknown[] {
  const statement = database.prepare(sql);
  try {
    return statement.all();
  } finally {
    statement.finalize?.();
  }
}

/** Runs `write` in the transaction that the caller has begun, and ends it. */
export function commitOrRollBack(
  database: SqliteDatabase,
  write: () => void,
): void {
  try {
    write();
    database.exec("COMMIT");
  } catch (error) {
    try {
      database.exec("ROLLBACK");
    } catch {
      // SQLite rolls back by itself after most errors.
    }
    throw error;
  }
}

/**
 * Returns the SQLite driver of the runtime, for example to wrap it in a custom
 * driver.
 *
 * @throws {RaftError} `unsupported` if the runtime has no SQLite.
 */
export function runtimeDriver(): (path: string) => SqliteDatabase {
  const sqlite = builtinModule<typeof import("node:sqlite")>("node:sqlite");
  if (sqlite !== undefined) return (path) => new sqlite.DatabaseSync(path);
  throw new RaftError(
    "unsupported",
    "Cannot open a database: this runtime has no SQLite; pass a driver",
  );
}

/**
 * Runs `action` and converts the errors of all drivers to the same
 * `RaftError`s.
 */
export function guarded<T>(path: string, action: () => T): T {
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

/** Creates the error for a database that cannot be used. */
export function damaged(
  path: string,
  what: string,
  cause?: unknown,
): RaftError {
  const options = { file: path, offset: 0, cause };
  return new RaftError("corrupt", `Cannot read "${path}": ${what}`, options);
}

export const IOERR = 10;
export const IOERR_WRITE = 778;
/** SQLite reports this if it finds no space for the `-shm` file. */
const IOERR_SHMSIZE = 4874;

/** The result codes that the engine distinguishes, and a part of their messages. */
const PRIMARY_CODES = [
  { value: 5, name: "BUSY", text: "database is locked" },
  { value: 6, name: "LOCKED", text: "table is locked" },
  { value: 7, name: "NOMEM", text: "out of memory" },
  { value: 11, name: "CORRUPT", text: "disk image is malformed" },
  { value: 13, name: "FULL", text: "disk is full" },
  { value: 14, name: "CANTOPEN", text: "unable to open database file" },
  { value: 26, name: "NOTADB", text: "is not a database" },
] as const;

/** Returns SQLite's primary result code from any driver's error. */
export function primaryCode(error: unknown): string | undefined {
  for (const name of ["errcode", "errno"]) {
    const number = readField(error, name);
    if (number === IOERR_SHMSIZE) return "FULL";
    if (typeof number !== "number") continue;
    return PRIMARY_CODES.find(({ value }) => value === (number & 0xff))?.name;
  }
  const code = readField(error, "code");
  const [, name] = /^SQLITE_([A-Z]+)/.exec(String(code)) ?? [];
  // Some driver errors have a message, but no code.
  const message = String(readField(error, "message"));
  return name ?? PRIMARY_CODES.find(({ text }) => message.includes(text))?.name;
}

const HARMLESS_CODES = ["BUSY", "LOCKED", "NOMEM", "FULL", "CANTOPEN"];
const HARMLESS_IO_ERRORS = [
  [IOERR_WRITE, "SQLITE_IOERR_WRITE"],
  [3082, "SQLITE_IOERR_NOMEM"],
  [NO_TEMP_FOLDER, "SQLITE_IOERR_GETTEMPPATH"],
].flat();

/**
 * True if a `VACUUM` or a checkpoint that failed with this error has left the
 * stored rows intact. SQLite rolls back a failed write, and keeps the journal
 * until a checkpoint succeeds. A failed read or flush puts them in doubt (H44).
 */
export function isHarmless(error: unknown): boolean {
  return HARMLESS_CODES.includes(primaryCode(error) ?? "") ||
    ["errcode", "errno", "code"].some((name) =>
      HARMLESS_IO_ERRORS.some((code) => code === readField(error, name))
    );
}
