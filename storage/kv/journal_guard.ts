/**
 * Marks a database file for as long as it needs its journal, so that opening it
 * without that journal fails instead of losing the latest commits (H144).
 *
 * The mark is a number in the file's header (`user_version`) that exceeds the
 * number in the table `balsa_journal`. No commit ever has that state. It exists
 * only in the main file, after a checkpoint that has copied the header but not
 * the table. Any program that merges the whole journal therefore clears the
 * mark, whenever the member was killed.
 *
 * SQLite's automatic checkpoints clear it too. The next commit then restarts
 * the journal, and is acknowledged only once the mark is back.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import fs from "node:fs";
import { RaftError } from "../../src/contracts/errors.ts";
import {
  connect,
  type DatabaseKind,
  fileBytes,
} from "../node/database_kind.ts";
import { isMacOs } from "../node/drive_cache.ts";
import { resolveLinks, syncFile } from "../node/file_system.ts";
import { requireSameFile } from "./database_folder.ts";
import { readField } from "./sql_table.ts";
import {
  BUSY_MS,
  commitOrRollBack,
  HARDEN,
  isHarmless,
  readOne,
  readRows,
  runtimeDriver,
  type SqliteDatabase,
} from "./sqlite_driver.ts";

type Driver = (path: string) => SqliteDatabase;

const TABLE = "balsa_journal";
/** See https://sqlite.org/fileformat.html. */
const FORMAT = { magic: "SQLite format 3", userVersionAt: 60, saltAt: 16 };
/** About the size at which SQLite starts an automatic checkpoint. */
const JOURNAL_BYTES = 4 << 20;

const SET_UP = [
  ...HARDEN,
  "PRAGMA wal_autocheckpoint = 0",
  `PRAGMA busy_timeout = ${BUSY_MS}`,
  // The checkpoint flushes the journal before it writes the mark.
  "PRAGMA synchronous = NORMAL",
  `CREATE TABLE IF NOT EXISTS ${TABLE} (n INTEGER NOT NULL)`,
] as const;

/**
 * Call this while the database is locked, and before the engine opens it.
 *
 * @param driver Replaces the SQLite of the runtime.
 * @throws {RaftError} `corrupt` if the database needs a journal that is missing,
 * empty, or older than the file.
 */
export function requireJournal(path: string, driver?: Driver): void {
  const file = resolveLinks(path);
  if (fileBytes(file) === 0) return;
  // An old journal would hide the file's header from SQLite.
  const header = readUserVersion(file);
  // A writable connection would merge that journal, and a read-only one would
  // leave a journal where there was none.
  const database = driver?.(file) ??
    connect(file, fs.existsSync(`${file}-wal`));
  try {
    requireSameFile(path, database);
    const visible = readOne(database, "PRAGMA user_version", "user_version");
    if (Math.max(header, Number(visible)) <= readNumber(database)) return;
  } finally {
    database.close();
  }
  throw new RaftError(
    "corrupt",
    `Cannot open "${file}": its latest writes are in the journal "${file}-wal", which is missing, empty or outdated. Put that journal back, or replace the member if it is gone`,
    { file: `${file}-wal`, offset: 0 },
  );
}

/**
 * Opens and closes the database, which makes SQLite checkpoint and delete its
 * WAL. A process killed after a failed flush may have left its last commit only
 * in the page cache. After a power loss, SQLite would discard that commit and
 * all later ones in the WAL (H44).
 */
export function mergeJournal(file: string): void {
  const database = runtimeDriver()(file);
  try {
    for (const pragma of HARDEN) database.exec(pragma);
    readOne(database, "PRAGMA page_count", "page_count");
  } finally {
    database.close();
  }
  if (!fs.existsSync(`${file}-wal`)) return;
  throw new Error(
    "SQLite cannot move its log to the database file; free some space, and close other connections to the file",
  );
}

/** Returns 0 if the header is not in plain text, as in an encrypted database. */
function readUserVersion(file: string): number {
  const header = Buffer.alloc(FORMAT.userVersionAt + 4);
  const descriptor = fs.openSync(file, "r");
  try {
    fs.readSync(descriptor, header, 0, header.length, 0);
  } finally {
    fs.closeSync(descriptor);
  }
  const isPlain = header.toString("latin1").startsWith(FORMAT.magic);
  return isPlain ? header.readInt32BE(FORMAT.userVersionAt) : 0;
}

/** Returns the number in the table, or 0 if there is none. */
function readNumber(database: SqliteDatabase): number {
  const table = `SELECT name FROM sqlite_schema WHERE name = '${TABLE}'`;
  if (readOne(database, table, "name") === undefined) return 0;
  return Number(readOne(database, `SELECT n FROM ${TABLE}`, "n") ?? 0);
}

/** Keeps the mark of an open database, through two connections of its own. */
export class JournalGuard {
  readonly #journalPath: string;
  readonly #writer: SqliteDatabase;
  /** Stops a checkpoint at the commit that it is reading. */
  readonly #reader: SqliteDatabase;
  /** Descriptors of the main file and the journal. */
  readonly #file: number;
  readonly #journal: number;
  /** Closes the above, from the last to the first. */
  readonly #closers: (() => unknown)[] = [];
  /**
   * On macOS, Deno KV flushes with `fsync`, and Apple's SQLite, which Bun uses,
   * with a barrier. Both leave a commit in the drive's cache (H129).
   */
  readonly #needsFullFlush: boolean;
  /**
   * Without even a barrier, a power failure during a checkpoint can corrupt the
   * file. The reader then blocks the engine's checkpoints, and the writer runs
   * them instead.
   */
  readonly #ownsCheckpoints: boolean;
  #isReading = false;
  readonly #salt = Buffer.alloc(8);
  /** The journal's salt when the mark was set. It changes with each restart. */
  #markedSalt: bigint | undefined;

  /** The engine must have the database open in WAL mode. */
  constructor(path: string, kind: DatabaseKind, driver: Driver) {
    this.#ownsCheckpoints = isMacOs() && kind === "deno-kv";
    this.#needsFullFlush = this.#ownsCheckpoints ||
      isMacOs() && "Bun" in globalThis;
    this.#journalPath = `${resolveLinks(path)}-wal`;
    const open = (file: string) => {
      const descriptor = fs.openSync(file, "r+");
      this.#closers.push(() => fs.closeSync(descriptor));
      return descriptor;
    };
    const connect = () => {
      const database = driver(resolveLinks(path));
      this.#closers.push(() => database.close());
      return database;
    };
    try {
      // Closing this descriptor releases SQLite's locks, so it is closed last.
      this.#file = open(path);
      this.#writer = connect();
      for (const sql of SET_UP) this.#writer.exec(sql);
      if (this.#ownsCheckpoints) {
        this.#writer.exec(`PRAGMA journal_size_limit = ${JOURNAL_BYTES}`);
      }
      // The table must be in the main file before the first mark.
      this.#checkpoint();
      this.#reader = connect();
      readNumber(this.#reader);
      this.#journal = open(this.#journalPath);
    } catch (error) {
      this.close();
      throw error;
    }
  }

  /** The engine acknowledges a commit only after this has resolved. */
  afterCommit(): Promise<void> | undefined {
    try {
      if (
        this.#ownsCheckpoints &&
        fs.fstatSync(this.#journal).size > JOURNAL_BYTES
      ) {
        this.#stopReading();
        this.#checkpoint();
        this.#markedSalt = undefined;
      }
      if (this.#readSalt() !== this.#markedSalt) this.#mark();
    } catch (error) {
      // The commit is stored, so the next one can set the mark.
      if (!isHarmless(error)) throw error;
    }
    return this.#needsFullFlush ? syncFile(this.#journalPath) : undefined;
  }

  /** Merges the journal. Call this after the engine has closed its connection. */
  close(): void {
    for (const close of this.#closers.splice(0).reverse()) close();
  }

  #mark(): void {
    this.#stopReading();
    const next = readNumber(this.#writer) + 1;
    const store = (n: number) =>
      `REPLACE INTO ${TABLE} (rowid, n) VALUES (1, ${n})`;
    this.#commit(store(next), `PRAGMA user_version = ${next}`);
    this.#reader.exec("BEGIN");
    this.#isReading = true;
    try {
      readNumber(this.#reader);
      // A checkpoint skips every page that has changed since a reader began.
      this.#commit(store(next + 1));
      // Another program's reader can stop it earlier. The next commit retries.
      if (this.#checkpoint() > 1) return;
      // SQLite flushes the main file only after a complete checkpoint.
      fs.fdatasyncSync(this.#file);
      this.#markedSalt = this.#readSalt();
    } finally {
      if (!this.#ownsCheckpoints) this.#stopReading();
    }
  }

  #commit(...statements: readonly string[]): void {
    this.#writer.exec("BEGIN IMMEDIATE");
    commitOrRollBack(this.#writer, () => {
      for (const sql of statements) this.#writer.exec(sql);
    });
  }

  #stopReading(): void {
    if (this.#isReading) this.#reader.exec("COMMIT");
    this.#isReading = false;
  }

  /** Returns the number of frames that remain only in the journal. */
  #checkpoint(): number {
    const [row] = readRows(this.#writer, "PRAGMA wal_checkpoint(PASSIVE)");
    const count = (name: string) => Number(readField(row, name));
    return count("busy") ? Infinity : count("log") - count("checkpointed");
  }

  #readSalt(): bigint {
    fs.readSync(this.#journal, this.#salt, 0, 8, FORMAT.saltAt);
    return this.#salt.readBigUInt64BE();
  }
}
