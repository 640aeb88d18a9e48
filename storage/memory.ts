/**
 * In-memory storage that simulates a disk.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../src/codec/options.ts";
import { noop } from "../src/util/tasks.ts";
import { randomId } from "./common/options.ts";
import { LogSuffix } from "./common/log_suffix.ts";
import { IoQueue } from "./common/io_queue.ts";
import {
  afterCompaction,
  afterSnapshot,
  checkBatch,
  describeGroup,
  type GroupContents,
  missingGroup,
  newestSnapshot,
  type StoredSnapshot,
  withoutWaiting,
} from "./common/group_contents.ts";
import { writerBusy, writerEnded } from "./common/errors.ts";
import { actionError, messageOf, RaftError } from "../src/contracts/errors.ts";
import { copyBytes, joinBytes } from "../src/util/bytes.ts";
import { checkRange, newestEntries } from "./common/log_bounds.ts";
import type {
  GroupWrite,
  OpenedStorage,
  ReadRange,
  SnapshotReader,
  SnapshotWriter,
  SnapshotWriterOptions,
  Storage,
  StorageIdentity,
  StoredGroup,
  WriteOptions,
} from "../src/contracts/storage.ts";
import {
  type Entry,
  entryBytes,
  type GroupId,
  type LogIndex,
  type SnapshotMeta,
} from "../src/core/types.ts";

/** Options of {@linkcode MemoryStorage}. */
export interface MemoryStorageOptions {
  /**
   * Called before every flush with its number: 1, 2, 3 …. Return a slow promise
   * to simulate a slow disk, or throw or reject to simulate a broken one.
   */
  readonly onFlush?: ((flush: number) => void | Promise<void>) | undefined;
  /**
   * What a restart loads.
   *
   * These options carry no compatibility promise: any release may change them.
   */
  readonly tuning?: {
    /**
     * Maximum size of the newest entries that `open` returns per group, in bytes.
     *
     * @default {4 MiB}
     */
    readonly tailBytes?: number | undefined;
  } | undefined;
}

/** Options of {@linkcode MemoryStorage.crash}. */
export interface CrashOptions {
  /**
   * Number of unflushed operations that survive the crash, starting with the
   * oldest one.
   *
   * @default {0}
   */
  readonly keepUnflushed?: number | undefined;
}

/** A non-negative number. Unlike `z.number`, it accepts `Infinity`. */
const AMOUNT = z.custom<number>(
  (value) => typeof value === "number" && value >= 0,
  {
    error: "a number of at least 0",
  },
);

const OPTIONS = z.strictObject(
  {
    onFlush: z.optional(callback<MemoryStorageOptions["onFlush"]>()),
    tuning: z.prefault(
      z.strictObject({
        tailBytes: z._default(wholeNumber(0), 4 << 20),
      }),
      {},
    ),
  } satisfies OptionShape<MemoryStorageOptions>,
);

const CRASH_OPTIONS = z.strictObject(
  {
    keepUnflushed: z._default(AMOUNT, 0),
  } satisfies OptionShape<CrashOptions>,
);

/** Size of the chunks that a snapshot reader yields. */
const CHUNK_BYTES = 64 << 10;

/**
 * The data that survives a crash. `attach` and `crash` return storages that
 * share this object with the original storage.
 */
interface Disk {
  durable: Image;
  deployment: string | undefined;
  storageId: string;
  /** The open storage that uses the data, if any. */
  owner: MemoryStorage | undefined;
  /** Suspended snapshots, at most one per group. */
  readonly suspended: Map<GroupId, UnfinishedSnapshot>;
}

/** The data of a snapshot. */
interface SnapshotBytes {
  readonly bytes: Uint8Array;
  /** Unique to this snapshot. */
  readonly token: string;
}

/** The stored part of an unfinished snapshot. */
interface UnfinishedSnapshot {
  readonly token: string | undefined;
  readonly meta: SnapshotMeta;
  readonly chunks: Uint8Array[];
}

/** An immutable, validated change to one group. */
interface GroupChange {
  readonly group: GroupId;
  /** The new contents, or `undefined` if the group is destroyed. */
  readonly contents: GroupContents<SnapshotBytes> | undefined;
  /** The entries that were written with this change. */
  readonly entries?: readonly Entry[];
}

/**
 * Storage that keeps the log and snapshots in memory, for tests. **All data is
 * lost when the process exits.**
 *
 * It simulates a disk: `crash()` discards unflushed writes, `attach()` reuses
 * the data for a restart, and `onFlush` can make it slow or broken.
 * Each member needs its own instance.
 *
 * For durable alternatives, see `docs/guides/storage.md`.
 *
 * @example A member without files or ports
 * ```ts
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { startMember } from "@balsa/raft/member";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 *
 * await using member = await startMember({
 *   address: "a:1",
 *   members: ["a:1"],
 *   machine: new KvMachine(),
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * await member.ready;
 * ```
 */
export class MemoryStorage implements Storage {
  readonly #options: z.output<typeof OPTIONS>;
  #disk: Disk;
  /** Everything written, flushed or not. */
  #live = new Image();
  /** The changes of each call that is not flushed yet, oldest first. */
  #unflushed: (readonly GroupChange[])[] = [];
  /** Replaced by each `open`. */
  #queue = this.#newQueue();
  #flushCount = 0;
  /** Snapshots that are being written. */
  readonly #collecting = new Map<GroupId, SnapshotWriter>();
  /** Calls reject with this error. `undefined` while the storage is open. */
  #refusal: RaftError | undefined = new RaftError(
    "stopped",
    "Cannot use the storage: it is not open",
  );

  /** Creates an empty storage without opening it. */
  constructor(options: MemoryStorageOptions = {}) {
    this.#options = parseOptions(
      "Invalid MemoryStorage options",
      OPTIONS,
      options,
    );
    this.#disk = {
      durable: new Image(),
      deployment: undefined,
      storageId: randomId(),
      owner: undefined,
      suspended: new Map(),
    };
  }

  /**
   * Creates another storage for the same data, as a restart does. The caller
   * must open it.
   */
  attach(options: MemoryStorageOptions = this.#options): MemoryStorage {
    const other = new MemoryStorage(options);
    other.#disk = this.#disk;
    return other;
  }

  /**
   * Creates another storage with a copy of the durable data, as if the disk had
   * been copied. The caller must open it. Both storages have the same
   * storage id.
   */
  copy(): MemoryStorage {
    const { durable, suspended, ...rest } = this.#disk;
    const other = new MemoryStorage(this.#options);
    other.#disk = {
      ...rest,
      durable: durable.copy(),
      suspended: new Map(suspended),
      owner: undefined,
    };
    return other;
  }

  /**
   * Simulates a power loss: unflushed writes are lost and this storage stops.
   * Pending writes reject with `stopped`. Returns a new storage for the
   * remaining data. The caller must open it.
   */
  crash(options: CrashOptions = {}): MemoryStorage {
    const { keepUnflushed } = parseOptions(
      "Cannot crash",
      CRASH_OPTIONS,
      options,
    );
    const kept = this.#unflushed.slice(0, keepUnflushed);
    for (const changes of kept) this.#disk.durable.apply(changes);
    this.#stop(new RaftError("stopped", "Cannot use the storage: it crashed"));
    if (this.#disk.owner === this) this.#disk.owner = undefined;
    return this.attach();
  }

  /** Damages a stored entry. `read` and `open` then report it as corrupt. */
  damage(group: GroupId, index: LogIndex): void {
    this.#live.damage(group, index);
    this.#disk.durable.damage(group, index);
  }

  /** See {@linkcode Storage.open}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async open(identity: StorageIdentity): Promise<OpenedStorage> {
    const disk = this.#disk;
    if (disk.owner !== undefined) {
      throw new RaftError(
        "locked",
        "Cannot open the storage: another storage has the same data open",
      );
    }
    const { deployment } = identity;
    const groups = disk.durable.describe(this.#options.tuning.tailBytes);
    if (groups.length > 0 && disk.deployment !== deployment) {
      throw actionError(
        "identityMismatch",
        "Cannot open the storage",
        `it belongs to deployment "${disk.deployment}", expected "${deployment}"`,
      );
    }
    disk.deployment = deployment;
    disk.owner = this;
    for (const { group } of groups) disk.durable.dropUninstalled(group);
    this.#live = disk.durable.copy();
    this.#queue = this.#newQueue();
    this.#refusal = undefined;
    return { storageId: disk.storageId, groups, repairs: [] };
  }

  /**
   * Writes a batch; see {@linkcode Storage.write}.
   *
   * @throws {RangeError} If the batch contradicts what is stored, installs a
   * snapshot without data, or replaces entries that the group's snapshot
   * contains. The batch then has no effect.
   */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async write(
    batch: readonly GroupWrite[],
    options?: WriteOptions,
  ): Promise<void> {
    this.#requireOpen();
    const checked = checkBatch(batch, (group) => this.#live.contentsOf(group));
    const changes = checked.map(({ contents, write: { entries, group } }) => (
      { group, contents, entries: entries.map(copyEntry) }
    ));
    return this.#submit(changes, options);
  }

  /** See {@linkcode Storage.read}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async read(range: ReadRange): Promise<Entry[]> {
    this.#requireOpen();
    return this.#live.read(range);
  }

  /** See {@linkcode Storage.readGroup}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async readGroup(group: GroupId): Promise<StoredGroup | undefined> {
    this.#requireOpen();
    // The next `open` deletes the snapshot from the durable image.
    this.#live.dropUninstalled(group);
    const contents = this.#live.contentsOf(group);
    return contents && describeGroup(group, contents);
  }

  /**
   * See {@linkcode Storage.compact}. Durable when the promise resolves.
   *
   * @throws {RangeError} If `through` is after the group's snapshot.
   */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async compact(group: GroupId, through: LogIndex): Promise<void> {
    this.#requireOpen();
    const before = this.#live.require(group).contents;
    const contents = afterCompaction(before, group, through);
    return this.#submit([{ group, contents }]);
  }

  /** See {@linkcode Storage.dropOldSnapshots}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async dropOldSnapshots(group: GroupId): Promise<void> {
    this.#requireOpen();
    const { suspended } = this.#disk;
    const current = this.#live.contentsOf(group)?.snapshot.index ?? 0;
    const index = suspended.get(group)?.meta.index ?? Infinity;
    if (index < current) suspended.delete(group);
  }

  /** See {@linkcode Storage.purge}. */
  async purge(group: GroupId): Promise<void> {
    await this.dropOldSnapshots(group);
    this.#requireOpen();
    await this.#queue.run(this.#flush);
  }

  /** See {@linkcode Storage.snapshotWriter}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async snapshotWriter(
    group: GroupId,
    meta: SnapshotMeta,
    { token }: SnapshotWriterOptions = {},
  ): Promise<SnapshotWriter> {
    this.#requireOpen();
    this.#live.require(group);
    if (this.#collecting.has(group)) throw writerBusy(group);
    const own = structuredClone(meta);
    const { suspended } = this.#disk;
    const known = token === undefined ? undefined : suspended.get(group);
    if (token !== undefined) suspended.delete(group);
    const isSame = known !== undefined && known.token === token &&
      isSameMeta(known.meta, own);
    const chunks = isSame ? [...known.chunks] : [];
    const writer = this.#collect(group, { token, meta: own, chunks });
    this.#collecting.set(group, writer);
    return writer;
  }

  /** Returns a writer that appends copies of its data to `chunks`. */
  #collect(
    group: GroupId,
    { chunks, meta, token }: UnfinishedSnapshot,
  ): SnapshotWriter {
    let offset = chunks.reduce((sum, { length }) => sum + length, 0);
    const isOpen = () => this.#collecting.get(group) === writer;
    const writer: SnapshotWriter = {
      get offset() {
        return offset;
      },
      write(chunk, at = offset) {
        if (!isOpen()) return Promise.reject(writerEnded());
        if (at > offset) return Promise.resolve(false);
        const added = copyBytes(chunk.subarray(offset - at));
        chunks.push(added);
        offset += added.length;
        return Promise.resolve(true);
      },
      commit: async () => {
        if (!isOpen()) throw writerEnded();
        this.#collecting.delete(group);
        this.#requireOpen();
        const data = { bytes: joinBytes(chunks), token: randomId() };
        const before = this.#live.require(group).contents;
        const contents = afterSnapshot(before, { meta, data });
        await this.#submit([{ group, contents }]);
      },
      abort: () => {
        if (isOpen()) this.#collecting.delete(group);
        return Promise.resolve();
      },
      suspend: () => {
        if (isOpen() && token !== undefined) {
          this.#disk.suspended.set(group, { token, meta, chunks });
        }
        return writer.abort();
      },
    };
    return writer;
  }

  /** See {@linkcode Storage.snapshotReader}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async snapshotReader(group: GroupId): Promise<SnapshotReader | undefined> {
    this.#requireOpen();
    const contents = this.#live.contentsOf(group);
    const stored = contents && newestSnapshot(contents);
    return stored && toReader(stored);
  }

  /**
   * See {@linkcode Storage.destroyGroup}. Does nothing if the group does not
   * exist.
   */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async destroyGroup(group: GroupId): Promise<void> {
    this.#requireOpen();
    this.#disk.suspended.delete(group);
    // Abort an unfinished snapshot. Otherwise its writer could add it to a new
    // group with the same id.
    this.#collecting.delete(group);
    return this.#submit([{ group, contents: undefined }]);
  }

  /** Flushes all writes, and keeps the data for `attach`. Never rejects. */
  async close(): Promise<void> {
    if (this.#refusal === undefined) {
      this.#refusal = new RaftError(
        "stopped",
        "Cannot use the storage: it was closed",
      );
      await this.#submit([]).catch(noop);
    }
    await this.#queue.idle();
    if (this.#disk.owner === this) this.#disk.owner = undefined;
  }

  #requireOpen(): void {
    if (this.#refusal !== undefined) throw this.#refusal;
  }

  /** Applies changes immediately and flushes them later. */
  #submit(
    changes: readonly GroupChange[],
    options: WriteOptions = {},
  ): Promise<void> {
    this.#live.apply(changes);
    this.#unflushed.push(changes);
    if (options.sync === false) return Promise.resolve();
    return this.#queue.run(this.#flush);
  }

  readonly #flush = async (): Promise<void> => {
    const unflushed = this.#unflushed;
    const count = unflushed.length;
    await this.#options.onFlush?.(++this.#flushCount);
    // A crash has replaced the list and rejected the waiting callers.
    if (unflushed !== this.#unflushed) return;
    for (const changes of unflushed.splice(0, count)) {
      this.#disk.durable.apply(changes);
    }
  };

  #newQueue(): IoQueue {
    return new IoQueue({
      toFailure: (cause) =>
        new RaftError(
          "storageFailed",
          `Cannot write to the storage: ${messageOf(cause)}`,
          { cause },
        ),
      onFailure: (failure) => this.#stop(failure),
    });
  }

  #stop(refusal: RaftError): void {
    this.#refusal = refusal;
    this.#unflushed = [];
    this.#queue.stop(refusal);
  }
}

/** One group of an image. */
interface GroupImage {
  contents: GroupContents<SnapshotBytes>;
  /** All entries of the log. */
  readonly entries: LogSuffix<Entry>;
  /** The entries that cannot be read. */
  readonly damaged: Set<Entry>;
}

/**
 * The contents of a disk. A storage has two images, one of all changes and one
 * of the durable changes.
 */
class Image {
  readonly #groups = new Map<GroupId, GroupImage>();

  contentsOf(group: GroupId): GroupContents<SnapshotBytes> | undefined {
    return this.#groups.get(group)?.contents;
  }

  /** @throws {RangeError} If the group does not exist. */
  require(group: GroupId): GroupImage {
    const image = this.#groups.get(group);
    if (image === undefined) throw missingGroup(group);
    return image;
  }

  apply(changes: readonly GroupChange[]): void {
    for (const { contents, entries = [], group } of changes) {
      const known = this.#groups.get(group);
      if (contents === undefined) {
        this.#groups.delete(group);
        continue;
      }
      const image = known ??
        {
          contents,
          entries: new LogSuffix<Entry>(),
          damaged: new Set<Entry>(),
        };
      this.#groups.set(group, image);
      image.contents = contents;
      const gone = image.entries.update(contents.bounds, entries);
      for (const entry of gone) image.damaged.delete(entry);
    }
  }

  /** Deletes the snapshot of a group that is not installed yet, if any. */
  dropUninstalled(group: GroupId): void {
    const contents = this.contentsOf(group);
    if (contents === undefined) return;
    this.apply([{ group, contents: withoutWaiting(contents) }]);
  }

  /** Returns copies of the entries in a range; see `Storage.read`. */
  read(range: ReadRange): Entry[] {
    const { group, from, through, maxBytes } = range;
    const image = this.require(group);
    checkRange(range, image.contents.bounds);
    const entries: Entry[] = [];
    let bytes = 0;
    for (let index = from; index <= through; index++) {
      const entry = entryAt(image, index);
      if (entry === undefined) break;
      if (image.damaged.has(entry)) throw damage(group, index);
      bytes += entryBytes(entry);
      if (entries.length > 0 && bytes > maxBytes) break;
      entries.push(copyEntry(entry));
    }
    return entries;
  }

  /** Damages an entry, so that reading it fails. */
  damage(group: GroupId, index: LogIndex): void {
    const image = this.require(group);
    const entry = entryAt(image, index);
    if (entry !== undefined) image.damaged.add(entry);
  }

  /**
   * Returns the data of all groups as `Storage.open` does.
   *
   * @throws {RaftError} `corrupt` if an entry is damaged.
   */
  describe(tailBytes: number): StoredGroup[] {
    return [...this.#groups].sort(([a], [b]) => a - b).map(([group, image]) => {
      for (const { index } of image.damaged) throw damage(group, index);
      const tail = newestEntries(image.entries.values, tailBytes).map(
        copyEntry,
      );
      return { ...describeGroup(group, image.contents), tail };
    });
  }

  copy(): Image {
    const copy = new Image();
    for (const [group, { contents, damaged, entries }] of this.#groups) {
      copy.#groups.set(group, {
        contents,
        entries: entries.copy(),
        damaged: new Set(damaged),
      });
    }
    return copy;
  }
}

function entryAt({ entries }: GroupImage, index: LogIndex): Entry | undefined {
  return entries.values[index - entries.firstIndex];
}

function copyEntry(entry: Entry): Entry {
  return entry.type === "command"
    ? { ...entry, data: copyBytes(entry.data) }
    : structuredClone(entry);
}

function damage(group: GroupId, index: LogIndex): RaftError {
  return new RaftError(
    "corrupt",
    `Cannot read entry ${index} of group ${group}: it is damaged`,
    { file: `memory:group-${group}`, offset: index },
  );
}

/** Creates a reader for a stored snapshot. It yields copies of the data. */
function toReader(
  { data, meta }: StoredSnapshot<SnapshotBytes>,
): SnapshotReader {
  const { bytes, token } = data;
  return {
    meta: structuredClone(meta),
    bytes: bytes.length,
    token,
    async *chunks(fromOffset = 0) {
      for (let at = fromOffset; at < bytes.length; at += CHUNK_BYTES) {
        yield copyBytes(bytes.subarray(at, at + CHUNK_BYTES));
      }
    },
  };
}

function isSameMeta(a: SnapshotMeta, b: SnapshotMeta): boolean {
  return JSON.stringify(a) === JSON.stringify(b);
}
