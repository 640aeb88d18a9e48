/**
 * A private copy of the state file, with the thread that runs SQL on it. The
 * copy changes only between two uses, so a statement sees one version however
 * long it runs, and `apply` never waits for it.
 *
 * The offsets are from https://sqlite.org/fileformat2.html, section 1.3.
 *
 * @module
 */
import { resolveLinks } from "../../storage/node/file_system.ts";
import { crc32 } from "../codec/checksum.ts";
import { BLOCK_BYTES, RUN_BLOCKS } from "../codec/sqlite_blocks.ts";
import type { Summary } from "../codec/sqlite_format.ts";
import { viewOf } from "../util/bytes.ts";
import { noop } from "../util/tasks.ts";
import { within } from "../util/timers.ts";
import type { EngineOptions } from "./engine.ts";
import {
  type CacheDirectory,
  type CacheFile,
  damaged,
  PREFETCH_BLOCKS,
  type StateFile,
} from "./files.ts";
import type { StatementMeter } from "./statement_meter.ts";
import { type StartWorker, startWorker, Thread } from "./thread.ts";

const HEADER = { journalMode: 18, changeCounter: 24, validFor: 92 } as const;
const JOURNAL_MODE = { read: 0x0101, write: 0x0202 } as const;
/** The time that work gets to end after its last caller has given up. */
const GRACE_MS = 1_000;

/** What a copy follows. */
export interface CopySource {
  readonly state: StateFile;
  readonly summary: Summary;
  readonly isApplying: boolean;
  readonly createMeter: () => StatementMeter;
}

export interface CopyOptions extends Omit<EngineOptions, "mode" | "path"> {
  readonly startWorker?: StartWorker | undefined;
}

export class FileCopy {
  /** The version of the state while the copy is in use, unless it is discarded. */
  version: number | undefined;
  /** Makes the next refresh drop the statements that were prepared before. */
  hasOldSchema = false;
  protected readonly source: CopySource;
  protected readonly directory: CacheDirectory;
  readonly #options: CopyOptions & Pick<EngineOptions, "mode">;
  #file: CacheFile | undefined;
  #thread: Thread | undefined;
  #isConnected = false;
  /** Blocks below this number match the state, except those in `#stale`. */
  #copiedCount = 0;
  readonly #stale = new Set<number>();
  #lastUse: Promise<unknown> = Promise.resolve();

  constructor(
    source: CopySource,
    directory: CacheDirectory,
    options: CopyOptions & Pick<EngineOptions, "mode">,
  ) {
    this.source = source;
    this.directory = directory;
    this.#options = options;
  }

  /** Only for work inside {@linkcode use}. */
  get thread(): Thread {
    if (this.#thread === undefined) {
      const { startWorker: start = startWorker, ...options } = this.#options;
      const path = resolveLinks(this.file.path);
      const meter = this.source.createMeter();
      const { running } = meter;
      this.#thread = new Thread(start({ ...options, path, running }), meter);
    }
    this.#isConnected = true;
    return this.#thread;
  }

  invalidate(block: number): void {
    if (block < this.#copiedCount) this.#stale.add(block);
  }

  invalidateFrom(block: number): void {
    this.#copiedCount = Math.min(this.#copiedCount, block);
  }

  /**
   * Waits for earlier uses, brings the copy up to date, and runs `work`. An error
   * leaves the copy's content unknown, so it discards the copy.
   */
  use<T>(work: () => T | Promise<T>): Promise<T> {
    const result = this.#lastUse.then(() => this.#refresh()).then(work);
    this.#lastUse = result.catch(() => this.discard());
    return result;
  }

  /**
   * Settles like `work`. If that outlasts `timeoutMs` and its callers, it may never end, so this
   * discards the copy and resolves with `undefined`.
   */
  async limit<T>(
    work: Promise<T>,
    timeoutMs: number,
    hasCaller: () => boolean,
    signal?: AbortSignal,
  ): Promise<T | undefined> {
    const { clock } = this.directory;
    try {
      await within(work.catch(noop), timeoutMs + GRACE_MS, { clock, signal });
    } catch {
      if (hasCaller() && !signal?.aborted) {
        return await this.limit(work, timeoutMs, hasCaller, signal);
      }
      this.discard();
      return undefined;
    }
    return await work;
  }

  /**
   * Discards the copy if one of these blocks is damaged. It also keeps the copy
   * current, so that a new leader need not copy the database before it writes.
   */
  check(first: number, count: number): Promise<void> {
    return this.use(async () => {
      await this.file.prefetch(first * BLOCK_BYTES, count * BLOCK_BYTES);
      this.file.confirm();
      // A round that is being applied has blocks that belong to no version yet.
      if (!this.source.isApplying && !this.isIntact(first, count)) {
        this.discard();
      }
    });
  }

  /** Deletes the copy and stops its thread. The next use gets new ones. */
  discard(): void {
    this.#thread?.stop();
    this.#file?.release();
    // SQLite leaves the WAL of a deleted database behind.
    if (this.#file) this.directory.remove(`${this.#file.path}-wal`);
    this.#thread = this.#file = this.version = undefined;
    this.#isConnected = false;
    this.#copiedCount = 0;
    this.#stale.clear();
  }

  protected get file(): CacheFile {
    const kind = this.#options.mode === "read" ? "reader" : "scratch";
    return this.#file ??= this.directory.create(kind);
  }

  protected markCurrent(): void {
    this.#stale.clear();
    this.#copiedCount = this.source.state.blockCount;
  }

  /** Returns false if a block differs from the state although it is not stale. */
  protected isIntact(first: number, count: number): boolean {
    const { state, summary } = this.source;
    // A restore resets the count, but a round on the same version still commits.
    const known = this.version === summary.version
      ? state.blockCount
      : this.#copiedCount;
    const end = Math.min(first + count, known);
    for (let block = first; block < end; block++) {
      if (this.#stale.has(block)) continue;
      const content = this.file.read(block * BLOCK_BYTES, BLOCK_BYTES);
      if (block === 0) {
        stamp(content, viewOf(state.read(0)).getUint32(HEADER.changeCounter));
      }
      if (crc32(content, block) === state.checksumOf(block)) continue;
      this.directory.onDamage?.(damaged(this.file, block * BLOCK_BYTES));
      return false;
    }
    return true;
  }

  async #refresh(): Promise<void> {
    const { source } = this;
    const isWriter = this.#options.mode === "write";
    if (this.#thread?.hasEnded) this.discard();
    while (source.isApplying || !this.#isCurrent) {
      // A writer holds an exclusive lock, so it would keep its cached pages.
      if (this.#isConnected && (isWriter || this.hasOldSchema)) {
        this.#isConnected = this.hasOldSchema = false;
        await this.#thread?.call("disconnect");
      } else if (source.isApplying || !this.#copySome()) {
        await source.state.prefetch(this.#copiedCount);
      }
    }
    this.version = source.summary.version;
  }

  get #isCurrent(): boolean {
    const { blockCount } = this.source.state;
    return this.#stale.size === 0 && this.#copiedCount === blockCount &&
      this.file.size <= blockCount * BLOCK_BYTES;
  }

  /** Copies some outdated blocks. Returns true if the copy equals the state. */
  #copySome(): boolean {
    const { blockCount } = this.source.state;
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
    const size = blockCount * BLOCK_BYTES;
    return this.file.size <= size || this.file.shrink(size);
  }

  #copy(first: number, count: number): void {
    const bytes = this.source.state.read(first, count);
    const mode = JOURNAL_MODE[this.#options.mode];
    if (first === 0) viewOf(bytes).setUint16(HEADER.journalMode, mode);
    this.file.write(first * BLOCK_BYTES, bytes);
  }
}

/**
 * Gives the first block the header that it has in the state file. A new change
 * counter tells readers to drop their caches.
 */
export function stamp(block: Uint8Array, changeCounter: number): void {
  const header = viewOf(block);
  header.setUint16(HEADER.journalMode, JOURNAL_MODE.read);
  header.setUint32(HEADER.changeCounter, changeCounter);
  header.setUint32(HEADER.validFor, changeCounter);
}
