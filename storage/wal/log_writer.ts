/**
 * Implements group commit. While the disk is busy, the writer collects batches
 * and then writes them together.
 *
 * At most one frame is being written at any time. Batches that arrive meanwhile
 * are encoded into the next frame. That frame is written when the flush before
 * it has ended. So a single flush can make many batches durable.
 *
 * @module
 */
import { RaftError } from "../../src/contracts/errors.ts";
import type { WriteOptions } from "../../src/contracts/storage.ts";
import type { GroupId } from "../../src/core/types.ts";
import { failed } from "../common/errors.ts";
import { FrameBuilder } from "./frame_builder.ts";
import { type LogObserver, LogTail, type LogTailOptions } from "./log_tail.ts";
import type { DirectoryLock } from "../node/lock.ts";
import type { RecoveredLog } from "./recovery.ts";

/** A frame that has reached this size takes no more batches. */
const JOIN_BYTES = 4 << 20;
/** Unsynced batches are written as soon as they exceed this size. */
const LAZY_BYTES = 1 << 20;
const MAX_POOLED = 2;

/** Options of {@linkcode LogWriter}. */
export interface LogWriterOptions
  extends Omit<LogTailOptions, "assertReliable" | "onFailure"> {
  /**
   * The lock of the directory. The writer checks it before and after each
   * write. If the lock is lost, the writer fails and writes nothing more.
   */
  readonly lock: Pick<DirectoryLock, "confirm" | "observe">;
  /** Called once if the writer fails. */
  readonly onFailure: (error: RaftError) => void;
}

interface Waiter {
  readonly resolve: () => void;
  readonly reject: (error: RaftError) => void;
}

/** Options of {@linkcode LogWriter.append}. */
export interface AppendOptions extends WriteOptions {
  /** The batch is written only after this promise resolves. */
  readonly after?: Promise<void> | undefined;
}

/** Adds records to a frame just before it is written. */
export type FrameFiller = (builder: FrameBuilder) => void;

/** A frame that is not durable yet. */
interface PendingFrame {
  readonly builder: FrameBuilder;
  readonly waiters: Waiter[];
  readonly groups: Set<GroupId>;
  /** True if the frame must not wait for more batches. */
  isUrgent: boolean;
  /** True if the records can be read from the file. */
  isWritten: boolean;
  /** Adds the records of this frame. A frame with `fill` takes no batches. */
  fill: FrameFiller | undefined;
  /** The frame is written only after this promise resolves. */
  after: Promise<void> | undefined;
}

/** Appends frames to the log. */
export class LogWriter {
  readonly #options: LogWriterOptions;
  readonly #tail: LogTail;
  /** Frames in the order of the log. Batches are added only to the last one. */
  readonly #queue: PendingFrame[] = [];
  /** Cleared frames for reuse. */
  readonly #pool: PendingFrame[] = [];
  /** The frame that is being written and flushed. */
  #inFlight: PendingFrame | undefined;
  /** The running write loop, if any. */
  #loop: Promise<void> | undefined;
  /** After this error, nothing more is written (H44). */
  #failure: RaftError | undefined;

  /** Continues a recovered log. */
  constructor(log: RecoveredLog, options: LogWriterOptions) {
    this.#options = options;
    this.#tail = new LogTail(log, {
      ...options,
      onFailure: (error) => this.fail(error),
      assertReliable: () => {
        if (this.#failure !== undefined) throw this.#failure;
      },
    });
    options.lock.observe?.((error) => this.fail(error));
  }

  /** The error after which the log accepts no more writes, or `undefined`. */
  get failure(): RaftError | undefined {
    return this.#failure;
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
    return this.#loop !== undefined;
  }

  /** Adds an observer for all later frames. */
  observe(observer: LogObserver): void {
    this.#tail.observe(observer);
  }

  /**
   * Appends a batch, which becomes durable after all earlier batches. `encode`
   * writes the records and returns the ids of their groups. If `encode` throws,
   * nothing is appended and the promise rejects with that error.
   *
   * With `sync: false` the promise resolves when all earlier frames are
   * durable. The batch itself becomes durable with the next synced batch, at
   * `close`, or when more than 1 MiB has accumulated.
   */
  append(
    encode: (builder: FrameBuilder) => readonly GroupId[],
    options: AppendOptions = {},
  ): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    const frame = options.after === undefined
      ? this.#joinable()
      : this.#newFrame();
    const { builder } = frame;
    const before = builder.length;
    try {
      for (const group of encode(builder)) frame.groups.add(group);
    } catch (error) {
      builder.cutTo(before);
      return Promise.reject(error);
    }
    // Set `after` only if `encode` has succeeded. After a failed `encode`, the
    // frame is used for the next batch, which must not wait for this promise.
    if (options.after !== undefined) frame.after = options.after;
    // A synced batch also flushes the unsynced batches before it, even if the
    // synced batch is empty.
    const isUrgent = options.sync !== false && !builder.isEmpty ||
      builder.length > LAZY_BYTES;
    if (isUrgent) frame.isUrgent = true;
    const awaited = frame.isUrgent ? frame : this.#frameBefore();
    if (awaited === undefined) return Promise.resolve();
    const settled = waitFor(awaited);
    this.#start();
    return settled;
  }

  /**
   * Resolves when all appended records of a group can be read.
   *
   * @throws {RaftError} If writing has failed.
   */
  async settle(group: GroupId): Promise<void> {
    if (this.#failure !== undefined) throw this.#failure;
    const frame = this.#unwritten(group);
    if (frame === undefined) return;
    frame.isUrgent = true;
    const settled = waitFor(frame);
    this.#start();
    await settled;
  }

  /**
   * Resolves when everything in the group table is durable.
   *
   * @throws {RaftError} If writing fails.
   */
  flushed(): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    const frame = this.#inFlight;
    return frame === undefined ? Promise.resolve() : waitFor(frame);
  }

  /**
   * Appends a separate frame after all earlier batches. `fill` is called when
   * all earlier records are applied, so it sees the exact state to which its
   * records will apply. If `fill` adds no records, nothing is written. Resolves
   * when the frame is durable.
   */
  insert(fill: FrameFiller): Promise<void> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    const frame = this.#newFrame();
    frame.fill = fill;
    frame.isUrgent = true;
    const settled = waitFor(frame);
    this.#start();
    return settled;
  }

  /** Writes all remaining batches and the clean-shutdown marker. Never rejects. */
  async close(): Promise<void> {
    const last = this.#queue.at(-1);
    if (last !== undefined && !last.builder.isEmpty) last.isUrgent = true;
    this.#start();
    await this.#loop;
    try {
      if (this.#failure === undefined) {
        // If another process has taken the lock, that process may have appended
        // to the log. The clean-shutdown marker would then be wrong.
        this.#options.lock.confirm();
        await this.#tail.markShutdown();
      }
    } catch (error) {
      this.fail(error);
    }
    await this.abandon();
  }

  /** Closes the files without writing to them. Never rejects. */
  async abandon(): Promise<void> {
    this.#failure ??= new RaftError(
      "stopped",
      "Cannot write: the log was closed",
    );
    // After an error here, the files still contain everything that was written.
    await this.#tail.close().catch(() => {});
  }

  /**
   * Rejects all pending and later writes, because the disk is no longer
   * reliable (H44).
   */
  fail(error: unknown): void {
    if (this.#failure !== undefined) return;
    const failure = failed(`write to "${this.#tail.active.path}"`, error);
    this.#failure = failure;
    const frames = this.#queue.splice(0);
    if (this.#inFlight !== undefined) frames.unshift(this.#inFlight);
    for (const { waiters } of frames) {
      for (const waiter of waiters) waiter.reject(failure);
      waiters.length = 0;
    }
    this.#options.onFailure(failure);
  }

  #joinable(): PendingFrame {
    const last = this.#queue.at(-1);
    const isOpen = last !== undefined && last.fill === undefined &&
      last.builder.length < JOIN_BYTES;
    return isOpen ? last : this.#newFrame();
  }

  #newFrame(): PendingFrame {
    const frame = this.#pool.pop() ?? {
      builder: new FrameBuilder(this.#options.recordSeed),
      waiters: [],
      groups: new Set(),
      isUrgent: false,
      isWritten: false,
      fill: undefined,
      after: undefined,
    };
    // The previous frame takes no more batches, so it can be written.
    const last = this.#queue.at(-1);
    if (last !== undefined) last.isUrgent = true;
    this.#queue.push(frame);
    return frame;
  }

  /**
   * The frame directly before the newest one. `undefined` if all frames before
   * the newest one are durable.
   */
  #frameBefore(): PendingFrame | undefined {
    return this.#queue.at(-2) ?? this.#inFlight;
  }

  /** The last frame that has records of the group and is not written yet. */
  #unwritten(group: GroupId): PendingFrame | undefined {
    const queued = this.#queue.findLast((frame) => frame.groups.has(group));
    if (queued !== undefined) return queued;
    const frame = this.#inFlight;
    const isMeant = frame?.groups.has(group) === true && !frame.isWritten;
    return isMeant ? frame : undefined;
  }

  #start(): void {
    if (this.#loop !== undefined || this.#failure !== undefined) return;
    if (this.#queue[0]?.isUrgent !== true) return;
    this.#loop = this.#run();
  }

  /** Never rejects. Runs synchronously up to the first flush. */
  async #run(): Promise<void> {
    try {
      for (;;) {
        const frame = this.#queue[0];
        if (frame === undefined || !frame.isUrgent) break;
        this.#queue.shift();
        this.#inFlight = frame;
        await this.#write(frame);
        this.#inFlight = undefined;
        this.#complete(frame);
        this.#tail.prepareAhead();
      }
    } catch (error) {
      this.fail(error);
    }
    this.#loop = undefined;
  }

  async #write(frame: PendingFrame): Promise<void> {
    const { after, builder, fill } = frame;
    if (after !== undefined) await after;
    fill?.(builder);
    if (builder.isEmpty) return;
    const { lock } = this.#options;
    lock.confirm();
    await this.#tail.write(builder, () => void (frame.isWritten = true));
    // Another process may have taken the lock and read the log without this
    // write. The write must then fail.
    lock.confirm();
  }

  #complete(frame: PendingFrame): void {
    for (const waiter of frame.waiters) waiter.resolve();
    frame.waiters.length = 0;
    frame.groups.clear();
    frame.isUrgent = false;
    frame.isWritten = false;
    frame.fill = undefined;
    frame.after = undefined;
    frame.builder.clear();
    if (this.#pool.length < MAX_POOLED) this.#pool.push(frame);
  }
}

function waitFor(frame: PendingFrame): Promise<void> {
  return new Promise((resolve, reject) => {
    frame.waiters.push({ resolve, reject });
  });
}
