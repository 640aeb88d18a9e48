/**
 * Defines the keys of format version 1. Integers in keys are unsigned and big
 * endian, so that the rows sort by group, part and number.
 *
 * ```text
 * 00 49                             identity ("I")
 * 00 45                             epoch of the opening ("E")
 * 00 4a                             marker of a journal ("J")
 * 01 u64 group                      state, which defines the group's valid rows
 * 02 u64 group 01 u32 chunk         term runs
 * 02 u64 group 02 u32 chunk         metadata of the snapshot
 * 02 u64 group 03 u32 chunk         configuration
 * 02 u64 group 04                   partial: an unfinished snapshot
 * 02 u64 group 05 u64 id u32 chunk  data of snapshot `id`
 * 02 u64 group 06 u64 index u32 chunk  entry
 * 03 u32 chunk                      journal
 * ```
 *
 * @module
 */
import type { GroupId } from "../../src/core/types.ts";
import { getSafeU64Be, setU64Be, viewOf } from "../../src/util/bytes.ts";
import type { RowRange } from "./ordered_kv.ts";

const STATES = 1;
const PARTS = 2;
const JOURNAL = 3;
const GROUP_BYTES = 9;

/** Length of the longest key. */
export const MAX_KEY_BYTES = 22;

/** Numbers of the parts of a group in keys. Never change them. */
export const PART = {
  runs: 1,
  snapshotMeta: 2,
  conf: 3,
  partial: 4,
  snapshots: 5,
  entries: 6,
} as const;

/**
 * A part whose keys contain a snapshot id or entry index, then a chunk number.
 */
export type NumberedPart = typeof PART.snapshots | typeof PART.entries;

/** Sorts before every key. */
export const FIRST_KEY: Uint8Array = new Uint8Array([0]);
/** Sorts after every key. */
export const LAST_KEY: Uint8Array = new Uint8Array([JOURNAL + 1]);
/** Key of the identity. */
export const IDENTITY_KEY: Uint8Array = new Uint8Array([0, 0x49]);
/** Key of the epoch, which is incremented on every open. */
export const EPOCH_KEY: Uint8Array = new Uint8Array([0, 0x45]);
/** Key of the marker that declares the journal complete. */
export const MARKER_KEY: Uint8Array = new Uint8Array([0, 0x4a]);

/** A range of keys. */
export type KvKeyRange = Pick<RowRange, "start" | "end">;

/** Key range of the state rows of all groups. */
export const STATE_RANGE: KvKeyRange = {
  start: new Uint8Array([STATES]),
  end: new Uint8Array([PARTS]),
};

/** Keys of the journal. */
export const JOURNAL_RANGE: KvKeyRange = {
  start: new Uint8Array([JOURNAL]),
  end: LAST_KEY,
};

/** Returns the key of a group's state. */
export function stateKey(group: GroupId): Uint8Array {
  return groupKey(STATES, group);
}

/** Returns the key of a chunk of the journal. */
export function journalKey(chunk: number): Uint8Array {
  const key = new Uint8Array(5);
  key[0] = JOURNAL;
  viewOf(key).setUint32(1, chunk);
  return key;
}

/** Returns the key of a group's partial snapshot. */
export function partialKey(group: GroupId): Uint8Array {
  return partKey(group, PART.partial, 0);
}

/**
 * Returns the key of one chunk of a part. The part is `runs`, `snapshotMeta` or
 * `conf`, see {@linkcode PART}.
 */
export function chunkKey(
  group: GroupId,
  part: number,
  chunk: number,
): Uint8Array {
  const key = partKey(group, part, 4);
  viewOf(key).setUint32(GROUP_BYTES + 1, chunk);
  return key;
}

/** Returns the key of a chunk of an entry or a snapshot. */
export function numberedKey(
  group: GroupId,
  part: NumberedPart,
  number: number,
  chunk: number,
): Uint8Array {
  const key = partKey(group, part, 12);
  const view = viewOf(key);
  setU64Be(view, GROUP_BYTES + 1, number);
  view.setUint32(GROUP_BYTES + 9, chunk);
  return key;
}

/** Returns the key range of the entries or snapshots in `[from, to)`. */
export function numberedRange(
  group: GroupId,
  part: NumberedPart,
  from: number,
  to?: number,
): KvKeyRange {
  return {
    start: numberedKey(group, part, from, 0),
    end: to === undefined
      ? partKey(group, part + 1, 0)
      : numberedKey(group, part, to, 0),
  };
}

/**
 * Returns the keys of the chunks of a part, starting with the chunk `from`. The
 * part must be the term runs, the metadata or the configuration.
 */
export function chunkRange(
  group: GroupId,
  part: number,
  from: number,
): KvKeyRange {
  return {
    start: chunkKey(group, part, from),
    end: partKey(group, part + 1, 0),
  };
}

/**
 * Returns the key range of the groups in `[from, to)`, without their state
 * rows.
 */
export function partsRange(from: GroupId, to?: GroupId): KvKeyRange {
  return {
    start: groupKey(PARTS, from),
    end: to === undefined ? new Uint8Array([JOURNAL]) : groupKey(PARTS, to),
  };
}

/** Parses the key of an entry or a snapshot. */
export function parseNumberedKey(
  key: Uint8Array,
): { readonly number: number; readonly chunk: number } {
  const view = viewOf(key);
  if (key.length !== GROUP_BYTES + 13) {
    throw new Error(
      `Cannot read a key: it has ${key.length} bytes, expected ${
        GROUP_BYTES + 13
      }`,
    );
  }
  return {
    number: getSafeU64Be(view, GROUP_BYTES + 1),
    chunk: view.getUint32(GROUP_BYTES + 9),
  };
}

/** Returns the group id in a key. The key must belong to a group. */
export function parseGroupId(key: Uint8Array): GroupId {
  if (key.length < GROUP_BYTES) {
    throw new Error(`Cannot read a key: it has only ${key.length} bytes`);
  }
  return getSafeU64Be(viewOf(key), 1);
}

function groupKey(area: number, group: GroupId, extra = 0): Uint8Array {
  const key = new Uint8Array(GROUP_BYTES + extra);
  key[0] = area;
  setU64Be(viewOf(key), 1, group);
  return key;
}

function partKey(group: GroupId, part: number, extra: number): Uint8Array {
  const key = groupKey(PARTS, group, 1 + extra);
  key[GROUP_BYTES] = part;
  return key;
}
