/**
 * A disk in memory. A test can delay its operations or make them fail.
 *
 * @module
 */
import type { MemoryStorage as Memory } from "../../../storage/memory.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import type {
  GroupWrite,
  SnapshotReader,
  SnapshotWriter,
  Storage,
  StorageObserver,
  StoredGroup,
} from "../../../src/contracts/storage.ts";
import { RaftError } from "../../../src/contracts/errors.ts";

/** The events of snapshots on a disk. */
export type SnapshotEvent =
  | "suspend"
  | "open"
  | "chunk"
  | "commit"
  | "committed"
  | "abort"
  | "compact";

/** The arguments of one `write` call. */
export interface RecordedWrite {
  readonly batch: readonly GroupWrite[];
  readonly sync: boolean;
}

/** The stored data. It remains when a host stops or crashes. */
export class MemoryDisk {
  readonly writes: RecordedWrite[] = [];
  /**
   * `open` returns at most this number of entries, the newest ones. Older ones
   * must be loaded with `read`.
   */
  tailCount: number = Infinity;
  readCount = 0;
  /** While true, flushes wait. */
  hold = false;
  /** While true, flushes fail. */
  fail = false;
  /** While true, destroyed groups remain, as after a crash. */
  keepsGroups = false;
  /** While true, reads fail. */
  failReads = false;
  closed = false;
  #held: (() => void)[] = [];
  #storage: Memory = new MemoryStorage({ onFlush: () => this.#pass() });
  /** All snapshot events so far. */
  readonly snapshotEvents: SnapshotEvent[] = [];
  /** Called for each event when it happens. */
  onSnapshot: (event: SnapshotEvent) => void = () => {};
  /** While true, the disk does not support snapshots. */
  refusesSnapshots = false;
  /** While true, writes of chunks wait for a call of `releaseChunks`. */
  holdsChunks = false;
  /** While true, there is no space for a chunk of a snapshot. */
  isFull = false;
  /** While true, stored snapshots are damaged after their first chunk. */
  isDamaged = false;
  /** The host that uses the disk. */
  observer: StorageObserver | undefined;
  /** Number of readers that were not released. */
  readerCount = 0;
  #heldChunks: (() => void)[] = [];

  storage(): Storage {
    return this.#watch(this.#storage);
  }

  /** Continues the waiting flushes, and lets later ones pass. */
  release(): void {
    this.hold = false;
    for (const pass of this.#held.splice(0)) pass();
  }

  get heldCount(): number {
    return this.#held.length;
  }

  async #pass(): Promise<void> {
    if (this.hold) await new Promise<void>((pass) => this.#held.push(pass));
    if (this.fail) {
      throw new RaftError("storageFailed", "Cannot write: the disk is broken");
    }
  }

  /** Simulates a power failure. Everything that was not flushed is lost. */
  crash(): void {
    this.#storage = this.#storage.crash();
    this.releaseChunks();
    this.release();
  }

  /** Copies the durable data. The result puts the copy in its place. */
  copy(): () => void {
    const copy = this.#storage.copy();
    return () => void (this.#storage = copy);
  }

  /** Returns the durable data of all groups. */
  async groups(): Promise<readonly StoredGroup[]> {
    const copy = this.#storage.copy();
    const { groups } = await copy.open({ deployment: "tests" });
    return groups;
  }

  /** Returns the durable data of a group. */
  async stored(group = 1): Promise<StoredGroup | undefined> {
    return (await this.groups()).find((one) => one.group === group);
  }

  /** Releases the waiting chunks. Later chunks do not wait. */
  releaseChunks(): void {
    this.holdsChunks = false;
    for (const pass of this.#heldChunks.splice(0)) pass();
  }

  #record(event: SnapshotEvent): void {
    this.snapshotEvents.push(event);
    this.onSnapshot(event);
  }

  #watch(storage: Memory): Storage {
    return {
      open: async (identity) => {
        const { groups, ...opened } = await storage.open(identity);
        this.closed = false;
        const newest = groups.map(({ tail, ...group }) => ({
          ...group,
          tail: tail.slice(Math.max(0, tail.length - this.tailCount)),
        }));
        return { ...opened, groups: newest };
      },
      observe: (observer) => void (this.observer = observer),
      write: (batch, options) => {
        this.writes.push({ batch, sync: options?.sync ?? true });
        return storage.write(batch, options);
      },
      read: async (range) => {
        this.readCount++;
        if (this.failReads) {
          throw new RaftError("corrupt", "Cannot read: the disk is damaged");
        }
        return await storage.read(range);
      },
      readGroup: (group) => storage.readGroup(group),
      compact: (group, through) => {
        this.#record("compact");
        return storage.compact(group, through);
      },
      dropOldSnapshots: (group) => storage.dropOldSnapshots(group),
      purge: (group) => storage.purge(group),
      snapshotWriter: async (group, meta, options) => {
        this.#record("open");
        if (this.refusesSnapshots) {
          throw new RaftError("unsupported", "No snapshots here");
        }
        return this.#writer(
          await storage.snapshotWriter(group, meta, options),
        );
      },
      snapshotReader: async (group) => {
        const reader = await storage.snapshotReader(group);
        return reader && this.#reader(reader);
      },
      destroyGroup: async (group) => {
        if (!this.keepsGroups) await storage.destroyGroup(group);
      },
      close: async () => {
        await storage.close();
        this.closed = true;
      },
    };
  }

  #reader(reader: SnapshotReader): SnapshotReader {
    const isDamaged = () => this.isDamaged;
    this.readerCount++;
    let isReleased = false;
    return {
      meta: reader.meta,
      bytes: reader.bytes,
      token: reader.token,
      async *chunks(fromOffset) {
        if (isReleased) throw new Error("The reader was released");
        for await (const chunk of reader.chunks(fromOffset)) {
          yield chunk;
          if (isDamaged()) throw new RaftError("corrupt", "The disk is rotten");
        }
      },
      release: () => {
        if (!isReleased) this.readerCount--;
        isReleased = true;
      },
    };
  }

  #writer(writer: SnapshotWriter): SnapshotWriter {
    return {
      get offset() {
        return writer.offset;
      },
      write: async (chunk, at) => {
        if (this.holdsChunks) {
          await new Promise<void>((pass) => this.#heldChunks.push(pass));
        }
        this.#record("chunk");
        if (this.isFull) {
          await writer.abort();
          throw new RaftError("snapshotFailed", "The disk is full");
        }
        return await writer.write(chunk, at);
      },
      commit: async () => {
        this.#record("commit");
        await writer.commit();
        this.#record("committed");
      },
      suspend: async () => {
        this.#record("suspend");
        await writer.suspend();
      },
      abort: async () => {
        this.#record("abort");
        await writer.abort();
      },
    };
  }
}
