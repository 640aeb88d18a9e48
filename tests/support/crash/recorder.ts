/**
 * A file system in memory that records every operation that changes the disk.
 * Tests can then reconstruct the disk at any moment of a run.
 *
 * @module
 */
import { dirname } from "node:path";
import type { DirectoryLock } from "../../../storage/node/lock.ts";
import type {
  OpenMode,
  WalFileSystem,
} from "../../../storage/node/file_system.ts";
import { SystemError } from "../storage/wal/fake_file_system.ts";
import type { Random } from "../random.ts";

/** Number of a file. It stays the same when the file is renamed. */
export type FileId = number;

/** Marks a directory in the name tables. */
export const FOLDER: FileId = 0;

/**
 * A path and the file that it now refers to, or `undefined` if the path was
 * removed.
 */
export type NameChange = readonly [path: string, to: FileId | undefined];

/** An event that changes the possible contents of the disk. */
export type DiskEvent =
  | {
    readonly type: "names";
    readonly folder: string;
    /** A crash keeps all of these changes or none. */
    readonly changes: readonly NameChange[];
  }
  | {
    readonly type: "write";
    readonly file: FileId;
    readonly position: number;
    readonly bytes: Uint8Array;
  }
  | { readonly type: "truncate"; readonly file: FileId; readonly size: number }
  /**
   * The file was synced. All its changes before the event at position `from`
   * are durable.
   */
  | { readonly type: "sync"; readonly file: FileId; readonly from: number }
  /**
   * The directory was synced. File names that were added or removed in it
   * before the event at position `from` are durable.
   */
  | {
    readonly type: "syncDirectory";
    readonly folder: string;
    readonly from: number;
  }
  | ({ readonly type: "mark" } & Marks);

/** The progress of a run. */
export interface Marks {
  /** Number of started steps. */
  readonly submitted: number;
  /** Length of the acknowledged prefix of the steps. */
  readonly acked: number;
  /**
   * Zero-based index of the step that runs concurrently with later ones, if
   * any.
   */
  readonly backgroundStep: number | undefined;
}

/** The content of a disk. */
export interface Image {
  readonly files: ReadonlyMap<string, Uint8Array>;
  readonly folders: ReadonlySet<string>;
}

/** The disk as a killed process leaves it to the next, with unflushed data. */
export interface LiveDisk extends Image {
  readonly ids: ReadonlyMap<string, FileId>;
  /** The highest file number so far. */
  readonly lastFile: FileId;
  /** Number of events so far. */
  readonly eventCount: number;
}

interface Node {
  readonly id: FileId;
  content: Uint8Array;
}

const FOLDER_NODE: Node = { id: FOLDER, content: new Uint8Array(0) };

/** A file system in memory that records all changes. */
export class Recorder implements WalFileSystem {
  readonly events: DiskEvent[] = [];
  readonly #random: Random;
  readonly #names = new Map<string, Node>();
  readonly #open = new Map<number, Node>();
  /** Number of events on this disk, including those of earlier recorders. */
  #count: number;
  /** Files and directories for which a flush has failed. */
  readonly #unreliable = new Set<FileId | string>();
  #lastFile = FOLDER;
  #lastHandle = 0;
  #submitted = 0;
  #acked = 0;
  #backgroundStep: number | undefined;

  /**
   * Creates a disk with the content of an image. `random` determines the
   * duration of flushes.
   */
  constructor(image: Image, random: Random, live?: LiveDisk) {
    this.#random = random;
    this.#count = live?.eventCount ?? 0;
    for (const path of image.folders) this.#names.set(path, FOLDER_NODE);
    for (const [path, content] of image.files) {
      const id = live?.ids.get(path) ?? ++this.#lastFile;
      this.#names.set(path, { id, content: content.slice() });
    }
    this.#lastFile = live?.lastFile ?? this.#lastFile;
  }

  /** Records the start of a step. */
  submit(): void {
    this.#submitted++;
    this.#mark();
  }

  /** Records that the first `count` steps are acknowledged. */
  acknowledge(count: number): void {
    this.#acked = Math.max(this.#acked, count);
    this.#mark();
  }

  /**
   * Records which step runs concurrently with later steps. `undefined` means
   * that there is no such step any more.
   */
  setBackgroundStep(step: number | undefined): void {
    this.#backgroundStep = step;
    this.#mark();
  }

  makeDirectory(path: string): readonly string[] {
    const missing: string[] = [];
    for (let at = path; !this.#isFolder(at); at = dirname(at)) missing.push(at);
    for (const made of missing.toReversed()) {
      this.#names.set(made, FOLDER_NODE);
      this.#addNames(made, [[made, FOLDER]]);
    }
    return missing;
  }

  removeDirectory(path: string): void {
    if (!this.#isFolder(path)) throw new SystemError("ENOENT", path);
    if (this.list(path).length > 0) throw new SystemError("ENOTEMPTY", path);
    this.#names.delete(path);
    this.#addNames(path, [[path, undefined]]);
  }

  list(path: string): readonly string[] {
    if (!this.#isFolder(path)) throw new SystemError("ENOENT", path);
    return [...this.#names.keys()].filter((name) => dirname(name) === path)
      .map((name) => name.slice(path.length + 1));
  }

  open(path: string, mode: OpenMode): number {
    let node = this.#names.get(path);
    if (mode === "create") {
      if (node !== undefined) throw new SystemError("EEXIST", path);
      if (!this.#isFolder(dirname(path))) throw new SystemError("ENOENT", path);
      node = { id: ++this.#lastFile, content: new Uint8Array(0) };
      this.#names.set(path, node);
      this.#addNames(path, [[path, node.id]]);
    }
    if (node === undefined) throw new SystemError("ENOENT", path);
    this.#open.set(++this.#lastHandle, node);
    return this.#lastHandle;
  }

  close(file: number): void {
    if (!this.#open.delete(file)) throw new SystemError("EBADF", "close");
  }

  size(file: number): number {
    return this.#get(file).content.length;
  }

  write(file: number, bytes: Uint8Array, position: number): number {
    this.#write(file, bytes, position);
    return bytes.length;
  }

  async writeLater(
    file: number,
    bytes: Uint8Array,
    position: number,
  ): Promise<number> {
    await this.#pass();
    this.#write(file, bytes, position);
    await this.#pass();
    return bytes.length;
  }

  truncate(file: number, size: number): void {
    const node = this.#get(file);
    node.content = node.content.slice(0, size);
    this.#add({ type: "truncate", file: node.id, size });
  }

  async read(
    file: number,
    bytes: Uint8Array,
    position: number,
  ): Promise<number> {
    const { content } = this.#get(file);
    await Promise.resolve();
    const part = content.subarray(position, position + bytes.length);
    bytes.set(part);
    return part.length;
  }

  async sync(file: number): Promise<void> {
    const { id } = this.#get(file);
    const from = this.#count;
    if (await this.#reaches(id)) this.#add({ type: "sync", file: id, from });
  }

  async syncDirectory(path: string): Promise<void> {
    if (!this.#isFolder(path)) throw new SystemError("ENOENT", path);
    const from = this.#count;
    if (!await this.#reaches(path)) return;
    this.#add({ type: "syncDirectory", folder: path, from });
  }

  rename(from: string, to: string): void {
    const node = this.#find(from);
    if (dirname(from) !== dirname(to)) throw new SystemError("EXDEV", to);
    this.#names.delete(from);
    this.#names.set(to, node);
    this.#addNames(to, [[from, undefined], [to, node.id]]);
  }

  unlink(path: string): void {
    this.#find(path);
    this.#names.delete(path);
    this.#addNames(path, [[path, undefined]]);
  }

  async unlinkLater(path: string): Promise<void> {
    await this.#pass();
    this.unlink(path);
    await this.#pass();
  }

  lock(_path: string): Promise<DirectoryLock> {
    return Promise.resolve({ confirm() {}, release: () => Promise.resolve() });
  }

  /** Returns the current content of the disk, including unflushed changes. */
  image(): Image {
    const files = new Map<string, Uint8Array>();
    const folders = new Set<string>();
    for (const [path, node] of this.#names) {
      if (node === FOLDER_NODE) folders.add(path);
      else files.set(path, node.content);
    }
    return { files, folders };
  }

  /** Records an event. */
  protected note(event: DiskEvent): void {
    this.events.push(event);
  }

  /** Simulates the duration of a flush. */
  protected flush(): Promise<void> {
    return this.#pass();
  }

  /**
   * Flushes a file or a directory. Returns false if an earlier flush of the
   * same target has failed. The operating system then considers the pages
   * clean: later flushes succeed but make nothing durable (H44).
   */
  async #reaches(target: FileId | string): Promise<boolean> {
    try {
      await this.flush();
    } catch (error) {
      this.#unreliable.add(target);
      throw error;
    }
    return !this.#unreliable.has(target);
  }

  #add(event: DiskEvent): void {
    this.#count++;
    this.note(event);
  }

  #mark(): void {
    const [submitted, acked] = [this.#submitted, this.#acked];
    this.#add({
      type: "mark",
      submitted,
      acked,
      backgroundStep: this.#backgroundStep,
    });
  }

  #addNames(path: string, changes: readonly NameChange[]): void {
    this.#add({ type: "names", folder: dirname(path), changes });
  }

  /** Returns the position of the write in the list of events. */
  #write(file: number, bytes: Uint8Array, position: number): void {
    const node = this.#get(file);
    const end = position + bytes.length;
    if (end > node.content.length) {
      const grown = new Uint8Array(end);
      grown.set(node.content);
      node.content = grown;
    }
    node.content.set(bytes, position);
    const copy = bytes.slice();
    this.#add({ type: "write", file: node.id, position, bytes: copy });
  }

  #get(file: number): Node {
    const open = this.#open.get(file);
    if (open === undefined) throw new SystemError("EBADF", `${file}`);
    return open;
  }

  #find(path: string): Node {
    const node = this.#names.get(path);
    if (node === undefined) throw new SystemError("ENOENT", path);
    return node;
  }

  #isFolder(path: string): boolean {
    return path === "/" || this.#names.get(path) === FOLDER_NODE;
  }

  /** Waits a random time, so that other work can run meanwhile. */
  async #pass(): Promise<void> {
    for (let left = this.#random.below(12); left >= 0; left--) {
      await Promise.resolve();
    }
  }
}
