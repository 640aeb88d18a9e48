/**
 * The disk of a host: a storage with simulated delays and faults. The checkers
 * see which data is durable.
 *
 * @module
 */
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import { requirePurge } from "../../contracts/storage.ts";
import type {
  GroupWrite,
  ReadRange,
  SnapshotReader,
  SnapshotWriter,
  Storage,
} from "../../contracts/storage.ts";
import {
  type GroupId,
  type HardState,
  INITIAL_HARD_STATE,
  type LogIndex,
} from "../../core/types.ts";
import type { MarkCounter } from "../base/marks.ts";
import type { SimRandom } from "../base/prng.ts";
import type { VirtualTime } from "../base/virtual_time.ts";
import { type CommonLog, LogMirror } from "../checks/logs.ts";
import type { DiskView } from "../checks/member_view.ts";
import type { DiskOptions } from "../options/options.ts";
import {
  type DiskContent,
  MemoryContent,
  type NewDiskContent,
  type PendingOperation,
} from "../platform/disk_content.ts";
import type { SimProcess } from "../platform/process.ts";
import { isInstance } from "../../util/realm.ts";

/** The state of one group on a host's disk. */
export class GroupDisk implements DiskView {
  readonly durable: LogMirror;
  readonly written: LogMirror;
  snapshotIndex: LogIndex = 0;
  /** Entries that can no longer be read. */
  readonly rotten: Set<LogIndex> = new Set();
  /**
   * Index of the newest snapshot if that snapshot is damaged, else `undefined`.
   */
  rottenSnapshot: LogIndex | undefined;
  /** Whether the disk stores any data of the group. */
  hasData = false;
  hardState: HardState = INITIAL_HARD_STATE;
  readonly #common: CommonLog;

  constructor(common: CommonLog) {
    this.durable = new LogMirror(common);
    this.written = new LogMirror(common);
    this.#common = common;
  }

  /** Records a snapshot or entries as written but not yet durable. */
  recordWrite(
    { entries, snapshot }: Pick<GroupWrite, "entries" | "snapshot">,
  ): void {
    if (snapshot !== undefined) {
      this.written.resetTo(this.#common.committed, snapshot.index);
    }
    this.written.append(entries);
  }

  persist({ entries, hardState, snapshot }: GroupWrite): void {
    this.hasData = true;
    if (hardState !== undefined) this.hardState = hardState;
    if (snapshot !== undefined) {
      this.snapshotIndex = snapshot.index;
      this.durable.resetTo(this.#common.committed, snapshot.index);
    }
    this.durable.append(entries);
    const first = entries[0]?.index ?? Infinity;
    const last = snapshot?.index ?? 0;
    this.#forgetRot((index) => index >= first || index <= last);
  }

  mend(): void {
    this.rotten.clear();
    this.rottenSnapshot = undefined;
  }

  compact(index: LogIndex): void {
    this.durable.compact(index);
    this.written.compact(index);
    this.#forgetRot((one) => one <= index);
  }

  /**
   * Called when the process has ended. Drops all writes that are not durable.
   */
  revert(): void {
    this.written.copyFrom(this.durable);
  }

  copy(): GroupDisk {
    const copy = new GroupDisk(this.#common);
    copy.copyFrom(this);
    return copy;
  }

  /**
   * Copies the durable state of `other`. Without `other`, deletes all state.
   */
  copyFrom(other: GroupDisk = new GroupDisk(this.#common)): void {
    this.durable.copyFrom(other.durable);
    this.written.copyFrom(other.durable);
    this.snapshotIndex = other.snapshotIndex;
    this.mend();
    this.hasData = other.hasData;
    this.hardState = other.hardState;
  }

  #forgetRot(isGone: (index: LogIndex) => boolean): void {
    for (const index of this.rotten) {
      if (isGone(index)) this.rotten.delete(index);
    }
  }
}

/** The content of a disk at an earlier time. */
export interface DiskCopy {
  readonly groups: ReadonlyMap<GroupId, GroupDisk>;
  readonly content: DiskContent;
}

export interface SimDiskParts {
  readonly host: number;
  readonly time: VirtualTime;
  readonly options: DiskOptions;
  readonly random: SimRandom;
  readonly marks: MarkCounter;
  /**
   * Maximum bytes of log entries that the storage loads per group when it
   * opens.
   */
  readonly tailBytes: number;
  /** Whether the fault phase is over, after which the disk is always fast. */
  readonly isCalm: () => boolean;
  /** Creates the content of the disk; default: a storage in memory. */
  readonly newContent?: NewDiskContent | undefined;
}

interface Flush {
  readonly resolve: () => void;
  readonly reject: (error: Error) => void;
}

/** A write that a crash may undo. */
interface UndoableWrite extends PendingOperation {
  /** Updates the checkers' view when the write becomes durable. */
  readonly persist?: () => void;
}

/** A disk. It outlives the processes that use it. */
export class SimDisk {
  slowness = 1;
  willFail = false;
  readonly #parts: SimDiskParts;
  readonly #groups = new Map<GroupId, GroupDisk>();
  #content: DiskContent;
  /** Operations that are not durable, oldest first. */
  #operations: UndoableWrite[] = [];
  readonly #flushes = new Set<Flush>();
  #isHung = false;
  /** Time at which the last fault ended. */
  #healedAt = 0;
  /** Reads that wait until the disk is healed. */
  #reading: (() => void)[] = [];

  constructor(parts: SimDiskParts) {
    this.#parts = parts;
    this.#content = this.#newContent();
  }

  /** Time since the disk last hung or was slow. */
  get workedMs(): number {
    const isFaulty = this.#isHung || this.slowness > 1;
    return isFaulty ? 0 : this.#parts.time.now - this.#healedAt;
  }

  /** Whether any data on the disk cannot be read. */
  get isDamaged(): boolean {
    return [...this.#groups.values()].some(({ rotten, rottenSnapshot }) =>
      rotten.size > 0 || rottenSnapshot !== undefined
    );
  }

  /** Reports the stored state of a group to `view` from now on. */
  show(group: GroupId, view: GroupDisk): void {
    this.#groups.set(group, view);
  }

  open(process: SimProcess): Storage {
    const storage = this.#content.open();
    const never = new Promise<never>(() => {});
    /** Calls of a dead process never settle and have no effect. */
    const call = <T>(run: () => Promise<T>): Promise<T> =>
      process.isOver ? never : process.outside(run());
    let isWriting = false;
    return {
      open: (identity) =>
        call(() => {
          this.#refuseRot();
          return storage.open(identity);
        }),
      write: (batch, options) =>
        call(async () => {
          // The host must follow rule 3 of the contract.
          if (isWriting) throw new Error("Cannot write: a write is in flight");
          isWriting = true;
          try {
            await this.#submit(
              this.#writes(batch),
              () => storage.write(batch, options),
            );
          } finally {
            isWriting = false;
          }
        }),
      read: (range) => call(() => this.#read(storage, range)),
      readGroup: (group) => call(() => storage.readGroup(group)),
      compact: (group, through) =>
        call(() => {
          const persist = () => this.#groups.get(group)?.compact(through);
          return this.#submit(
            { type: "compact", group, through, persist },
            () => storage.compact(group, through),
          );
        }),
      dropOldSnapshots: (group) =>
        call(async () => await storage.dropOldSnapshots?.(group)),
      purge: (group) => call(() => requirePurge(storage)(group)),
      snapshotWriter: (group, meta, options) =>
        call(async () => {
          const writer = await storage.snapshotWriter(group, meta, options);
          const isOwn = options?.token === undefined;
          const { index } = meta;
          return this.#watched(writer, { call, group, index, isOwn });
        }),
      snapshotReader: (group) =>
        call(async () => {
          const reader = await storage.snapshotReader(group);
          return reader && this.#readable(reader, group);
        }),
      destroyGroup: (group) =>
        call(() => {
          const persist = () => this.#groups.get(group)?.copyFrom();
          return this.#submit(
            { type: "destroy", group, persist },
            () => storage.destroyGroup(group),
          );
        }),
      close: () =>
        call(() => {
          this.#operations.push({ type: "close" });
          return storage.close();
        }),
    };
  }

  /** Simulates a power failure. Returns true if entries were lost. */
  crash(): boolean {
    this.#flushes.clear();
    const kept = this.#content.crash();
    if (kept > 0) this.#parts.marks.hit("crashKeptPrefix");
    this.#persist(kept);
    const lost = this.#operations.flatMap(({ batch = [] }) => batch);
    this.#markLoss(lost);
    this.#operations = [];
    for (const view of this.#groups.values()) view.revert();
    return lost.some(({ entries }) => entries.length > 0);
  }

  /**
   * Hangs the disk: no flush or read completes until {@linkcode heal} (H20).
   */
  hang(): void {
    this.#isHung = true;
  }

  /** Ends all faults except corrupt data. */
  heal(): void {
    this.#isHung = false;
    this.willFail = false;
    this.slowness = 1;
    this.#healedAt = this.#parts.time.now;
    for (const flush of [...this.#flushes]) this.#endFlush(flush);
    for (const read of this.#reading.splice(0)) read();
  }

  /**
   * Corrupts a command in the log. Returns false if there is none at `index`.
   */
  rot(group: GroupId, index: LogIndex): boolean {
    const view = this.#groups.get(group);
    if (view?.durable.entryAt(index)?.type !== "command") return false;
    view.rotten.add(index);
    return true;
  }

  /** Corrupts the snapshot of a group. Returns false if there is none. */
  rotSnapshot(group: GroupId): boolean {
    const view = this.#groups.get(group);
    if (view === undefined || view.snapshotIndex === 0) return false;
    view.rottenSnapshot = view.snapshotIndex;
    return true;
  }

  mend(): void {
    for (const view of this.#groups.values()) view.mend();
  }

  copy(): DiskCopy {
    const groups = new Map(
      [...this.#groups].map(([group, view]) => [group, view.copy()]),
    );
    return { groups, content: this.#content.copy() };
  }

  /**
   * Replaces the content by an earlier copy. Without `copy`, the disk becomes
   * empty. Call this only while no process uses the disk.
   */
  replace(copy?: DiskCopy): void {
    this.#content = copy?.content ?? this.#newContent();
    for (const [group, view] of this.#groups) {
      view.copyFrom(copy?.groups.get(group));
    }
  }

  #newContent(): DiskContent {
    const { newContent, options, random, tailBytes } = this.#parts;
    const parts = {
      options,
      random,
      tailBytes,
      pending: () => this.#operations,
      flush: () => this.#startFlush(),
      persisted: (count: number) => this.#persist(count),
    };
    return newContent?.(parts) ?? new MemoryContent(parts);
  }

  /**
   * Records a write that a crash may undo. Drops the record if the storage
   * rejects the write.
   */
  async #submit(
    operation: UndoableWrite,
    run: () => Promise<void>,
  ): Promise<void> {
    this.#operations.push(operation);
    try {
      await run();
    } catch (error) {
      const isRefused = isInstance(error, RangeError) ||
        isRaftError(error, "stopped");
      const at = this.#operations.indexOf(operation);
      if (isRefused && at >= 0) this.#operations.splice(at, 1);
      throw error;
    }
  }

  #writes(batch: readonly GroupWrite[]): UndoableWrite {
    const { marks } = this.#parts;
    const groups = new Set(batch.map(({ group }) => group));
    if (groups.size > 1) marks.hit("writesOfSeveralGroups");
    if (groups.size < batch.length) marks.hit("writesJoined");
    const persist = () => {
      for (const write of batch) this.#groups.get(write.group)?.persist(write);
    };
    return { type: "write", batch, persist };
  }

  /** Marks the `count` oldest operations as durable. */
  #persist(count: number): void {
    for (const { persist } of this.#operations.splice(0, count)) persist?.();
  }

  #markLoss(batch: readonly GroupWrite[]): void {
    const { marks } = this.#parts;
    for (const { entries, group, hardState } of batch) {
      if (entries.length > 0) marks.hit("crashLostEntries");
      const before = this.#groups.get(group)?.hardState;
      const { term = 0, vote = null } = hardState ?? {};
      if (vote !== null && (term !== before?.term || vote !== before.vote)) {
        marks.hit("crashLostVote");
      }
    }
  }

  #startFlush(): Promise<void> {
    return new Promise((resolve, reject) => {
      const flush = { resolve, reject };
      this.#flushes.add(flush);
      const { host, isCalm, options, random, time } = this.#parts;
      const delay = isCalm() ? 1 : this.slowness *
        (options.minFlushMs + random.below(options.spreadMs + 1));
      time.later(delay, { type: "flushed", host }, () => {
        if (!this.#isHung) this.#endFlush(flush);
      });
    });
  }

  #endFlush(flush: Flush): void {
    if (!this.#flushes.delete(flush)) return;
    if (!this.willFail) return flush.resolve();
    this.willFail = false;
    flush.reject(new Error("The disk fails"));
  }

  async #read(storage: Storage, range: ReadRange) {
    const { host, isCalm, marks, options, random, time } = this.#parts;
    const delay = isCalm() ? 1 : random.below(options.loadMs + 1);
    await new Promise<void>((resolve) => {
      time.later(delay, { type: "loaded", host }, () => {
        if (this.#isHung) this.#reading.push(resolve);
        else resolve();
      });
    });
    if (!isCalm() && random.chance(options.loadFailRate)) {
      marks.hit("loadFailed");
      throw new RaftError(
        "storageFailed",
        "Cannot read the log: the disk fails",
      );
    }
    const entries = await storage.read(range);
    const bad = this.#groups.get(range.group)?.rotten;
    const rotten = entries.findIndex(({ index }) => bad?.has(index) === true);
    if (rotten === 0) {
      marks.hit("rotFound");
      throw damaged(`log of group ${range.group}`, entries[0]?.index);
    }
    const length = rotten < 0 ? entries.length : rotten;
    if (length < 2 || !random.chance(options.loadShortRate)) {
      return entries.slice(0, length);
    }
    marks.hit("loadShort");
    return entries.slice(0, random.between(1, length - 1));
  }

  /**
   * Throws if a log contains a damaged entry, because a storage can find such
   * damage when it opens.
   */
  #refuseRot(): void {
    for (const [group, { rotten: [index] }] of this.#groups) {
      if (index === undefined) continue;
      this.#parts.marks.hit("rotRefused");
      throw damaged(`log of group ${group}`, index);
    }
  }

  #watched(
    writer: SnapshotWriter,
    { call, group, index, isOwn }: {
      readonly call: <T>(run: () => Promise<T>) => Promise<T>;
      readonly group: GroupId;
      readonly index: LogIndex;
      /** Whether the member's own machine made the snapshot. */
      readonly isOwn: boolean;
    },
  ): SnapshotWriter {
    const { marks } = this.#parts;
    let isOver = false;
    return {
      get offset() {
        return writer.offset;
      },
      write: (chunk, at) => call(() => writer.write(chunk, at)),
      commit: () =>
        call(async () => {
          isOver = true;
          await this.#submit({ type: "snapshot" }, () => writer.commit());
          const view = this.#groups.get(group);
          if (view === undefined) return;
          view.rottenSnapshot = undefined;
          view.snapshotIndex = index;
        }),
      abort: () =>
        call(() => {
          if (isOwn && !isOver) marks.hit("snapshotOvertaken");
          isOver = true;
          return writer.abort();
        }),
      suspend: () =>
        call(() => {
          isOver = true;
          return writer.suspend();
        }),
    };
  }

  #readable(reader: SnapshotReader, group: GroupId): SnapshotReader {
    const view = this.#groups.get(group);
    const isBad = () => view?.rottenSnapshot === reader.meta.index;
    const { marks } = this.#parts;
    async function* chunks(offset?: number): AsyncGenerator<Uint8Array> {
      for await (const chunk of reader.chunks(offset)) {
        if (isBad()) {
          marks.hit("snapshotRotFound");
          throw damaged(`snapshot of group ${group}`, offset);
        }
        yield chunk;
      }
    }
    const { bytes, meta, token } = reader;
    return { meta, bytes, token, chunks, release: () => reader.release?.() };
  }
}

function damaged(file: string, offset: number | undefined): RaftError {
  const message = `Cannot read the ${file}: a checksum is wrong`;
  return new RaftError("corrupt", message, { file, offset });
}
