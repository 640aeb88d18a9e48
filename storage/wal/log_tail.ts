/**
 * Writes frames to the end of the log, rotating segments as they fill up. Each
 * frame is applied to the group table and passed to the observers.
 *
 * @module
 */
import {
  removeShutdownMarker,
  toShutdownMarker,
  writeShutdownMarker,
} from "./shutdown_marker.ts";
import { isRefusal } from "../common/errors.ts";
import { writeFully } from "../node/file_system.ts";
import {
  FRAME,
  FRAME_HEADER_BYTES,
  type FrameChain,
  type FrameType,
} from "./format.ts";
import { FrameBuilder } from "./frame_builder.ts";
import type { FrameSource, GroupTable } from "./groups.ts";
import { readRecords, type RecordView } from "./records.ts";
import type { RecoveredLog } from "./recovery.ts";
import { fits, type LogPlace, type Segment } from "./segment.ts";
import { SegmentSupply } from "./segment_supply.ts";

/** Whether a frame is flushed before its batches resolve. */
export type FlushMode = "fdatasync" | "none";

/** Options of {@linkcode LogTail}. */
export interface LogTailOptions {
  readonly place: LogPlace;
  readonly recordSeed: number;
  readonly segmentBytes: number;
  /** How frames are flushed before writes resolve. */
  readonly flush: FlushMode;
  /** Called when the disk is no longer reliable. */
  readonly onFailure: (error: unknown) => void;
  /** Throws if the disk is no longer reliable. */
  readonly assertReliable: () => void;
}

/** A frame that is in its file, but perhaps not durable yet. */
export interface WrittenFrame {
  readonly source: FrameSource;
  /** The checksum of the frame before it. */
  readonly previous: number;
  /** Valid only during the call, because the buffer is reused. */
  readonly records: readonly RecordView[];
}

/** An observer of everything that is written to the log. */
export interface LogObserver {
  /** Called after a frame was written and its records were applied. */
  written?(frame: WrittenFrame): void;
  /** Called when a segment is full and durable. It never changes again. */
  sealed?(segment: Segment, seal: FrameChain): void;
}

/** Writes frames. Calls must not overlap. */
export class LogTail {
  /** Number of bytes written since the log was opened. */
  writtenBytes = 0;
  readonly #options: LogTailOptions;
  readonly #groups: GroupTable;
  readonly #supply: SegmentSupply;
  readonly #observers: LogObserver[] = [];
  #active: Segment;
  #chain: FrameChain;
  #hasShutdownMarker: boolean;

  /** Continues a recovered log. */
  constructor(log: RecoveredLog, options: LogTailOptions) {
    this.#options = options;
    this.#groups = log.groups;
    this.#active = log.active;
    this.#chain = log.chain;
    this.#hasShutdownMarker = log.shutdownMarker !== undefined;
    this.#supply = new SegmentSupply({ ...options, spare: log.spare });
  }

  /** The segment that the next frame is written to. */
  get active(): Readonly<Segment> {
    return this.#active;
  }

  /** Adds an observer for all later frames. */
  observe(observer: LogObserver): void {
    this.#observers.push(observer);
  }

  /**
   * Writes the records as one frame, which is durable when the promise
   * resolves. `onWritten` is called when the records are applied and can be
   * read.
   *
   * @throws Any file system error. Nothing may be written after that.
   */
  async write(builder: FrameBuilder, onWritten: () => void): Promise<void> {
    if (this.#hasShutdownMarker) await this.#removeShutdownMarker();
    if (!fits(this.#active, builder.length)) await this.#rotate();
    if (needsCheckpoint(this.#active)) await this.#writeCheckpoint();
    this.#put(builder, FRAME.data);
    onWritten();
    if (this.#options.flush === "fdatasync") await this.#sync();
  }

  /**
   * Seals the active segment before it is full, unless the next one is
   * refused. The segments start over at a small size, because sealing one
   * early does not mean that the log is growing.
   */
  async rotateEarly(): Promise<void> {
    if (this.#hasShutdownMarker) await this.#removeShutdownMarker();
    if (needsCheckpoint(this.#active)) await this.#writeCheckpoint();
    // Leave room for the live entries, which are relocated next.
    const capacity = Math.ceil(this.#groups.live.bytes / 2);
    const previous = { ...this.#active, capacity };
    try {
      this.#supply.giveBack(await this.#supply.take(previous));
    } catch (error) {
      if (isRefusal(error)) return;
      throw error;
    }
    await this.#rotate();
  }

  /** Preallocates the next segment if it will be needed soon. */
  prepareAhead(): void {
    this.#supply.prepareAhead(this.#active);
  }

  /**
   * Writes the clean-shutdown marker, so that recovery can distinguish a lost
   * tail from a torn write.
   */
  async markShutdown(): Promise<void> {
    // The first write removes the marker, so one that still exists is up to
    // date.
    if (this.#hasShutdownMarker) return;
    if (needsCheckpoint(this.#active)) await this.#writeCheckpoint();
    const { sequence, type } = this.#chain;
    const isMarked = sequence === 0 || type === FRAME.closed;
    if (!isMarked) await this.#putMark(FRAME.closed);
    const marker = toShutdownMarker(this.#active, this.#chain);
    await writeShutdownMarker(this.#options.place, marker);
  }

  /** Closes all files, even if one of them causes an error. */
  async close(): Promise<void> {
    try {
      this.#options.place.fileSystem.close(this.#active.file);
    } finally {
      await this.#supply.close();
    }
  }

  async #removeShutdownMarker(): Promise<void> {
    // If the directory was replaced, the marker in it belongs to another log.
    this.#active.confirm?.();
    await removeShutdownMarker(this.#options.place);
    this.#hasShutdownMarker = false;
  }

  /** Writes a frame, which is durable after the next sync. */
  #put(builder: FrameBuilder, type: FrameType): void {
    const segment = this.#active;
    const offset = segment.end;
    const sequence = this.#chain.sequence + 1;
    const previous = this.#chain.checksum;
    const { bytes, checksum } = builder.finish(
      { type, sequence, previous },
      { seed: segment.seed, offset },
    );
    const { fileSystem } = this.#options.place;
    const records = readRecords(bytes, FRAME_HEADER_BYTES, bytes.length);
    writeFully(fileSystem, segment.file, bytes, offset);
    segment.end += bytes.length;
    this.writtenBytes += bytes.length;
    this.#supply.wrote(bytes.length);
    this.#chain = { sequence, checksum, type };
    const source = {
      segment: segment.sequence,
      shift: offset,
      frame: sequence,
    };
    if (type === FRAME.data) {
      for (const record of records) this.#groups.apply(record, source);
    }
    const frame = { source, previous, records };
    for (const observer of this.#observers) observer.written?.(frame);
  }

  /** Durably writes a frame without records. */
  #putMark(type: FrameType): Promise<void> {
    return this.#putFlushed(new FrameBuilder(this.#options.recordSeed), type);
  }

  async #putFlushed(builder: FrameBuilder, type: FrameType): Promise<void> {
    this.#put(builder, type);
    await this.#sync();
  }

  #sync(): Promise<void> {
    return this.#options.place.fileSystem.sync(this.#active.file);
  }

  /**
   * Switches to the next segment. The order matters (H52): create the next
   * segment durably, seal the current one durably, and only then write to the
   * next.
   */
  async #rotate(): Promise<void> {
    const next = await this.#supply.take(this.#active);
    try {
      // After a failed directory sync, later ones may falsely succeed (H44), so
      // the next segment could vanish in a power failure.
      this.#options.assertReliable();
      await this.#putMark(FRAME.sealed);
      // If the segment was replaced by a copy, the copy has no seal, so a
      // restart would not continue with the next segment.
      this.#active.confirm?.();
    } catch (error) {
      // Return the unused segment, so that its file is closed with the log.
      this.#supply.giveBack(next);
      throw error;
    }
    const full = this.#active;
    const seal = this.#chain;
    this.#active = next;
    this.#options.place.fileSystem.close(full.file);
    // Older segments may be deleted only when the checkpoint is durable.
    await this.#writeCheckpoint();
    for (const observer of this.#observers) observer.sealed?.(full, seal);
  }

  /** Writes the state of all groups. All earlier frames must be applied. */
  async #writeCheckpoint(): Promise<void> {
    const builder = new FrameBuilder(this.#options.recordSeed);
    for (const state of this.#groups.list()) builder.checkpoint(state);
    await this.#putFlushed(builder, FRAME.checkpoint);
    this.#active.base = this.#active.end;
  }
}

/**
 * True if the segment needs a checkpoint, but has none yet. An earlier process
 * may have been killed before it wrote the checkpoint.
 */
function needsCheckpoint(segment: Segment): boolean {
  return segment.sequence > 1 && segment.end === segment.headerBytes;
}
