/**
 * Preallocates the next segment, so that no batch has to wait for it.
 *
 * @module
 */
import { isRefusal } from "../common/errors.ts";
import {
  createSegment,
  type LogPlace,
  nextCapacity,
  type Segment,
} from "./segment.ts";

/**
 * Above this average frame size, zero-filling the next segment costs more time
 * than it saves.
 */
const LARGE_FRAME_BYTES = 256 << 10;
/** A restart scans the last segment, and most of that cost is per frame. */
const FRAMES_PER_SEGMENT = 16_384;
/**
 * Only a large checkpoint calls for a larger segment. Up to two and a half
 * segments hold no live entries: the spare, and parts of the oldest and the newest.
 */
const MAX_WANTED_BYTES = 16 << 20;
/** The checkpoint of many groups must remain a small part of a segment. */
const CHECKPOINT_FACTOR = 32;

/** Options of {@linkcode SegmentSupply}. */
export interface SegmentSupplyOptions {
  readonly place: LogPlace;
  /** Size of a full segment. */
  readonly segmentBytes: number;
  /** A spare segment from an earlier run, if any. */
  readonly spare: Segment | undefined;
  /** Called when the disk is no longer reliable (H44, H56). */
  readonly onFailure: (error: unknown) => void;
}

/** Keeps one spare segment ready. */
export class SegmentSupply {
  readonly #options: SegmentSupplyOptions;
  /** The next segment, ready or in progress. Never rejects. */
  #spare: Promise<Segment | undefined> | undefined;
  /** The error of the last attempt to create a segment. */
  #error: unknown;
  /** Number of frames in the active segment. */
  #frames = 0;
  /** Total size of the frames in the active segment. */
  #bytes = 0;

  /** Starts with the spare segment that recovery found. */
  constructor(options: SegmentSupplyOptions) {
    this.#options = options;
    const { spare } = options;
    if (spare !== undefined) this.#spare = Promise.resolve(spare);
  }

  /**
   * Records a frame's size. The average decides how large the next segment is,
   * and whether it is zero-filled.
   */
  wrote(bytes: number): void {
    this.#frames++;
    this.#bytes += bytes;
  }

  /** Starts creating the next segment when `active` is half full. */
  prepareAhead(active: Segment): void {
    const isNeeded = active.end > active.capacity / 2;
    // After a failure, leave the retry to `take`.
    const hasFailed = this.#error !== undefined;
    if (!isNeeded || hasFailed || this.#spare !== undefined) return;
    this.#spare = this.#make(active);
  }

  /**
   * Returns the segment that follows `active`. The new segment is durable.
   *
   * @throws Any file system error.
   */
  async take(active: Segment): Promise<Segment> {
    for (let attempt = 0; attempt < 2; attempt++) {
      this.#spare ??= this.#make(active);
      const spare = await this.#spare;
      this.#spare = undefined;
      if (spare === undefined || !this.#isInPlace(spare)) continue;
      this.#frames = 0;
      this.#bytes = 0;
      return spare;
    }
    throw this.#error;
  }

  /** Undoes `take` for a segment that was not used. */
  giveBack(segment: Segment): void {
    this.#spare = Promise.resolve(segment);
  }

  /** Closes the file of the spare segment. Never rejects. */
  async close(): Promise<void> {
    const spare = await this.#spare;
    if (spare !== undefined) this.#options.place.fileSystem.close(spare.file);
  }

  /**
   * Returns false, and closes the spare segment, if its file was removed or
   * replaced. A spare has no data yet, so a new one can take its place.
   */
  #isInPlace(spare: Segment): boolean {
    try {
      spare.confirm?.();
      return true;
    } catch (error) {
      this.#error = error;
      this.#options.place.fileSystem.close(spare.file);
      return false;
    }
  }

  async #make(active: Segment): Promise<Segment | undefined> {
    const { place, segmentBytes, onFailure } = this.#options;
    const { base, sequence, capacity } = active;
    const isLarge = this.#bytes > LARGE_FRAME_BYTES * this.#frames;
    const frameBytes = Math.ceil(this.#bytes / Math.max(1, this.#frames));
    const wantedBytes = Math.max(
      Math.min(FRAMES_PER_SEGMENT * frameBytes, MAX_WANTED_BYTES),
      CHECKPOINT_FACTOR * base,
    );
    try {
      // If the directory was replaced, the spare would be created in another
      // log.
      active.confirm?.();
      const spare = await createSegment(place, sequence + 1, {
        capacity: nextCapacity(capacity, segmentBytes, wantedBytes),
        layout: isLarge ? "hole" : "zeros",
      });
      this.#error = undefined;
      return spare;
    } catch (error) {
      this.#error = error;
      // A full disk or a denied access does no harm yet, because no frame refers
      // to the new segment. After any other error, the disk is no longer
      // reliable (H44, H56).
      if (!isRefusal(error)) onFailure(error);
      return undefined;
    }
  }
}
