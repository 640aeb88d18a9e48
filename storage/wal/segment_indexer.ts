/**
 * Writes the index file of each full segment in the background. It collects the
 * records while they are written, so it never has to read the segment.
 *
 * @module
 */
import { removeIfExists, writeDurably } from "./durable_file.ts";
import { isShortage } from "../common/errors.ts";
import type { FrameChain } from "./format.ts";
import type { PendingIndex } from "./pending_indexes.ts";
import type { LogObserver, WrittenFrame } from "./log_tail.ts";
import { SegmentIndexBuilder } from "./segment_index.ts";
import {
  indexPath,
  listSegments,
  type LogPlace,
  type Segment,
  segmentPath,
} from "./segment.ts";

/** Options of {@linkcode SegmentIndexer}. */
export interface SegmentIndexerOptions {
  readonly place: LogPlace;
  /** Index files to write, including the active segment's. */
  readonly pending: readonly PendingIndex[];
  /** Called when the disk is no longer reliable. */
  readonly onFailure: (error: unknown) => void;
}

/** Writes index files for full segments. */
export class SegmentIndexer implements LogObserver {
  readonly #options: SegmentIndexerOptions;
  /** Indexes of unfinished segments, by segment number. */
  readonly #builders = new Map<number, SegmentIndexBuilder>();
  /** Resolves when all scheduled files are written. Never rejects. */
  #work: Promise<void> = Promise.resolve();

  /**
   * Schedules writes of the index files that were missing when the log was
   * opened.
   */
  constructor(options: SegmentIndexerOptions) {
    this.#options = options;
    for (const { sequence, builder, segment } of options.pending) {
      if (segment === undefined) this.#builders.set(sequence, builder);
      else this.#schedule(sequence, () => builder.finish(segment));
    }
  }

  /** Adds the records of a frame. */
  written({ previous, records, source }: WrittenFrame): void {
    const before = { sequence: source.frame - 1, checksum: previous };
    const create = () => new SegmentIndexBuilder(before);
    const builder = this.#builders.getOrInsertComputed(source.segment, create);
    for (const record of records) builder.add(record, source);
  }

  /** Schedules a write of the index file for a full segment. */
  sealed(full: Segment, after: FrameChain): void {
    const { sequence, seed, base, end } = full;
    const builder = this.#builders.get(sequence);
    this.#builders.delete(sequence);
    if (builder === undefined) return;
    const segment = { seed, base, end, after };
    this.#schedule(sequence, () => builder.finish(segment));
  }

  /** Resolves when all scheduled files are written. Never rejects. */
  close(): Promise<void> {
    return this.#work;
  }

  #schedule(sequence: number, finish: () => Uint8Array[]): void {
    this.#work = this.#work.then(() => this.#write(sequence, finish));
  }

  async #write(
    sequence: number,
    finish: () => Uint8Array[],
  ): Promise<void> {
    const { place, onFailure } = this.#options;
    const { directory, fileSystem } = place;
    const path = indexPath(segmentPath(directory, sequence));
    try {
      await writeDurably(fileSystem, path, ...finish());
      // The segment may have been deleted meanwhile.
      if (!listSegments(fileSystem, directory).includes(sequence)) {
        await removeIfExists(fileSystem, path);
      }
    } catch (error) {
      // A missing index only slows the next startup, but a failed flush means
      // that the disk is no longer reliable (H44).
      if (!isShortage(error)) onFailure(error);
    }
  }
}
