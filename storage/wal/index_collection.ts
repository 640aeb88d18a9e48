/**
 * Tracks which index files recovery finds damaged, and which it must rebuild.
 *
 * @module
 */
import type { StorageRepair } from "../../src/contracts/storage.ts";
import type { ScanTarget, SegmentScan } from "./scan.ts";
import type { IndexedSegment, SegmentIndexBuilder } from "./segment_index.ts";

/** The content of an index file that must be written. */
export interface PendingIndex {
  /** Number of the segment. */
  readonly sequence: number;
  readonly builder: SegmentIndexBuilder;
  /** Describes the segment if it is full, otherwise `undefined`. */
  readonly segment?: Omit<IndexedSegment, "before"> | undefined;
}

/**
 * Maximum memory for the pending indexes of full segments, in bytes. The first
 * index is always kept. A later index that exceeds the limit is dropped, and
 * created again when the log is next opened.
 */
const MAX_PENDING_BYTES = 32 << 20;

/** Collects pending and damaged index files. */
export class IndexCollection {
  readonly #pending: PendingIndex[] = [];
  readonly #repairs: StorageRepair[] = [];
  /** Memory that the pending indexes take. */
  #bytes = 0;

  /**
   * The indexes of full segments without a valid index file, and the unfinished
   * index of the active segment.
   */
  get pending(): readonly PendingIndex[] {
    return this.#pending;
  }

  /** The damaged index files. */
  get repairs(): readonly StorageRepair[] {
    return this.#repairs;
  }

  noteDamage(file: string, bytes: number): void {
    this.#repairs.push({ type: "damagedIndex", file, offset: 0, bytes });
  }

  /** Adds the index of a segment that was scanned. */
  add(target: ScanTarget, scan: SegmentScan): void {
    const { sequence, seed } = target;
    const { base, end, chain: after, index: builder } = scan;
    if (builder === undefined) return;
    if (!scan.isSealed) {
      this.#pending.push({ sequence, builder });
      return;
    }
    const isFirst = this.#bytes === 0;
    if (!isFirst && this.#bytes + builder.length > MAX_PENDING_BYTES) return;
    this.#bytes += builder.length;
    const segment = { seed, base, end, after };
    this.#pending.push({ sequence, builder, segment });
  }
}
