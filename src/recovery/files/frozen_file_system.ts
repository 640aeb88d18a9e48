/**
 * A copy-on-write overlay of a data directory, through which the storage can
 * open it without modifying the disk.
 *
 * @module
 */
import fs from "node:fs";
import { basename, dirname, join } from "node:path";
import { describeIoError, errorCode } from "../../../storage/common/errors.ts";
import type {
  FileHandle,
  OpenMode,
  WalFileSystem,
} from "../../../storage/node/file_system.ts";
import type { DirectoryLock } from "../../../storage/node/lock.ts";
import { isZero } from "../../../storage/wal/segment.ts";

const PAGE_BYTES = 64 << 10;
/** Granularity of read errors. */
const BLOCK_BYTES = 4 << 10;
const LOCK_NAME = /^lock-/;
const ZERO_PAGE: Uint8Array = new Uint8Array(PAGE_BYTES);

/** A part of a file that the disk cannot read. */
export interface UnreadableBlock {
  readonly file: string;
  readonly offset: number;
  readonly bytes: number;
  /** Human-readable description of the disk error. */
  readonly why: string;
}

/** The state of one file in the view. */
interface View {
  /**
   * Path of the file on disk. `undefined` if the file exists only in the view.
   */
  readonly base: string | undefined;
  /** Number of bytes of the file on disk that the view still uses. */
  baseBytes: number;
  size: number;
  /** Changed pages by page number. */
  readonly pages: Map<number, Uint8Array>;
}

/** An open file. */
interface Opened {
  readonly view: View;
  /** Handle of the file on disk, open for reading. */
  readonly base: number | undefined;
}

function createView(base: string | undefined): View {
  const size = base === undefined ? 0 : fs.statSync(base).size;
  return { base, baseBytes: size, size, pages: new Map() };
}

/** Creates an error like those of the file system. */
function systemError(code: string, path: string): Error {
  const error = new Error(`Cannot use "${path}": ${code}`);
  return Object.assign(error, { code });
}

/**
 * A file system that reads from disk and writes to memory. It hides lock files
 * and takes no locks, because reading needs none.
 */
export class FrozenFileSystem implements WalFileSystem {
  /**
   * If set, unreadable blocks are recorded here and read as zeros instead of
   * failing, so that checksums reveal which data is lost.
   */
  unreadable: Map<string, UnreadableBlock> | undefined;
  /** Changed files by path. `null` for a removed file. */
  readonly #views = new Map<string, View | null>();
  readonly #opened = new Map<FileHandle, Opened>();
  #lastHandle = 0;

  /**
   * Copies a file into memory while a member may be appending to it. Copying
   * backwards ensures that no frame appears without its predecessors.
   */
  async hold(path: string): Promise<void> {
    const file = this.open(path, "read");
    const { view } = this.#require(file);
    const pages = Math.ceil(view.size / PAGE_BYTES);
    for (let number = pages - 1; number >= 0; number--) {
      const page = new Uint8Array(PAGE_BYTES);
      await this.read(file, page, number * PAGE_BYTES);
      view.pages.set(number, isZero(page) ? ZERO_PAGE : page);
    }
    this.close(file);
    this.#views.set(path, view);
  }

  makeDirectory(path: string): readonly string[] {
    // The tools open only existing logs, which never need a new folder.
    if (fs.existsSync(path)) return [];
    throw systemError("EROFS", path);
  }

  removeDirectory(_path: string): void {}

  list(path: string): readonly string[] {
    const names = new Set(
      fs.readdirSync(path).filter((name) => !LOCK_NAME.test(name)),
    );
    for (const file of this.#views.keys()) {
      if (dirname(file) === path) names.add(basename(file));
    }
    return [...names].filter((name) =>
      this.#views.get(join(path, name)) !== null
    );
  }

  open(path: string, mode: OpenMode): FileHandle {
    const exists = this.#exists(path);
    if (mode === "create" && exists) throw systemError("EEXIST", path);
    if (mode !== "create" && !exists) throw systemError("ENOENT", path);
    const view = this.#views.get(path) ?? createView(exists ? path : undefined);
    if (mode !== "read") this.#views.set(path, view);
    const base = view.base === undefined
      ? undefined
      : fs.openSync(view.base, "r");
    const handle = ++this.#lastHandle;
    this.#opened.set(handle, { view, base });
    return handle;
  }

  close(file: FileHandle): void {
    const { base } = this.#require(file);
    if (base !== undefined) fs.closeSync(base);
    this.#opened.delete(file);
  }

  size(file: FileHandle): number {
    return this.#require(file).view.size;
  }

  write(file: FileHandle, bytes: Uint8Array, position: number): number {
    const opened = this.#require(file);
    const { view } = opened;
    for (let done = 0; done < bytes.length;) {
      const at = position + done;
      const number = Math.floor(at / PAGE_BYTES);
      const from = at % PAGE_BYTES;
      const part = bytes.subarray(done, done + PAGE_BYTES - from);
      this.#page(opened, number, part)?.set(part, from);
      done += part.length;
    }
    if (bytes.length > 0) {
      view.size = Math.max(view.size, position + bytes.length);
    }
    return bytes.length;
  }

  writeLater(
    file: FileHandle,
    bytes: Uint8Array,
    position: number,
  ): Promise<number> {
    return Promise.resolve(this.write(file, bytes, position));
  }

  read(file: FileHandle, bytes: Uint8Array, position: number): Promise<number> {
    const opened = this.#require(file);
    const { size, pages } = opened.view;
    const length = Math.max(0, Math.min(bytes.length, size - position));
    const wanted = bytes.subarray(0, length);
    this.#readBase(opened, wanted, position);
    for (let done = 0; done < length;) {
      const at = position + done;
      const from = at % PAGE_BYTES;
      const count = Math.min(PAGE_BYTES - from, length - done);
      const page = pages.get(Math.floor(at / PAGE_BYTES));
      if (page !== undefined) {
        wanted.set(page.subarray(from, from + count), done);
      }
      done += count;
    }
    return Promise.resolve(length);
  }

  truncate(file: FileHandle, bytes: number): void {
    const { view } = this.#require(file);
    for (const number of [...view.pages.keys()]) {
      if (number * PAGE_BYTES >= bytes) view.pages.delete(number);
    }
    view.pages.get(Math.floor(bytes / PAGE_BYTES))?.fill(0, bytes % PAGE_BYTES);
    view.size = bytes;
    view.baseBytes = Math.min(view.baseBytes, bytes);
  }

  sync(_file: FileHandle): Promise<void> {
    return Promise.resolve();
  }

  syncDirectory(_path: string): Promise<void> {
    return Promise.resolve();
  }

  rename(from: string, to: string): void {
    this.#views.set(to, this.#take(from));
  }

  unlink(path: string): void {
    this.#take(path);
  }

  // deno-lint-ignore require-await -- a rejection, never a throw
  async unlinkLater(path: string): Promise<void> {
    this.unlink(path);
  }

  lock(): Promise<DirectoryLock> {
    return Promise.resolve({ confirm() {}, release: () => Promise.resolve() });
  }

  /**
   * True if the file exists and is not a lock file. An inaccessible file counts
   * as existing, so that opening it reports the error.
   */
  #exists(path: string): boolean {
    if (this.#views.has(path)) return this.#views.get(path) !== null;
    if (LOCK_NAME.test(basename(path))) return false;
    try {
      fs.lstatSync(path);
      return true;
    } catch (error) {
      return errorCode(error) !== "ENOENT";
    }
  }

  /** Removes a file from the view, and returns its state. */
  #take(path: string): View {
    if (!this.#exists(path)) throw systemError("ENOENT", path);
    const view = this.#views.get(path) ?? createView(path);
    this.#views.set(path, null);
    return view;
  }

  /**
   * Returns the page to write to, or `undefined` if both the page and the new
   * data contain only zeros.
   */
  #page(
    opened: Opened,
    number: number,
    part: Uint8Array,
  ): Uint8Array | undefined {
    const { pages, baseBytes } = opened.view;
    const known = pages.get(number);
    if (known !== undefined && known !== ZERO_PAGE) return known;
    const start = number * PAGE_BYTES;
    const isBlank = known === ZERO_PAGE || start >= baseBytes;
    if (isBlank && isZero(part)) return undefined;
    const page = new Uint8Array(PAGE_BYTES);
    if (!isBlank) this.#readBase(opened, page, start);
    pages.set(number, page);
    return page;
  }

  /**
   * Reads the part of the file on disk that the view still uses. Fills the rest
   * of `bytes` with zeros.
   */
  #readBase({ view, base }: Opened, bytes: Uint8Array, position: number): void {
    const { base: path = "", baseBytes } = view;
    const left = Math.min(bytes.length, baseBytes - position);
    let done = 0;
    while (base !== undefined && done < left) {
      const rest = bytes.subarray(done, left);
      const count = this.#readSome(base, path, rest, position + done);
      if (count === 0) break;
      done += count;
    }
    bytes.fill(0, done);
  }

  #readSome(
    base: number,
    path: string,
    bytes: Uint8Array,
    position: number,
  ): number {
    try {
      return fs.readSync(base, bytes, 0, bytes.length, position);
    } catch (error) {
      if (this.unreadable === undefined || errorCode(error) !== "EIO") {
        throw error;
      }
      const start = position - position % BLOCK_BYTES;
      const block = bytes.subarray(0, start + BLOCK_BYTES - position);
      if (block.length < bytes.length) {
        return this.#readSome(base, path, block, position);
      }
      const why = describeIoError(error);
      const lost = { file: path, offset: start, bytes: BLOCK_BYTES, why };
      this.unreadable.set(`${path}:${start}`, lost);
      bytes.fill(0);
      return bytes.length;
    }
  }

  #require(file: FileHandle): Opened {
    const opened = this.#opened.get(file);
    if (opened === undefined) throw systemError("EBADF", `handle ${file}`);
    return opened;
  }
}
