/**
 * Provides a storage in memory that behaves like one on a disk: writes are
 * durable only after a flush, and a crash loses unflushed writes. Use it in
 * tests of hosts and state machines, or for groups that may lose all their
 * data.
 *
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { MemoryStorage } from "@balsa/raft/testing";
 *
 * const storage = new MemoryStorage();
 * const { groups } = await storage.open({ deployment: "orders" });
 * assertEquals(groups, []);
 * await storage.close();
 * ```
 *
 * @module
 */
import { messageOf, RaftError } from "../src/contracts/errors.ts";
import { toHex } from "../src/util/bytes.ts";
import { checkGroupWrite } from "./common/log_bounds.ts";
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
import type {
  Entry,
  GroupId,
  LogIndex,
  SnapshotMeta,
} from "../src/core/types.ts";
import { checkOptions, type OptionTable } from "../src/util/option_checks.ts";
import { copyWrite, Image } from "./memory/image.ts";
import {
  SnapshotCollector,
  type SuspendedSnapshot,
  toReader,
} from "./memory/snapshots.ts";

/** Options of {@linkcode MemoryStorage}. */
export interface MemoryStorageOptions {
  /**
   * Called before every flush with its number: 1, 2, 3 …. The flush waits for
   * the returned promise, which simulates a slow disk. The flush fails if the
   * function throws or the promise rejects, which simulates a broken disk.
   */
  readonly onFlush?: ((flush: number) => void | Promise<void>) | undefined;
  /**
   * Capacity of the disk for entries and snapshots, in bytes. A write beyond it
   * fails as on a full disk. Default: no limit.
   */
  readonly capacityBytes?: number | undefined;
  /**
   * Maximum size of the newest entries that `open` returns per group, in bytes.
   *
   * @default 4 MiB
   */
  readonly tailBytes?: number | undefined;
}

/** Options of {@linkcode MemoryStorage.crash}. */
export interface CrashOptions {
  /**
   * Number of unflushed operations that survive the crash, starting with the
   * oldest one.
   *
   * @default 0
   */
  readonly keepUnflushed?: number | undefined;
}

const OPTIONS: OptionTable<MemoryStorageOptions> = {
  onFlush: null,
  capacityBytes: null,
  tailBytes: null,
};

const CRASH_OPTIONS: OptionTable<CrashOptions> = { keepUnflushed: null };

const DEFAULT_TAIL_BYTES = 4 << 20;

/**
 * The data that survives a crash. `attach` and `crash` return storages that
 * share this object with the original storage.
 */
interface Disk {
  durable: Image;
  deployment: string | undefined;
  incarnation: string;
  /** The open storage that uses the data, if any. */
  owner: MemoryStorage | undefined;
  /** Suspended snapshots, at most one per group. */
  readonly suspended: Map<GroupId, SuspendedSnapshot>;
}

/** A write that the next flush applies to the durable image. */
interface Operation {
  readonly apply: (image: Image) => void;
  /** True if the disk has no room for the write. */
  readonly isTooMuch: boolean;
}

interface Waiter {
  readonly resolve: () => void;
  readonly reject: (error: RaftError) => void;
}

/** A storage in memory that behaves like one on a disk. */
export class MemoryStorage implements Storage {
  readonly #options: MemoryStorageOptions;
  #disk: Disk;
  /** Everything written, flushed or not. */
  #live = new Image();
  /** Unflushed writes, in order. */
  #operations: Operation[] = [];
  /** Callers that wait for the next flush. */
  #waiters: Waiter[] = [];
  #flushing: { readonly waiters: Waiter[] } | undefined;
  /** Settles when the running flushes have ended. */
  #loop: Promise<void> | undefined;
  #flushCount = 0;
  /** Snapshots that are being written. */
  readonly #collecting = new Map<GroupId, SnapshotCollector>();
  /** Calls reject with this error. `undefined` while the storage is open. */
  #refusal: RaftError | undefined = new RaftError(
    "stopped",
    "Cannot use the storage: it is not open",
  );

  /** Creates an empty storage without opening it. */
  constructor(options: MemoryStorageOptions = {}) {
    checkOptions("Cannot make a storage", options, OPTIONS);
    this.#options = options;
    this.#disk = {
      durable: new Image(),
      deployment: undefined,
      incarnation: mintName(),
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
   * incarnation.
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
    checkOptions("Cannot crash", options, CRASH_OPTIONS);
    const kept = this.#operations.slice(0, options.keepUnflushed ?? 0);
    for (const { apply } of kept) apply(this.#disk.durable);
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
    const tailBytes = this.#options.tailBytes ?? DEFAULT_TAIL_BYTES;
    const groups = disk.durable.describe(tailBytes);
    if (groups.length > 0 && disk.deployment !== deployment) {
      throw new RaftError(
        "identityMismatch",
        `Cannot open the storage: it belongs to deployment "${disk.deployment}", expected "${deployment}"`,
      );
    }
    disk.deployment = deployment;
    disk.owner = this;
    for (const { group } of groups) disk.durable.dropUninstalled(group);
    this.#live = disk.durable.copy();
    this.#refusal = undefined;
    return { incarnation: disk.incarnation, groups, repairs: [] };
  }

  /**
   * Writes a batch; see {@linkcode Storage.write}. With `sync: false` the
   * promise resolves when all earlier synced batches are durable.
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
    this.#check(batch);
    const copies = batch.map(copyWrite);
    return this.#submit((image) => {
      for (const write of copies) image.write(write);
    }, options);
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
    return this.#live.describeGroup(group);
  }

  /**
   * See {@linkcode Storage.compact}. Durable when the promise resolves.
   *
   * @throws {RangeError} If `through` is after the group's snapshot.
   */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async compact(group: GroupId, through: LogIndex): Promise<void> {
    this.#requireOpen();
    const { index } = this.#live.snapshotOf(group);
    if (!(through <= index)) {
      throw new RangeError(
        `Cannot compact group ${group} through ${through}: its snapshot is at ${index}`,
      );
    }
    return this.#submit((image) => image.compact(group, through));
  }

  /** See {@linkcode Storage.snapshotWriter}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async snapshotWriter(
    group: GroupId,
    meta: SnapshotMeta,
    { token }: SnapshotWriterOptions = {},
  ): Promise<SnapshotWriter> {
    this.#requireOpen();
    this.#live.snapshotOf(group);
    if (this.#collecting.has(group)) {
      throw new RangeError(
        `Cannot write a snapshot of group ${group}: another one is being written`,
      );
    }
    const own = structuredClone(meta);
    const { suspended } = this.#disk;
    const known = token === undefined ? undefined : suspended.get(group);
    if (token !== undefined) suspended.delete(group);
    const isSame = known !== undefined && known.token === token &&
      isSameMeta(known.meta, own);
    const collector = new SnapshotCollector({
      add: (data) => {
        this.#requireOpen();
        const added = { meta: own, data, token: mintName() };
        return this.#submit((image) => image.addSnapshot(group, added));
      },
      keep: (chunks) => {
        if (token === undefined) return;
        suspended.set(group, { token, meta: own, chunks });
      },
      end: () => void this.#collecting.delete(group),
    }, isSame ? known.chunks : []);
    this.#collecting.set(group, collector);
    return collector;
  }

  /** See {@linkcode Storage.snapshotReader}. */
  // deno-lint-ignore require-await -- a rejection, never a throw
  async snapshotReader(group: GroupId): Promise<SnapshotReader | undefined> {
    this.#requireOpen();
    const stored = this.#live.newestSnapshot(group);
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
    this.#collecting.get(group)?.abort();
    return this.#submit((image) => image.destroy(group));
  }

  /** Flushes all writes and releases the data. Never rejects. */
  async close(): Promise<void> {
    if (this.#refusal === undefined) {
      const last = this.#submit(() => {});
      this.#refusal = new RaftError(
        "stopped",
        "Cannot use the storage: it was closed",
      );
      await last.catch(() => {});
    }
    await this.#loop;
    if (this.#disk.owner === this) this.#disk.owner = undefined;
  }

  #requireOpen(): void {
    if (this.#refusal !== undefined) throw this.#refusal;
  }

  /** Checks a whole batch before any of it is applied. */
  #check(batch: readonly GroupWrite[]): void {
    const ahead = new Map<GroupId, ReturnType<typeof checkGroupWrite>>();
    for (const write of batch) {
      const { group, snapshot } = write;
      const before = ahead.get(group) ?? this.#live.boundsOf(group);
      ahead.set(group, checkGroupWrite(write, before));
      if (snapshot === undefined) {
        this.#checkContained(write);
        continue;
      }
      const stored = this.#live.newestSnapshot(group)?.meta;
      if (stored?.index !== snapshot.index || stored.term !== snapshot.term) {
        throw new RangeError(
          `Cannot write to group ${group}: no data is stored for its snapshot at index ${snapshot.index} of term ${snapshot.term}`,
        );
      }
    }
  }

  /**
   * Rejects entries that a snapshot contains: they are committed and must not
   * be replaced (H64).
   */
  #checkContained({ group, entries }: GroupWrite): void {
    const [first] = entries;
    if (first === undefined || this.#live.boundsOf(group) === undefined) return;
    const { index } = this.#live.snapshotOf(group);
    if (first.index > index) return;
    throw new RangeError(
      `Cannot write to group ${group}: entry ${first.index} is already in the snapshot at index ${index}`,
    );
  }

  /** Applies an operation immediately and flushes it later. */
  #submit(
    apply: (image: Image) => void,
    options: WriteOptions = {},
  ): Promise<void> {
    apply(this.#live);
    const capacity = this.#options.capacityBytes ?? Infinity;
    this.#operations.push({
      apply,
      isTooMuch: this.#live.bytes > capacity,
    });
    const isAwaited = options.sync !== false || this.#waiters.length > 0;
    const waiters = isAwaited ? this.#waiters : this.#flushing?.waiters;
    if (waiters === undefined) return Promise.resolve();
    const settled = new Promise<void>((resolve, reject) => {
      waiters.push({ resolve, reject });
    });
    this.#loop ??= this.#run();
    return settled;
  }

  /** Flushes while callers are waiting. Never rejects. */
  async #run(): Promise<void> {
    // Let the caller finish its synchronous code, so that all writes of that
    // code share the first flush.
    await Promise.resolve();
    while (this.#waiters.length > 0) {
      const operations = this.#operations;
      this.#flushing = { waiters: this.#waiters };
      this.#waiters = [];
      const count = operations.length;
      try {
        await this.#options.onFlush?.(++this.#flushCount);
        // Stop if the storage has crashed. The crash has replaced the
        // operations and rejected the waiting callers.
        if (operations !== this.#operations) break;
        this.#flush(operations.splice(0, count));
        for (const { resolve } of this.#flushing.waiters) resolve();
      } catch (error) {
        this.#fail(error);
      }
      this.#flushing = undefined;
    }
    this.#loop = undefined;
  }

  #flush(operations: readonly Operation[]): void {
    for (const { apply, isTooMuch } of operations) {
      if (isTooMuch) {
        throw new Error(
          `The disk is full: it has room for ${this.#options.capacityBytes} bytes`,
        );
      }
      apply(this.#disk.durable);
    }
  }

  #fail(error: unknown): void {
    this.#stop(
      new RaftError(
        "storageFailed",
        `Cannot write to the storage: ${messageOf(error)}`,
        { cause: error },
      ),
    );
  }

  #stop(refusal: RaftError): void {
    this.#refusal = refusal;
    const waiters = [...this.#flushing?.waiters ?? [], ...this.#waiters];
    this.#waiters = [];
    this.#operations = [];
    for (const { reject } of waiters) reject(refusal);
  }
}

function isSameMeta(a: SnapshotMeta, b: SnapshotMeta): boolean {
  return JSON.stringify(a) === JSON.stringify(b);
}

function mintName(): string {
  return toHex(crypto.getRandomValues(new Uint8Array(16)));
}
