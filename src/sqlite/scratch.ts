/**
 * The private copy of the database on which a member runs writes. It is in WAL
 * mode, because the WAL lists the pages that SQLite has changed.
 *
 * The offsets are from https://sqlite.org/fileformat2.html, sections 1.3 and
 * 4.1.
 *
 * @module
 */
import { closeSync, existsSync, openSync } from "node:fs";
import { backup, DatabaseSync } from "node:sqlite";
import { resolveLinks } from "../../storage/node/file_system.ts";
import {
  type FileCheck,
  pinFile,
  watchFolders,
} from "../../storage/node/file_guard.ts";
import { viewOf } from "../util/bytes.ts";
import { Connection, type ConnectionOptions } from "./connection.ts";
import { findDefects } from "./defects.ts";
import {
  CACHE_ADVICE,
  type CacheDirectory,
  type CacheFile,
  PREFETCH_BLOCKS,
  readAt,
  type StateFile,
} from "./files.ts";
import {
  BLOCK_BYTES,
  changedRanges,
  type Patch,
  RUN_BLOCKS,
} from "../codec/sqlite_format.ts";

const HEADER = { journalMode: 18, changeCounter: 24, validFor: 92 } as const;
const JOURNAL_MODE = { rollback: 0x0101, wal: 0x0202 } as const;
const WAL = {
  pageSize: 8,
  salts: 16,
  headerBytes: 32,
  frameBytes: 24,
} as const;

/** A lazily refreshed copy of the state file. */
export class Scratch {
  /** True if the current round has replaced the whole database. */
  isImport = false;
  readonly #source: { readonly state: StateFile };
  readonly #directory: CacheDirectory;
  readonly #options: ConnectionOptions;
  /** The outcome of {@linkcode isolate}, if the current round has called it. */
  #isolated: "failed" | "succeeded" | undefined;
  #created: CacheFile | undefined;
  #connection: Connection | undefined;
  /** Checks that the files that are read here are the ones that SQLite writes. */
  #checkFiles: FileCheck | undefined;
  /** Blocks below this number match the state, except those in `#stale`. */
  #copiedCount = 0;
  readonly #stale = new Set<number>();
  /**
   * The WAL's salts, which SQLite regenerates on the first write after a
   * checkpoint.
   */
  #salts: bigint | undefined;

  constructor(
    source: { readonly state: StateFile },
    directory: CacheDirectory,
    options: ConnectionOptions,
  ) {
    this.#source = source;
    this.#directory = directory;
    this.#options = options;
  }

  get connection(): Connection {
    return this.#connection ?? this.#connect();
  }

  invalidate(block: number): void {
    if (block < this.#copiedCount) this.#stale.add(block);
  }

  invalidateFrom(block: number): void {
    this.#copiedCount = Math.min(this.#copiedCount, block);
  }

  /** Marks the copy as up to date after its last round was accepted. */
  confirm(): void {
    if (this.#isolated === "failed") return;
    this.#stale.clear();
    this.#copiedCount = this.#source.state.blockCount;
  }

  /** Copies some outdated blocks. Returns true if the copy equals the state. */
  refresh(): boolean {
    const { blockCount } = this.#source.state;
    const size = blockCount * BLOCK_BYTES;
    this.isImport = false;
    this.#isolated = undefined;
    let budget = PREFETCH_BLOCKS;
    for (; this.#copiedCount < blockCount; budget -= RUN_BLOCKS) {
      if (budget <= 0) return false;
      const count = Math.min(RUN_BLOCKS, blockCount - this.#copiedCount);
      this.#copy(this.#copiedCount, count);
      this.#copiedCount += count;
    }
    for (const block of this.#stale) {
      if (budget-- <= 0) return false;
      if (block < blockCount) this.#copy(block, 1);
      this.#stale.delete(block);
    }
    if (this.#file.size <= size) return true;
    this.#disconnect();
    return this.#file.shrink(size);
  }

  /** Yields and reads ahead before the next {@linkcode refresh}. */
  prefetch(): Promise<void> {
    return this.#source.state.prefetch(this.#copiedCount);
  }

  /**
   * Runs work that may commit several times, and leave state on the connection.
   * If it throws, the round has no changes, so it must have the round to itself.
   */
  isolate<T>(work: (connection: Connection) => T): T {
    this.#isolated = "failed";
    try {
      const value = work(this.connection);
      this.#isolated = "succeeded";
      return value;
    } finally {
      this.connection.end();
    }
  }

  /** Imports an SQLite file into the copy. The database must be empty. */
  async import(path: string): Promise<void> {
    this.discard();
    if (!existsSync(path)) {
      throw new Error("The file does not exist. Copy it to every member");
    }
    const source = new DatabaseSync(resolveLinks(path), { readOnly: true });
    try {
      if (source.prepare("SELECT 1 FROM sqlite_schema").all().length === 0) {
        throw new Error(
          "The file has no tables. If you copied it without its -wal file, use .backup in the sqlite3 shell instead",
        );
      }
      // Unlike a file copy, a backup includes the content of the source's WAL.
      await backup(source, resolveLinks(this.#file.path));
      // The checks need the program's functions and extensions.
      const { connection } = this;
      const [result] = connection.control("PRAGMA quick_check(1)");
      if (result !== "ok") throw new Error(`The file is damaged: ${result}`);
      // Many files have broken foreign keys, which a migration can repair.
      connection.begin({ foreignKeys: false });
      const [defect] = findDefects(connection).values();
      connection.end();
      if (defect !== undefined) throw defect;
      this.isImport = true;
    } catch (error) {
      this.discard();
      throw error;
    } finally {
      source.close();
    }
  }

  /**
   * Ends a round, and returns the new size and the blocks that may have
   * changed, in ascending order. They count as stale until {@linkcode confirm}.
   *
   * @param oldCount Number of blocks when the round began.
   */
  collect(oldCount: number): { blockCount: number; blocks: Uint32Array } {
    const touched = this.#blocksInWal(this.connection.checkpoint());
    // If a file was replaced, the round would succeed but lose its changes.
    this.#checkFiles?.();
    let blockCount = oldCount;
    if (touched.size > 0 || this.isImport) {
      blockCount = Math.ceil(this.#file.size / BLOCK_BYTES);
      // With small pages, SQLite can truncate the file inside a block.
      touched.add(0).add(blockCount - 1);
      for (let at = oldCount; at < blockCount; at++) touched.add(at);
    }
    for (const block of touched) this.invalidate(block);
    this.invalidateFrom(blockCount);
    // Not earlier, because closing deletes the WAL.
    if (this.#isolated !== undefined) this.#disconnect();
    if (this.#isolated === "failed") {
      return { blockCount: oldCount, blocks: new Uint32Array() };
    }
    const blocks = Uint32Array.from(touched).filter((block) =>
      block < blockCount
    );
    return { blockCount, blocks: blocks.sort() };
  }

  /** Returns the patches that turn these blocks of the state into `version`. */
  diff(blocks: Uint32Array, version: number): Patch[] {
    const { state } = this.#source;
    return Array.from(blocks, (block): Patch => {
      const content = this.#file.read(block * BLOCK_BYTES, BLOCK_BYTES);
      if (block === 0) {
        // Bump the file change counter, which tells readers in rollback mode to
        // drop their caches.
        const header = viewOf(content);
        header.setUint16(HEADER.journalMode, JOURNAL_MODE.rollback);
        header.setUint32(HEADER.changeCounter, version);
        header.setUint32(HEADER.validFor, version);
      }
      return [block, changedRanges(state.read(block), content)];
    }).filter(([block, { length }]) => length > 0 || block >= state.blockCount);
  }

  /** Deletes the copy, for example because an error has left its content unknown. */
  discard(): void {
    this.#disconnect();
    this.#created?.release();
    this.#created = undefined;
    this.#copiedCount = 0;
    this.#stale.clear();
  }

  get #file(): CacheFile {
    return this.#created ??= this.#directory.create("scratch");
  }

  #copy(first: number, count: number): void {
    // A connection with an exclusive lock would keep its cached pages.
    this.#disconnect();
    const bytes = this.#source.state.read(first, count);
    if (first === 0) {
      viewOf(bytes).setUint16(HEADER.journalMode, JOURNAL_MODE.wal);
    }
    this.#file.write(first * BLOCK_BYTES, bytes);
  }

  #blocksInWal(frameCount: number): Set<number> {
    const blocks = new Set<number>();
    if (frameCount === 0) return blocks;
    const wal = openSync(`${this.#file.path}-wal`, "r");
    try {
      const header = viewOf(readAt(wal, 0, WAL.headerBytes));
      if (header.getBigUint64(WAL.salts) === this.#salts) return blocks;
      this.#salts = header.getBigUint64(WAL.salts);
      const pageBytes = header.getUint32(WAL.pageSize);
      for (let frame = 0; frame < frameCount; frame++) {
        const offset = WAL.headerBytes + frame * (WAL.frameBytes + pageBytes);
        const end = viewOf(readAt(wal, offset, 4)).getUint32(0) * pageBytes;
        for (let at = end - pageBytes; at < end; at += BLOCK_BYTES) {
          blocks.add(Math.floor(at / BLOCK_BYTES));
        }
      }
      return blocks;
    } finally {
      closeSync(wal);
    }
  }

  #connect(): Connection {
    const file = this.#file;
    const connection = new Connection(file.path, "write", this.#options);
    this.#connection = connection;
    this.#checkFiles = file.confirm;
    // SQLite creates the WAL of a new database at the first read.
    connection.control("PRAGMA schema_version");
    const confirmWal = pinFile(`${file.path}-wal`, { advice: CACHE_ADVICE });
    this.#checkFiles = watchFolders([this.#directory.path], () => {
      file.confirm();
      confirmWal();
    });
    return connection;
  }

  #disconnect(): void {
    this.#connection?.close();
    this.#connection = this.#salts = undefined;
  }
}
