/**
 * The files of a replicated database. All are caches that each start rebuilds
 * from the snapshot and the log, so nothing waits for a flush, and a crash
 * cannot damage them.
 *
 * File calls are synchronous and small, and long operations yield through the
 * injected clock. That keeps the member responsive, and lets the simulator run
 * this code.
 *
 * @module
 */
import fs from "node:fs";
import { join } from "node:path";
import { failed } from "../../storage/common/errors.ts";
import { type FileCheck, pinFile } from "../../storage/node/file_guard.ts";
import { removePath } from "../../storage/node/file_system.ts";
import { crc32 } from "../codec/checksum.ts";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import type { Clock } from "../util/clock.ts";
import { sleep } from "../util/timers.ts";
import { BLOCK_BYTES, RUN_BLOCKS } from "../codec/sqlite_blocks.ts";

/** Freeing a gigabyte in one call would block for hundreds of milliseconds. */
const SHRINK_BYTES = 8 << 20;

/**
 * A growing file is flushed in steps. Otherwise, the kernel writes gigabytes at
 * once, and both the log's flushes and our synchronous calls wait behind them.
 */
const FLUSH_BYTES = 8 << 20;

export const PREFETCH_BLOCKS: number = 16 * RUN_BLOCKS;

/** The advice in the error for a cache file that was removed or replaced. */
export const CACHE_ADVICE = "No data is lost, and the member rebuilds the file";

/** Yields to the event loop. */
export function pause(clock: Clock): Promise<void> {
  return new Promise((resolve) => clock.schedule(resolve));
}

/** A directory that is emptied on start and deleted on stop. */
export class CacheDirectory {
  readonly path: string;
  readonly clock: Clock;
  readonly files: Set<CacheFile> = new Set();
  /** Called once for each file that turns out to be damaged. */
  onDamage: ((error: RaftError) => void) | undefined;
  #isOpen = false;
  #removals: Promise<void> | undefined;

  constructor(path: string, clock: Clock) {
    this.path = path;
    this.clock = clock;
  }

  open(): void | Promise<void> {
    const create = () => {
      fs.mkdirSync(this.path, { recursive: true, mode: 0o700 });
      this.#isOpen = true;
    };
    return this.close()?.then(create) ?? create();
  }

  /** Returns a new, empty file. */
  create(kind: string, mode = 0o600): CacheFile {
    if (!this.#isOpen) throw closedError();
    // Another program may have deleted the directory.
    fs.mkdirSync(this.path, { recursive: true, mode: 0o700 });
    // A thread that outlives its member must never find a successor's file.
    const name = `${kind}-${crypto.randomUUID()}.db`;
    return new CacheFile(join(this.path, name), this, mode);
  }

  /** Deletes a closed file, in the background if it is large or held. */
  remove(path: string): void {
    try {
      const size = fs.statSync(path, { throwIfNoEntry: false })?.size ?? 0;
      if (size <= SHRINK_BYTES) {
        return fs.rmSync(path, { recursive: true, force: true });
      }
    } catch {
      // Another program holds the file, so retry in the background.
    }
    // On failure, the file is deleted later along with the directory.
    const unlink = () => removePath(path).catch(() => {});
    this.#removals = this.#removals?.then(unlink) ?? unlink();
  }

  /** Returns a promise only if files were deleted in the background. */
  close(): Promise<void> | undefined {
    this.#isOpen = false;
    for (const file of this.files) file.close();
    for (
      const name of fs.existsSync(this.path) ? fs.readdirSync(this.path) : []
    ) {
      this.remove(join(this.path, name));
    }
    if (this.#removals === undefined) this.remove(this.path);
    return this.#removals?.then(() => removePath(this.path));
  }
}

/** A reference-counted file, deleted when its last user releases it. */
export class CacheFile {
  readonly path: string;
  /**
   * Checks that `path`, which SQLite opens, still leads to the file behind this
   * object's descriptor.
   */
  readonly confirm: FileCheck;
  readonly #directory: CacheDirectory;
  readonly #descriptor: number;
  #userCount = 1;
  /** A write beyond this position starts a flush. */
  #flushAt = FLUSH_BYTES;
  #isFlushing = false;

  constructor(path: string, directory: CacheDirectory, mode: number) {
    this.path = path;
    this.#directory = directory;
    this.#descriptor = fs.openSync(path, "wx+", mode);
    directory.files.add(this);
    this.confirm = pinFile(path, { advice: CACHE_ADVICE });
  }

  get size(): number {
    return fs.fstatSync(this.#open).size;
  }

  /** Bytes beyond the end read as zeros. */
  read(position: number, length: number): Uint8Array {
    return readAt(this.#open, position, length);
  }

  /**
   * Yields to the event loop before a range is read. A large file may have been
   * evicted from the page cache, so the range is read ahead meanwhile.
   */
  async prefetch(position: number, length: number): Promise<void> {
    const { size } = this;
    if (size <= FLUSH_BYTES || position >= size) {
      return await pause(this.#directory.clock);
    }
    try {
      // The read may outlast `close`, so it needs its own descriptor.
      const handle = await fs.promises.open(this.path, "r");
      await handle.read(new Uint8Array(length), 0, length, position)
        .finally(() => handle.close());
    } catch {
      // Reading ahead is only an optimization.
    }
  }

  write(position: number, bytes: Uint8Array): void {
    try {
      for (let at = 0; at < bytes.length;) {
        const rest = bytes.length - at;
        at += fs.writeSync(this.#open, bytes, at, rest, position + at);
      }
    } catch (error) {
      throw failed(`write to "${this.path}"`, error);
    }
    if (position >= this.#flushAt && !this.#isFlushing) this.#flush(position);
  }

  /** Writes at the end, and returns a function that reads the bytes back. */
  append(bytes: Uint8Array): () => Uint8Array {
    const position = this.size;
    const [length, checksum] = [bytes.length, crc32(bytes)];
    this.write(position, bytes);
    return () => {
      const stored = this.read(position, length);
      if (crc32(stored) !== checksum) throw damaged(this, position);
      return stored;
    };
  }

  /** Truncates one step toward `size`. Returns true once it is reached. */
  shrink(size: number): boolean {
    const next = Math.max(size, this.size - SHRINK_BYTES);
    fs.ftruncateSync(this.#open, next);
    return next === size;
  }

  retain(): void {
    this.#userCount++;
  }

  release(): void {
    if (--this.#userCount !== 0 || !this.#directory.files.has(this)) return;
    try {
      this.close();
      this.#directory.remove(this.path);
    } catch {
      // The file is deleted later along with its directory.
    }
  }

  close(): void {
    if (this.#directory.files.delete(this) && !this.#isFlushing) {
      fs.closeSync(this.#descriptor);
    }
  }

  /**
   * Windows flushes only writable descriptors, and a read-only file cannot be
   * reopened for writing. The flush therefore keeps our own descriptor open.
   */
  #flush(position: number): void {
    this.#isFlushing = true;
    this.#flushAt = position + FLUSH_BYTES;
    // The flush is only an optimization, so errors are ignored.
    fs.fdatasync(this.#descriptor, () => {
      this.#isFlushing = false;
      if (!this.#directory.files.has(this)) {
        fs.close(this.#descriptor, () => {});
      }
    });
  }

  /** Throws after `close`, when the descriptor may have been reused. */
  get #open(): number {
    if (!this.#directory.files.has(this)) throw closedError();
    return this.#descriptor;
  }
}

/** A point-in-time view of a {@linkcode StateFile}. */
export interface FileCapture {
  readonly blockCount: number;
  /** Returns up to `count` further blocks. */
  next(count: number): Uint8Array;
  release(): void;
}

/**
 * The committed database. Each read is checked against a checksum in memory, so
 * damage to the file never reaches a snapshot or another member.
 */
export class StateFile {
  readonly file: CacheFile;
  /** The sum of the checksums of all blocks. */
  checksum = 0;
  /** Set by the first read that fails. Only a new file can replace this one. */
  damage: RaftError | undefined;
  readonly #directory: CacheDirectory;
  readonly #checksums: number[] = [];
  /** For each capture, the function that saves a block before it changes. */
  readonly #savers = new Set<(block: number) => void>();

  constructor(directory: CacheDirectory) {
    this.#directory = directory;
    // Only our descriptor can write, so a database tool opens the file
    // read-only.
    this.file = directory.create("state", 0o400);
  }

  get blockCount(): number {
    return this.#checksums.length;
  }

  /** Blocks beyond the end read as zeros. */
  read(first: number, count = 1): Uint8Array {
    return this.guard(() => {
      const bytes = this.file.read(first * BLOCK_BYTES, count * BLOCK_BYTES);
      for (const [block, content] of blocksIn(bytes, first)) {
        if (block >= this.blockCount) content.fill(0);
        else if (crc32(content, block) !== this.#checksums[block]) {
          throw damaged(this.file, block * BLOCK_BYTES);
        }
      }
      return bytes;
    });
  }

  /** Runs a read or a check of the file. Its failure counts as damage. */
  guard<T>(read: () => T): T {
    if (this.damage !== undefined) throw this.damage;
    try {
      return read();
    } catch (error) {
      this.damage = isRaftError(error) ? error : damaged(this.file, 0);
      this.#directory.onDamage?.(this.damage);
      throw this.damage;
    }
  }

  /** The CRC-32 of a block, with its number as the seed. */
  checksumOf(block: number): number | undefined {
    return this.#checksums[block];
  }

  /** Prefetches {@linkcode PREFETCH_BLOCKS} blocks. */
  prefetch(first: number): Promise<void> {
    // A copy polls until the file is rebuilt.
    if (this.damage !== undefined) return sleep(10, this.#directory);
    return this.file.prefetch(
      first * BLOCK_BYTES,
      PREFETCH_BLOCKS * BLOCK_BYTES,
    );
  }

  /** Writes whole blocks. `first` is at most `blockCount`. */
  write(first: number, bytes: Uint8Array): void {
    for (const [block, content] of blocksIn(bytes, first)) {
      this.#forget(block);
      const checksum = this.#checksums[block] = crc32(content, block);
      this.checksum = (this.checksum + checksum) >>> 0;
    }
    this.file.write(first * BLOCK_BYTES, bytes);
  }

  /** Truncates to `blockCount` blocks. Remove only a few per call. */
  truncate(blockCount: number): void {
    while (this.blockCount > blockCount) {
      this.#forget(this.blockCount - 1);
      this.#checksums.pop();
    }
    this.file.shrink(blockCount * BLOCK_BYTES);
  }

  /** O(1): blocks that the capture has not yet read are copied on write. */
  capture(): FileCapture {
    if (this.damage !== undefined) throw this.damage;
    const { blockCount } = this;
    const spill = this.#directory.create("snapshot");
    const saved = new Map<number, () => Uint8Array>();
    let unread = 0;
    const save = (block: number) => {
      if (block < unread || block >= blockCount || saved.has(block)) return;
      saved.set(block, spill.append(this.read(block)));
    };
    this.#savers.add(save);
    this.file.retain();
    return {
      blockCount,
      next: (count) => {
        const bytes = this.read(unread, Math.min(count, blockCount - unread));
        for (const [block, content] of blocksIn(bytes, unread)) {
          content.set(saved.get(block)?.() ?? []);
          saved.delete(block);
          unread++;
        }
        return bytes;
      },
      release: () => {
        this.#savers.delete(save);
        spill.release();
        this.file.release();
      },
    };
  }

  #forget(block: number): void {
    for (const save of this.#savers) save(block);
    this.checksum = (this.checksum - (this.#checksums[block] ?? 0)) >>> 0;
  }
}

/** Bytes beyond the end of the file read as zeros. */
export function readAt(
  descriptor: number,
  position: number,
  length: number,
): Uint8Array {
  const bytes = new Uint8Array(length);
  let count = 1;
  for (let at = 0; at < length && count > 0; at += count) {
    count = fs.readSync(descriptor, bytes, at, length - at, position + at);
  }
  return bytes;
}

export function closedError(): RaftError {
  return new RaftError("stopped", "Cannot use the database: it is closed", {
    outcome: "notAppended",
  });
}

function* blocksIn(
  bytes: Uint8Array,
  first: number,
): Generator<[number, Uint8Array]> {
  for (let at = 0; at < bytes.length; at += BLOCK_BYTES) {
    yield [first + at / BLOCK_BYTES, bytes.subarray(at, at + BLOCK_BYTES)];
  }
}

export function damaged({ path }: CacheFile, offset: number): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot read "${path}": the disk or another program has changed it. ${CACHE_ADVICE}`,
    { file: path, offset },
  );
}
