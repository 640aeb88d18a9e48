/**
 * Appends records to the log with group commit. Unsynced batches, and records
 * that arrive while the disk is busy, accumulate in the pending frame until the
 * next flush.
 *
 * @module
 */
import { noop } from "../../src/util/tasks.ts";
import { IoQueue } from "../common/io_queue.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type { WriteOptions } from "../../src/contracts/storage.ts";
import type { GroupId } from "../../src/core/types.ts";
import { failed } from "../common/errors.ts";
import { FrameBuilder } from "./frame_builder.ts";
import { type LogObserver, LogTail, type LogTailOptions } from "./log_tail.ts";
import { type FileCheck, watchFolders } from "../node/file_guard.ts";
import type { DirectoryLock } from "../node/lock.ts";
import type { RecoveredLog } from "./recovery.ts";

/** Unsynced batches are written as soon as they exceed this size. */
const LAZY_BYTES = 1 << 20;

/** Limits how long one check blocks the event loop on a host with many groups. */
const FILES_PER_CHECK = 32;

/** Options of {@linkcode LogWriter}. */
export interface LogWriterOptions
  extends Omit<LogTailOptions, "assertReliable" | "onFailure"> {
  /**
   * The directory lock, checked before and after each write. Losing it is fatal
   * to the writer.
   */
  readonly lock: Pick<DirectoryLock, "confirm" | "observe">;
  /** Lists the files that a restart needs besides the active segment. */
  readonly neededFiles: () => Iterator<string | undefined>;
  /** Called once if the writer fails. */
  readonly onFailure: (error: RaftError) => void;
}

/** A frame that is not in the file yet. */
interface UnwrittenFrame {
  readonly builder: FrameBuilder;
  /** The groups whose state the records change. */
  readonly groups: Set<GroupId>;
}

/** Appends frames to the log. */
export class LogWriter {
  readonly #lock: LogWriterOptions["lock"];
  readonly #tail: LogTail;
  readonly #queue: IoQueue;
  readonly #checkFiles: FileCheck | undefined;
  /** The frame that new records are added to. */
  #pending: UnwrittenFrame;
  /** The frame that is being written. Empty between writes. */
  #writing: UnwrittenFrame;

  /** Continues a recovered log. */
  constructor(log: RecoveredLog, options: LogWriterOptions) {
    const { lock, onFailure, recordSeed } = options;
    this.#lock = lock;
    const createFrame = (): UnwrittenFrame => ({
      builder: new FrameBuilder(recordSeed),
      groups: new Set(),
    });
    this.#pending = createFrame();
    this.#writing = createFrame();
    this.#queue = new IoQueue({
      toFailure: (error) =>
        failed(`write to "${this.#tail.active.path}"`, error),
      onFailure,
    });
    this.#tail = new LogTail(log, {
      ...options,
      onFailure: (error) => this.fail(error),
      assertReliable: () => {
        if (this.failure !== undefined) throw this.failure;
      },
    });
    const { directory, fileSystem } = options.place;
    let files: Iterator<string | undefined> | undefined;
    this.#checkFiles = fileSystem.pin && watchFolders([directory], () => {
      this.#tail.active.confirm?.();
      files ??= options.neededFiles();
      for (let count = 0; files && count < FILES_PER_CHECK; count++) {
        const { done, value } = files.next();
        if (done) files = undefined;
        // These files are immutable, so it is harmless if a copy replaces one.
        // Check only that they exist.
        else if (value !== undefined) fileSystem.pin?.(value);
      }
    });
    lock.observe?.((error) => this.fail(error));
  }

  /** The error after which the log accepts no more writes, or `undefined`. */
  get failure(): RaftError | undefined {
    return this.#queue.failure;
  }

  /** Size of the frames in the active segment, without its checkpoint. */
  get activeBytes(): number {
    return this.#tail.active.end - this.#tail.active.base;
  }

  /** Number of bytes written since the log was opened. */
  get writtenBytes(): number {
    return this.#tail.writtenBytes;
  }

  /**
   * True if the active segment has a checkpoint. Only then can all earlier
   * segments be deleted.
   */
  get hasCheckpoint(): boolean {
    return this.#tail.active.base > this.#tail.active.headerBytes;
  }

  /** True if frames are being written. */
  get isBusy(): boolean {
    return this.#queue.isBusy;
  }

  /** Adds an observer for all later frames. */
  observe(observer: LogObserver): void {
    this.#tail.observe(observer);
  }

  /**
   * Appends records, which become durable after all earlier ones. If `encode`
   * throws, nothing is appended and the promise rejects with that error.
   *
   * With `sync: false` the promise resolves at once. The records become durable
   * with the next flush, or when more than 1 MiB has accumulated.
   *
   * @param changed The groups that the records belong to.
   */
  append(
    changed: readonly { readonly group: GroupId }[],
    encode: (builder: FrameBuilder) => void,
    options: WriteOptions = {},
  ): Promise<void> {
    if (this.failure !== undefined) return Promise.reject(this.failure);
    const { builder, groups } = this.#pending;
    const before = builder.length;
    try {
      encode(builder);
    } catch (error) {
      builder.cutTo(before);
      return Promise.reject(error);
    }
    for (const { group } of changed) groups.add(group);
    const canWait = options.sync === false && builder.length <= LAZY_BYTES;
    return canWait ? Promise.resolve() : this.flush();
  }

  /** Resolves when all appended records are durable. */
  flush(): Promise<void> {
    return this.#queue.run(this.#writePending);
  }

  /**
   * Resolves when all appended records of a group can be read.
   *
   * @throws {RaftError} If writing has failed.
   */
  async settle(group: GroupId): Promise<void> {
    if (this.#pending.groups.has(group)) await this.flush();
    else if (this.#writing.groups.has(group)) await this.flushed();
    if (this.failure !== undefined) throw this.failure;
  }

  /**
   * Resolves when everything in the group table is durable.
   *
   * @throws {RaftError} If writing fails.
   */
  flushed(): Promise<void> {
    return this.#queue.current();
  }

  /**
   * Appends a separate frame. `fill` is called between two writes, so the group
   * table has the exact state to which its records will apply. Pending records
   * may be written after the frame. If `fill` adds no records, nothing is
   * written. Resolves when the frame is durable.
   */
  insert(fill: (builder: FrameBuilder) => void): Promise<void> {
    return this.#queue.run(() => {
      fill(this.#writing.builder);
      return this.#write();
    });
  }

  /**
   * Seals the active segment. Callers that wait together share one rotation.
   *
   * @throws {RaftError} `storageFailed` if the disk is full or denies access. The
   * log stays usable.
   */
  async rotate(): Promise<void> {
    const { active } = this.#tail;
    await this.#queue.run(this.#rotate);
    if (this.#tail.active !== active) return;
    throw failed(
      "purge the log",
      "there is no room for another segment, or no permission to create it",
    );
  }

  /**
   * Call this before files are created or removed outside the log.
   *
   * @throws {RaftError} If writing has failed, or a file of the log was removed
   * or replaced.
   */
  requireIntact(): void {
    try {
      this.#checkFiles?.();
    } catch (error) {
      this.fail(error);
    }
    if (this.failure !== undefined) throw this.failure;
  }

  /** Writes all pending records and the clean-shutdown marker. Never rejects. */
  async close(): Promise<void> {
    this.flush().catch(noop);
    await this.#queue.idle();
    try {
      if (this.failure === undefined) {
        // If another process has taken the lock and appended to the log, the
        // marker would be wrong.
        this.#lock.confirm();
        this.#checkFiles?.();
        await this.#tail.markShutdown();
      }
    } catch (error) {
      this.fail(error);
    }
    await this.abandon();
  }

  /** Closes the files without writing to them. Never rejects. */
  async abandon(): Promise<void> {
    this.#queue.stop(
      new RaftError("stopped", "Cannot write: the log was closed"),
    );
    // Failing to close a file loses no data.
    await this.#tail.close().catch(noop);
  }

  /**
   * Rejects all pending and later writes, because the disk is no longer
   * reliable (H44).
   */
  fail(error: unknown): void {
    this.#queue.fail(error);
  }

  readonly #rotate = (): Promise<void> => {
    this.#lock.confirm();
    return this.#tail.rotateEarly();
  };

  readonly #writePending = (): Promise<void> => {
    [this.#writing, this.#pending] = [this.#pending, this.#writing];
    return this.#write();
  };

  /** Runs synchronously up to the first flush. */
  async #write(): Promise<void> {
    const { builder, groups } = this.#writing;
    if (builder.isEmpty) {
      groups.clear();
      // Check the files even without records to write, because storing a
      // snapshot also relies on this flush.
      return this.#checkFiles?.();
    }
    this.#lock.confirm();
    await this.#tail.write(builder, () => groups.clear());
    // Do not acknowledge a write that a new lock holder may have missed.
    this.#lock.confirm();
    this.#checkFiles?.();
    builder.clear();
    this.#tail.prepareAhead();
  }
}
