/**
 * The storage interface. All groups of a host share one storage, whose contract
 * is described on {@linkcode Storage}.
 *
 * @module
 */
import type {
  AppliedConf,
  Entry,
  GroupId,
  HardState,
  LogIndex,
  MemberId,
  SnapshotMeta,
  Term,
  TermRun,
} from "../core/types.ts";
import { RaftError } from "./errors.ts";
import type { Problem } from "./problems.ts";

/** Identifies the owner of the data. */
export interface StorageIdentity {
  /** Name of the deployment. Data of another deployment is refused. */
  readonly deployment: string;
}

/** The content of a storage when it is opened. */
export interface OpenedStorage {
  /**
   * Id of this storage, 32 hexadecimal digits, created together with the
   * storage. It shows whether a member runs on its original disk or on an empty
   * or foreign one.
   */
  readonly storageId: string;
  /**
   * The absolute path of the data, if it is in the file system. The host logs it
   * when it starts without data.
   */
  readonly path?: string | undefined;
  /** All groups that were written and not destroyed. */
  readonly groups: readonly StoredGroup[];
  /**
   * Destroyed groups whose data could not be deleted completely. The host calls
   * `destroyGroup` before it creates a group with the same id.
   */
  readonly remaining?: readonly GroupId[] | undefined;
  /**
   * Repairs that were necessary to open the storage. The host reports them as
   * events.
   */
  readonly repairs: readonly StorageRepair[];
  /**
   * False if a power failure can lose flushed writes on this platform. The host
   * then reports the problem `flushNotDurable`.
   *
   * @default {true}
   */
  readonly isDurable?: boolean | undefined;
  /**
   * Required if the storage has no lock, so that a second process can take over
   * the data. Resolves if no other process had opened the data when the function
   * was called. The host waits for this before it handles messages and
   * linearizable reads, and stops its members if the promise rejects.
   *
   * @throws {RaftError} `locked` if another process has taken over.
   */
  readonly confirmOwnership?: (() => Promise<void>) | undefined;
  /**
   * Returns the current problems, for `RaftGroup.problems`. The host calls it
   * immediately and then every few seconds, which keeps a Durable Object awake.
   */
  readonly problems?: (() => readonly Problem[]) | undefined;
}

/** A repair without any loss of durable data. */
export interface StorageRepair {
  /**
   * - `"tornTail"`: an incomplete last write was cut off.
   * - `"damagedSnapshot"`: a snapshot was quarantined. An older snapshot and
   *   the log contain all its data.
   * - `"damagedIndex"`: an index file was damaged. The storage replaces it. The
   *   file contains no data of its own and only makes opening faster.
   */
  readonly type: "tornTail" | "damagedSnapshot" | "damagedIndex";
  /** The damaged or incomplete file. */
  readonly file: string;
  /** New end of the file, or position of the damage, in bytes. */
  readonly offset: number;
  /** Number of bytes that were cut off, or size of the damaged index file. */
  readonly bytes?: number | undefined;
}

/** The stored data of one group. */
export interface StoredGroup {
  /** Number of the group. */
  readonly group: GroupId;
  /** Id of the member. No other member can start with this data. */
  readonly id: MemberId;
  /** The newest hard state. */
  readonly hardState: HardState;
  /**
   * The newest snapshot, which contains all entries before `firstIndex`. Before
   * the first snapshot, it has index 0 and the initial configuration.
   */
  readonly snapshot: SnapshotMeta;
  /** The newest configuration written with {@linkcode GroupWrite.conf}. */
  readonly conf?: AppliedConf | undefined;
  /** First index in the log. */
  readonly firstIndex: LogIndex;
  /** Last index in the log, or `firstIndex - 1` if the log is empty. */
  readonly lastIndex: LogIndex;
  /** Term of the entry before `firstIndex`. */
  readonly prevTerm: Term;
  /** Terms of the entries in the log. Empty if the log is empty. */
  readonly termRuns: readonly TermRun[];
  /**
   * The newest entries up to `lastIndex`, limited in total size. Entries that
   * the snapshot contains may be left out.
   */
  readonly tail: readonly Entry[];
  /**
   * Set if acknowledged data of the group is damaged or missing. The host then
   * refuses to start the group with this error, but starts the other groups.
   */
  readonly damage?: RaftError | undefined;
}

/** The changes of one group in a batch. */
export interface GroupWrite {
  /** Number of the group. */
  readonly group: GroupId;
  /**
   * Creates the group with a member id and an initial state. Required in the
   * first write of a group. Later writes may contain `create` only while the
   * log of a joining member is empty, because such a member learns its initial
   * configuration later.
   */
  readonly create?: {
    readonly id: MemberId;
    readonly snapshot: SnapshotMeta;
  } | undefined;
  /** Replaces the stored hard state. */
  readonly hardState?: HardState | undefined;
  /**
   * Replaces the log up to the snapshot's index. The snapshot's data is already
   * stored.
   */
  readonly snapshot?: SnapshotMeta | undefined;
  /**
   * Entries without gaps. They replace all stored entries with the same or
   * higher indexes.
   */
  readonly entries: readonly Entry[];
  /** A configuration that was applied. */
  readonly conf?: AppliedConf | undefined;
}

/** Options of {@linkcode Storage.write}. */
export interface WriteOptions {
  /**
   * `false` if no message depends on this batch, because only a commit index
   * has changed. The write may then resolve at once, and the batch becomes
   * durable with the next synced one or at `close`.
   *
   * @default {true}
   */
  readonly sync?: boolean | undefined;
}

/** A range of stored entries. */
export interface ReadRange {
  /** Number of the group. */
  readonly group: GroupId;
  /** First index, inclusive. */
  readonly from: LogIndex;
  /** Last index, inclusive. */
  readonly through: LogIndex;
  /** Maximum total size. The first entry is returned even if it is larger. */
  readonly maxBytes: number;
}

/** Options of {@linkcode Storage.snapshotWriter}. */
export interface SnapshotWriterOptions {
  /**
   * Identifies the exact bytes that will be written, see
   * {@linkcode SnapshotReader.token}. If a suspended snapshot has the same
   * token and the same metadata, the writer resumes it, even after a restart.
   * Suspended snapshots with another token are deleted.
   */
  readonly token?: string | undefined;
}

/** Stores a snapshot, which becomes visible only as a whole. */
export interface SnapshotWriter {
  /** Number of bytes stored so far. The next chunk belongs at this offset. */
  readonly offset: number;
  /**
   * Stores a chunk that belongs at offset `at`, by default at the current
   * `offset`. Skips the part that is already stored.
   *
   * @returns A promise that resolves when the writer can accept more data. The
   * result is `false` if bytes before `at` are missing. The writer has then
   * stored nothing. Otherwise, the result is `true`.
   * @throws {RaftError} `snapshotFailed` if the snapshot cannot be stored. The
   * storage then deletes the snapshot. Other data is not affected.
   * `storageFailed` if the storage failed permanently.
   */
  write(chunk: Uint8Array, at?: number): Promise<boolean>;
  /**
   * Makes the snapshot durable and visible. It replaces older snapshots, which
   * stay unchanged until then, even after a crash.
   */
  commit(): Promise<void>;
  /** Deletes an unfinished snapshot. Otherwise does nothing. */
  abort(): Promise<void>;
  /**
   * Closes the writer but keeps its data, so that a later writer with the same
   * token and metadata can resume. Without a token, the data is deleted. Does
   * nothing after `commit`, `abort` or `suspend`.
   */
  suspend(): Promise<void>;
}

/** A stored snapshot. */
export interface SnapshotReader {
  /** Index, term and configuration of the snapshot. */
  readonly meta: SnapshotMeta;
  /** Length of the data in bytes. */
  readonly bytes: number;
  /** Identifies the exact data. Different data never has the same token. */
  readonly token?: string | undefined;
  /**
   * Yields the data in chunks, starting at an offset. Can be called several
   * times.
   *
   * @throws {RaftError} `corrupt` when the reader reaches damaged or missing
   * data. It never yields such data. `compacted` if the storage has deleted the
   * snapshot. This can happen only after `release`, when a newer snapshot
   * exists.
   */
  chunks(fromOffset?: number): AsyncIterable<Uint8Array>;
  /** Allows the storage to delete the snapshot when a newer one exists. */
  release?(): void;
}

/** A part of the stored data that cannot be read. */
export interface StorageDamage {
  /** The group that the damaged data belongs to. */
  readonly group: GroupId;
  /** The damaged file. */
  readonly file: string;
  /** Position of the damage in bytes. */
  readonly offset: number;
  /** A human-readable description. */
  readonly reason: string;
}

/** Receives problems that a storage detects in the background. */
export interface StorageObserver {
  /**
   * The storage has failed, for example because another process has taken its
   * lock. All members of the host must stop.
   */
  failed(error: RaftError): void;
  /**
   * A group has damaged log entries, but the storage remains usable. If the
   * group is running, the host takes a snapshot so that the entries can be
   * dropped. The storage may repeat the call until then.
   */
  damaged(damage: StorageDamage): void;
}

/**
 * Stores the data of all groups of a host.
 *
 * A correct storage follows these rules. The contract suite in
 * `@balsa/raft/testing` tests each of them:
 *
 * 1. A synced batch whose `write` has resolved survives every crash. After a crash, an
 *    unresolved batch may be complete, missing, or cut off after one of its
 *    group writes. A group write is never cut off, and no batch is present
 *    without the batches before it.
 * 2. The entries of a group write replace everything that is stored from the
 *    first entry's index on. Hard state and entries become durable together.
 * 3. The host has one `write` in flight. It combines the writes of all groups
 *    into the next batch (group commit), so a storage needs no batching of its
 *    own. If a caller does not wait, the storage may reject the later batch,
 *    but it never stores batches out of call order.
 * 4. Replaced entries never reappear, not even after a crash.
 * 5. `open` returns the content of all resolved batches, with the same terms,
 *    types and payload bytes.
 * 6. `write` copies or writes its arguments before it returns. The caller owns
 *    everything that the storage returns.
 * 7. After a failed write or flush all later calls reject with `storageFailed`.
 *    The storage never retries a failed flush.
 * 8. Damaged data causes an error with code `corrupt` that names the file and
 *    the offset. An incomplete last batch is not damage. If `open` finds damage
 *    that affects only one group, it can return the error as `damage` of this
 *    group instead of rejecting.
 * 9. If the data is already open, `open` rejects with `locked`. If the data
 *    belongs to another deployment, `open` rejects with `identityMismatch`. In
 *    both cases, the data stays unchanged. Data without groups can be opened by
 *    any deployment.
 * 10. `read` returns the stored entries of a range in order, with a total size
 *     of at most `maxBytes`. It returns at least one entry, even if that entry
 *     is larger.
 * 11. `readGroup` returns the same data for a group as `open`, but without a
 *     tail. Both delete a snapshot that was stored but never installed.
 * 12. A snapshot is either complete or not present. A writer continues a
 *     suspended snapshot after its last stored byte, and skips data that is
 *     already stored. A crash may lose some of the stored bytes, but it never
 *     mixes the bytes of different snapshots.
 *
 * **Lost files.** A storage that keeps files resolves a write only after it has
 * confirmed that the write went into the files that `open` would read. If one was
 * removed, moved or replaced, the write fails as in rule 7, and the storage keeps
 * what it can of the earlier ones. The contract suite cannot test this.
 *
 * **Order of calls.** `open` comes first and `close` comes last. The first
 * write of a group creates the group. A destroyed group is created again only
 * after `destroyGroup` has resolved.
 *
 * **Concurrent calls.** Two calls of `write` never overlap. All other calls
 * between `open` and `close` may overlap with a write and with each other. Each
 * group has at most one snapshot writer and any number of snapshot readers.
 * Snapshots may be read during all other calls.
 *
 * **Ownership of bytes.** See rule 6. The caller may change a chunk as soon as
 * `write` of its {@linkcode SnapshotWriter} has resolved.
 *
 * **Errors.** If a call rejects:
 *
 * - `open`: the host does not start.
 * - `write`: all members of the host stop.
 * - `compact`: the member stops.
 * - `purge` or `dropOldSnapshots`: only the purges that wait for it fail.
 * - `destroyGroup`: the other groups are not affected. The host calls
 *   `destroyGroup` again before it creates a group with the same id.
 * - `read`: a follower does not get the entries from this member. If the member
 *   needs the entries itself, it stops.
 * - A snapshot writer: after `snapshotFailed` the member keeps its log and
 *   tries again later. After `unsupported` it takes no snapshots. After any
 *   other error it stops.
 */
export interface Storage {
  /**
   * Locks the data, checks its owner and recovers from a crash. Called once,
   * before all other methods.
   *
   * @throws {RaftError} `locked`, `identityMismatch`, `corrupt`,
   * `unsupportedFormat` or `storageFailed`.
   */
  open(identity: StorageIdentity): Promise<OpenedStorage>;
  /**
   * Registers the observer of background problems. Called at most once,
   * directly after `open`. Without this method, members notice a failure of the
   * storage only at their next write.
   */
  observe?(observer: StorageObserver): void;
  /**
   * Returns the disk's free and total space, if there is a disk. The host calls
   * it every few seconds, and reports a nearly full disk as a problem.
   */
  space?():
    | { readonly freeBytes: number; readonly totalBytes: number }
    | undefined;
  /**
   * Writes a batch. Resolves when it is durable. The caller waits for the promise
   * before it writes the next batch.
   */
  write(batch: readonly GroupWrite[], options?: WriteOptions): Promise<void>;
  /**
   * Reads entries that were passed to `write`, even if they are not durable
   * yet.
   *
   * @throws {RaftError} `compacted` if `from` was removed from the log,
   * `corrupt` if an entry is damaged.
   */
  read(range: ReadRange): Promise<Entry[]>;
  /**
   * Returns the current data of a group as {@linkcode open} does, but with an
   * empty tail. Returns `undefined` if the group does not exist. The host calls
   * it before it starts a group again while the storage stays open.
   */
  readGroup(group: GroupId): Promise<StoredGroup | undefined>;
  /**
   * Deletes the entries up to and including `through`, which is at most the
   * snapshot's index.
   */
  compact(group: GroupId, through: LogIndex): Promise<void>;
  /**
   * Durably removes every byte of obsolete data from the storage's files: the
   * compacted and replaced entries of all groups, destroyed groups, and whatever
   * is left of the snapshots of `group` before its current one. The caller has
   * released the readers of those snapshots. The group need not exist.
   *
   * Without this method, `RaftGroup.purge` is refused.
   *
   * @throws {RaftError} `unsupported` if the storage cannot erase data, or
   * `storageFailed` if some of it remains.
   */
  purge?(group: GroupId): Promise<void>;
  /**
   * Drops what is left of the snapshots of `group` before its current one, so
   * that the next `purge` of any group erases it. The caller has released the
   * readers of those snapshots.
   *
   * With this method, the purges of many groups share one call of `purge`.
   *
   * @throws {RaftError} `storageFailed`.
   */
  dropOldSnapshots?(group: GroupId): Promise<void>;
  /** Starts writing a snapshot. A group has only one writer at a time. */
  snapshotWriter(
    group: GroupId,
    meta: SnapshotMeta,
    options?: SnapshotWriterOptions,
  ): Promise<SnapshotWriter>;
  /** Returns the newest complete snapshot, or `undefined` if there is none. */
  snapshotReader(group: GroupId): Promise<SnapshotReader | undefined>;
  /**
   * Deletes a group and its data. Also deletes what an earlier call could not
   * delete.
   */
  destroyGroup(group: GroupId): Promise<void>;
  /** Waits for all writes and releases the lock. Idempotent. */
  close(): Promise<void>;
}

/**
 * Returns the newest stored configuration of a group. The stored configuration
 * can be older than an installed snapshot (H69).
 */
export function newestConf(
  { conf, snapshot }: Pick<StoredGroup, "conf" | "snapshot">,
): AppliedConf {
  return conf !== undefined && conf.index > snapshot.index ? conf : snapshot;
}

/** @throws {RaftError} `unsupported` if the storage has no `purge` method. */
export function requirePurge(
  storage: Storage,
): (group: GroupId) => Promise<void> {
  if (storage.purge !== undefined) return storage.purge.bind(storage);
  const message = "Cannot purge: this storage cannot erase data from its files";
  throw new RaftError("unsupported", message);
}
