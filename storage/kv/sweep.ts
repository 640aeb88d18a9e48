/**
 * Finds obsolete rows: dropped entries, replaced snapshots and unfinished
 * changes after a crash. They are always ignored, so removing them only frees
 * space.
 *
 * @module
 */
import type { GroupId } from "../../src/core/types.ts";
import type { StoredRoot } from "./group.ts";
import {
  chunkRange,
  type KvKeyRange,
  numberedRange,
  PART,
  partialKey,
  partsRange,
} from "./keys.ts";
import type { OrderedKv, RowDelete } from "./ordered_kv.ts";
import { ROW_OVERHEAD_BYTES } from "./rows.ts";
import { LINKED } from "./state_row.ts";

/**
 * Maximum size of the rows that are removed in one step. A synchronous engine
 * blocks the event loop during each step (H74).
 */
const MAX_BYTES = 4 << 20;

/** Describes which rows of a group must be kept. */
export interface Kept {
  /** Describes the valid rows. `undefined` if all rows are obsolete. */
  readonly root: StoredRoot | undefined;
  /** Ids of other snapshots to keep, besides the one in `root`. */
  readonly ids: readonly number[];
  /** True to keep the row of the partial snapshot. */
  readonly hasPartial: boolean;
}

/** Returns operations that remove some obsolete rows of a group, or none. */
export async function findGarbage(
  kv: OrderedKv,
  group: GroupId,
  kept: Kept,
): Promise<RowDelete[]> {
  const limit = Math.min(kv.limits.batchOps, 256);
  const found: RowDelete[] = [];
  let bytes = 0;
  for (const range of garbageRanges(kv, group, kept)) {
    const rest = { ...range, limit: limit - found.length };
    for await (const [key, value] of kv.list(rest)) {
      found.push({ type: "delete", key });
      bytes += value.length;
      if (bytes >= MAX_BYTES) return found;
    }
    if (found.length >= limit) break;
  }
  return found;
}

/**
 * Returns the key ranges that may hold obsolete rows. The ranges that usually
 * have the most rows come first, because writes wait for each step of a sweep,
 * and every empty range costs a call to the engine.
 */
function garbageRanges(
  kv: OrderedKv,
  group: GroupId,
  { root, ids, hasPartial }: Kept,
): KvKeyRange[] {
  if (root === undefined) return [partsRange(group, group + 1)];
  const ranges = [numberedRange(group, PART.entries, 0, root.firstIndex)];
  if (!hasPartial) {
    const start = partialKey(group);
    ranges.push({ start, end: numberedRange(group, PART.snapshots, 0).start });
  }
  let from = 0;
  for (const id of [root.dataId, ...ids].sort((a, b) => a - b)) {
    if (id > from) ranges.push(numberedRange(group, PART.snapshots, from, id));
    from = id + 1;
  }
  ranges.push(numberedRange(group, PART.snapshots, from));
  ranges.push(numberedRange(group, PART.entries, root.lastIndex + 1));
  const size = kv.limits.valueBytes - ROW_OVERHEAD_BYTES;
  for (const part of LINKED) {
    const count = Math.ceil(root.links[part].bytes / size);
    ranges.push(chunkRange(group, PART[part], count));
  }
  return ranges;
}
