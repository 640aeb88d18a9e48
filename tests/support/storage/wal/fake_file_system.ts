/**
 * An in-memory file system that can simulate a power loss at any point and fail
 * any operation. For files and directories alike, it tracks the current
 * content, the durable content and the changes since the last sync.
 *
 * It is as strict as Windows: see the rules in `storage/node/file_system.ts`.
 */
import { dirname, sep } from "node:path";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { DirectoryLock } from "../../../../storage/node/lock.ts";
import type {
  OpenMode,
  WalFileSystem,
} from "../../../../storage/node/file_system.ts";

/**
 * Size of a sector. A crash can lose some sectors of an unsynced write and keep
 * others.
 */
const SECTOR_BYTES = 512;

/** An operation that is about to run. */
export interface Operation {
  readonly type:
    | "write"
    | "read"
    | "sync"
    | "syncDirectory"
    | "open"
    | "rename"
    | "lock"
    | "unlink"
    | "truncate"
    | "makeDirectory"
    | "removeDirectory";
  readonly path: string;
  /** Number of bytes of a write. */
  readonly bytes?: number;
}

/** Decides what survives a crash. */
export interface CrashChoices {
  /**
   * Returns how many of the `count` bytes in an unsynced sector reached the
   * disk.
   */
  readonly keepBytes: (count: number) => number;
  /**
   * Returns how many of the `count` unsynced name changes reached the disk. The
   * oldest changes reach it first.
   */
  readonly keepNames: (count: number) => number;
}

interface Write {
  readonly position: number;
  readonly bytes: Uint8Array;
}

/** A truncation of a file to at most `size` bytes. */
interface Cut {
  readonly size: number;
}

class FakeFile {
  content: Uint8Array = new Uint8Array(0);
  durable: Uint8Array = new Uint8Array(0);
  unsynced: (Write | Cut)[] = [];
  /** Number of renames and removals that another program still prevents. */
  holds = 0;
}

interface OpenFile {
  readonly file: FakeFile;
  readonly path: string;
  readonly mode: OpenMode;
}

/**
 * Marks a directory in the name tables. Directories right below the root always
 * exist.
 */
const FOLDER = new FakeFile();

interface NameChange {
  /** The directory that changes. */
  readonly folder: string;
  readonly apply: (names: Map<string, FakeFile>) => void;
}

/** An error like that of a system call. */
export class SystemError extends Error {
  readonly code: string;

  constructor(code: string, message: string) {
    // Each opening probes for missing files, and stack traces are expensive.
    const { stackTraceLimit } = Error;
    Error.stackTraceLimit = 0;
    super(`${code}: ${message}`);
    Error.stackTraceLimit = stackTraceLimit;
    this.code = code;
  }
}

/** A file system in memory for tests of crashes and disk errors. */
export class FakeFileSystem implements WalFileSystem {
  /** Called before each operation, and can fail it by throwing. */
  onOperation: (operation: Operation) => void | Promise<void> = () => {};
  /** Maximum number of bytes per write call. */
  maxWriteBytes: number = Infinity;
  /**
   * If true, a failed sync marks pages clean, as on Linux: reads still return
   * the data, but no later sync makes it durable (H44). The same applies to
   * directory entries.
   */
  forgetsFailedSyncs = false;
  /** True after the sync of a directory has failed in this way. */
  hasForgottenNames = false;
  /** Total capacity of all files in bytes. */
  capacity: number = Infinity;
  /**
   * Simulates a virus scanner: returns how many attempts to rename or remove a
   * new file fail.
   */
  scanNewFile: () => number = () => 0;
  readonly #names = new Map<string, FakeFile>();
  readonly #durableNames = new Map<string, FakeFile>();
  #unsyncedNames: NameChange[] = [];
  readonly #open = new Map<number, OpenFile>();
  #lastHandle = 0;
  /** Locked directories. */
  readonly #locked = new Set<string>();

  /** Number of open files. */
  get openCount(): number {
    return this.#open.size;
  }

  makeDirectory(path: string): readonly string[] {
    const missing: string[] = [];
    for (let at = path; !this.#isFolder(at); at = dirname(at)) missing.push(at);
    for (const made of [...missing].reverse()) {
      this.#announce({ type: "makeDirectory", path: made });
      this.#change(made, (names) => void names.set(made, FOLDER));
    }
    return missing;
  }

  removeDirectory(path: string): void {
    this.#announce({ type: "removeDirectory", path });
    // Windows lists a deleted file until it is closed.
    const isInUse = [...this.#open.values()]
      .some((open) => dirname(open.path) === path);
    if (isInUse) throw new SystemError("EBUSY", path);
    if (this.list(path).length > 0) throw new SystemError("ENOTEMPTY", path);
    const inside = this.#unsyncedNames.filter(({ folder }) => folder === path);
    // When the removal becomes durable, also drop the unsynced changes in this
    // directory. Otherwise, they could reappear in a later directory with the
    // same path.
    this.#change(path, (names) => {
      for (const name of [...names.keys()]) {
        if (name === path || name.startsWith(path + sep)) names.delete(name);
      }
      this.#unsyncedNames = this.#unsyncedNames.filter((change) =>
        names !== this.#durableNames || !inside.includes(change)
      );
    });
  }

  list(path: string): readonly string[] {
    if (!this.#isFolder(path)) throw new SystemError("ENOENT", path);
    const start = path + sep;
    return [...this.#names.keys()].filter((name) => dirname(name) === path)
      .map((name) => name.slice(start.length));
  }

  open(path: string, mode: OpenMode): number {
    this.#announce({ type: "open", path });
    let file = this.#names.get(path);
    if (mode === "create") {
      if (file !== undefined) throw new SystemError("EEXIST", path);
      const made = new FakeFile();
      made.holds = this.scanNewFile();
      if (!this.#isFolder(dirname(path))) throw new SystemError("ENOENT", path);
      this.#change(path, (names) => void names.set(path, made));
      file = made;
    }
    if (file === undefined) throw new SystemError("ENOENT", path);
    this.#open.set(++this.#lastHandle, { file, path, mode });
    return this.#lastHandle;
  }

  close(handle: number): void {
    if (!this.#open.delete(handle)) throw new SystemError("EBADF", "close");
  }

  size(handle: number): number {
    return this.#get(handle).file.content.length;
  }

  write(handle: number, bytes: Uint8Array, position: number): number {
    const write = this.#write(handle, bytes, position);
    return write.bytes.length;
  }

  async writeLater(
    handle: number,
    bytes: Uint8Array,
    position: number,
  ): Promise<number> {
    await Promise.resolve();
    const write = this.#write(handle, bytes, position);
    // A crash before this method returns can still tear the write.
    await Promise.resolve();
    return write.bytes.length;
  }

  #write(handle: number, bytes: Uint8Array, position: number): Write {
    const { file, path } = this.#getWritable(handle);
    const count = Math.min(bytes.length, this.maxWriteBytes);
    this.#announce({ type: "write", path, bytes: count });
    const write: Write = { position, bytes: bytes.slice(0, count) };
    this.#requireSpace(file, position + count);
    file.content = overwrite(file.content, position, write.bytes);
    file.unsynced.push(write);
    return write;
  }

  truncate(handle: number, bytes: number): void {
    const { file, path } = this.#getWritable(handle);
    this.#announce({ type: "truncate", path });
    file.content = file.content.slice(0, bytes);
    file.unsynced.push({ size: bytes });
  }

  async read(
    handle: number,
    bytes: Uint8Array,
    position: number,
  ): Promise<number> {
    const { file, path } = this.#get(handle);
    await this.onOperation({ type: "read", path });
    const part = file.content.subarray(position, position + bytes.length);
    bytes.set(part);
    return part.length;
  }

  async sync(handle: number): Promise<void> {
    const { file, path } = this.#getWritable(handle);
    const count = file.unsynced.length;
    try {
      await this.onOperation({ type: "sync", path });
    } catch (error) {
      if (this.forgetsFailedSyncs) file.unsynced.splice(0, count);
      throw error;
    }
    for (const change of file.unsynced.splice(0, count)) {
      file.durable = changed(file.durable, change);
    }
  }

  async syncDirectory(path: string): Promise<void> {
    const due = this.#unsyncedNames.filter(({ folder }) => folder === path);
    const forget = () => {
      this.#unsyncedNames = this.#unsyncedNames
        .filter((change) => !due.includes(change));
    };
    try {
      await this.onOperation({ type: "syncDirectory", path });
    } catch (error) {
      // Without a free file handle, the sync did not begin.
      const hasBegun = !(error instanceof SystemError) ||
        error.code !== "EMFILE";
      if (this.forgetsFailedSyncs && hasBegun) {
        this.hasForgottenNames = true;
        forget();
      }
      throw error;
    }
    for (const { apply } of due) apply(this.#durableNames);
    forget();
  }

  rename(from: string, to: string): void {
    this.#announce({ type: "rename", path: from });
    const file = this.#findUnheld(from);
    if (this.#names.has(to)) {
      const replaced = this.#findUnheld(to);
      if ([...this.#open.values()].some((open) => open.file === replaced)) {
        throw new SystemError("EPERM", `${to} is open`);
      }
    }
    file.holds = this.scanNewFile();
    this.#change(to, (names) => {
      names.delete(from);
      names.set(to, file);
    });
  }

  unlink(path: string): void {
    this.#announce({ type: "unlink", path });
    this.#findUnheld(path);
    this.#change(path, (names) => void names.delete(path));
  }

  async unlinkLater(path: string): Promise<void> {
    await Promise.resolve();
    this.unlink(path);
  }

  lock(path: string): Promise<DirectoryLock> {
    this.#announce({ type: "lock", path });
    if (this.#locked.has(path)) {
      throw new RaftError("locked", `Cannot open "${path}": it is locked`);
    }
    this.#locked.add(path);
    const release = () => Promise.resolve(void this.#locked.delete(path));
    return Promise.resolve({ confirm() {}, release });
  }

  /**
   * Returns a new file system with the content of the disk after a power loss.
   *
   * @param choices What survives of the unsynced data. @default {nothing}
   */
  crash(
    choices: CrashChoices = { keepBytes: () => 0, keepNames: () => 0 },
  ): FakeFileSystem {
    const names = new Map(this.#durableNames);
    const kept = choices.keepNames(this.#unsyncedNames.length);
    for (const { apply } of this.#unsyncedNames.slice(0, kept)) apply(names);
    const after = new FakeFileSystem();
    for (const [path, file] of names) {
      if (!isReachable(path, names)) continue;
      if (file === FOLDER) {
        after.#putFolder(path);
        continue;
      }
      let content: Uint8Array = file.durable.slice();
      for (const write of file.unsynced) {
        if ("size" in write) {
          if (choices.keepBytes(1) > 0) content = changed(content, write);
          continue;
        }
        for (const part of sectors(write)) {
          const bytes = part.bytes.subarray(
            0,
            choices.keepBytes(part.bytes.length),
          );
          if (bytes.length === 0) continue;
          content = overwrite(content, part.position, bytes);
        }
      }
      after.put(path, content);
    }
    return after;
  }

  /**
   * Returns a new file system with the content of the page cache, as after a
   * crash of the process but not of the machine.
   */
  kill(): FakeFileSystem {
    const after = new FakeFileSystem();
    for (const [path, file] of this.#names) {
      if (file === FOLDER) after.#putFolder(path);
      else after.put(path, file.content);
    }
    return after;
  }

  /**
   * Releases all locks, as after a crash of the process. Unsynced data stays
   * unsynced.
   */
  forgetLocks(): void {
    this.#locked.clear();
  }

  /** Creates a durable file. */
  put(path: string, content: Uint8Array): void {
    const file = new FakeFile();
    file.content = content.slice();
    file.durable = content.slice();
    this.#putFolder(dirname(path));
    this.#names.set(path, file);
    this.#durableNames.set(path, file);
  }

  /** Removes a file durably. */
  remove(path: string): void {
    this.#names.delete(path);
    this.#durableNames.delete(path);
  }

  /** Returns the content of a file. */
  get(path: string): Uint8Array {
    return this.#find(path).content;
  }

  /** Returns the paths of all files, ascending. */
  paths(): string[] {
    return [...this.#names].filter(([, file]) => file !== FOLDER)
      .map(([path]) => path).sort();
  }

  /** Returns all names and contents as a comparable string. */
  fingerprint(): string {
    return [...this.#names].sort(([a], [b]) => a < b ? -1 : 1)
      .map(([path, { content }]) => `${path}=${content.join(",")}`)
      .join("\n");
  }

  #get(handle: number): OpenFile {
    const open = this.#open.get(handle);
    if (open === undefined) throw new SystemError("EBADF", `${handle}`);
    return open;
  }

  #getWritable(handle: number): OpenFile {
    const open = this.#get(handle);
    if (open.mode === "read") throw new SystemError("EPERM", open.path);
    return open;
  }

  #findUnheld(path: string): FakeFile {
    const file = this.#find(path);
    if (file.holds === 0) return file;
    file.holds--;
    throw new SystemError("EBUSY", path);
  }

  #find(path: string): FakeFile {
    const file = this.#names.get(path);
    if (file === undefined) throw new SystemError("ENOENT", path);
    if (file === FOLDER) throw new SystemError("EISDIR", path);
    return file;
  }

  #isFolder(path: string): boolean {
    return isTop(path) || this.#names.get(path) === FOLDER;
  }

  #putFolder(path: string): void {
    for (let at = path; !this.#isFolder(at); at = dirname(at)) {
      this.#names.set(at, FOLDER);
      this.#durableNames.set(at, FOLDER);
    }
  }

  /** Changes the names in the directory of `path`. */
  #change(path: string, apply: NameChange["apply"]): void {
    apply(this.#names);
    this.#unsyncedNames.push({ folder: dirname(path), apply });
  }

  #announce(operation: Operation): void {
    if (this.onOperation(operation) instanceof Promise) {
      throw new TypeError(`A ${operation.type} must be synchronous`);
    }
  }

  #requireSpace(file: FakeFile, end: number): void {
    let used = Math.max(0, end - file.content.length);
    for (const { content } of new Set(this.#names.values())) {
      used += content.length;
    }
    if (used > this.capacity) throw new SystemError("ENOSPC", "write");
  }
}

/** True if the path is the root or right below it. */
function isTop(path: string): boolean {
  return dirname(path) === path || dirname(dirname(path)) === dirname(path);
}

/** True if all parent directories exist. */
function isReachable(
  path: string,
  names: ReadonlyMap<string, FakeFile>,
): boolean {
  for (let at = dirname(path); !isTop(at); at = dirname(at)) {
    if (!names.has(at)) return false;
  }
  return true;
}

function changed(content: Uint8Array, change: Write | Cut): Uint8Array {
  return "size" in change
    ? content.slice(0, change.size)
    : overwrite(content, change.position, change.bytes);
}

function overwrite(
  content: Uint8Array,
  position: number,
  bytes: Uint8Array,
): Uint8Array {
  const end = position + bytes.length;
  let target = content;
  if (end > content.length) {
    target = new Uint8Array(end);
    target.set(content);
  }
  target.set(bytes, position);
  return target;
}

/** Splits a write at sector boundaries. */
function* sectors(write: Write): Generator<Write> {
  let at = 0;
  while (at < write.bytes.length) {
    const position = write.position + at;
    const room = SECTOR_BYTES - position % SECTOR_BYTES;
    const bytes = write.bytes.subarray(at, at + room);
    yield { position, bytes };
    at += bytes.length;
  }
}
