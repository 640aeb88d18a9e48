/**
 * Collects the index files that recovery must rebuild.
 *
 * @module
 */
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

/** Adds the index of a segment that was scanned to `pending`. */
export function addPendingIndex(
  pending: PendingIndex[],
  { sequence, seed }: ScanTarget,
  { base, end, chain: after, index: builder, isSealed }: SegmentScan,
): void {
  if (builder === undefined) return;
  const bytes = pending.reduce((sum, index) => sum + index.builder.length, 0);
  if (!isSealed) pending.push({ sequence, builder });
  else if (bytes === 0 || bytes + builder.length <= MAX_PENDING_BYTES) {
    pending.push({ sequence, builder, segment: { seed, base, end, after } });
  }
}
