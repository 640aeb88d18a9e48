/**
 * The blocks of a replicated database's file, and the differences between them.
 *
 * @module
 */

export const BLOCK_BYTES = 4_096;
/** Blocks to copy before yielding to the event loop. */
export const RUN_BLOCKS = 64;
/** Unchanged gaps shorter than this are cheaper to include than to skip. */
const MIN_GAP_BYTES = 8;
/**
 * A block with more ranges is sent whole, which keeps a part within
 * `MAX_VALUES`.
 */
const MAX_RANGES = 100;

/** The changed ranges of a block, each with its offset in the block. */
export type Patch = [block: number, ranges: [number, Uint8Array][]];

/** Returns the ranges in which a block differs from its `old` content. */
export function changedRanges(old: Uint8Array, block: Uint8Array): Patch[1] {
  const ranges: Patch[1] = [];
  for (let at = 0; at < BLOCK_BYTES; at++) {
    if (old[at] === block[at]) continue;
    const start = at;
    let last = at;
    while (++at < BLOCK_BYTES && at - last < MIN_GAP_BYTES) {
      if (old[at] !== block[at]) last = at;
    }
    ranges.push([start, block.subarray(start, last + 1)]);
    at = last;
  }
  return ranges.length > MAX_RANGES ? [[0, block]] : ranges;
}
