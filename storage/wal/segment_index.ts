/**
 * Encodes and decodes index files, which let a log open without scanning every
 * segment. `0000000000000007.idx` holds the records of sealed segment 7 without
 * the entry payloads. An index is optional, can always be rebuilt, and is used
 * only if it matches its segment and the preceding frames.
 *
 * ```text
 *  0  8  magic "BALSAIDX"
 *  8 u32  version of the index file, 1
 * 12 u32  crc(bytes 0..12, 0)
 * 16 u32  seed of the segment
 * 20 u32  checksum of the frame before the segment's first frame
 * 24 u64  sequence of the frame before the segment's first frame
 * 32 u32  checksum of the last frame, which seals the segment
 * 36 u32  zero
 * 40 u64  sequence of the last frame
 * 48 u64  offset after the checkpoint, or after the header if there is none
 * 56 u64  offset after the last frame
 * 64  …  items: the records of the segment in order
 *  + u32  crc(everything before, 0)
 * ```
 *
 * An item begins with the u32 type of its record. For entries (types 3 and 9),
 * these fields follow: u32 count, u64 group, u64 term, u64 first index, u64
 * offset of the record in the segment, u32 length of the record, u32 checksum
 * of the record. For all other types, these fields follow: u32 length of the
 * record, u64 sequence of its frame, the record itself.
 *
 * @module
 */
import { crc32, crc32Range } from "../../src/codec/checksum.ts";
import {
  decodePreamble,
  FRAME_HEADER_BYTES,
  type FrameChain,
  putPreamble,
  RECORD,
} from "./format.ts";
import { getU64, setU64, viewOf } from "../../src/util/bytes.ts";
import type { GroupId, MemberId } from "../../src/core/types.ts";
import { readCheckpointHead } from "./checkpoint.ts";
import type { FrameSource, GroupTable } from "./groups.ts";
import {
  isRunRecord,
  readCreate,
  readRecord,
  readRunHead,
  type RecordView,
} from "./records.ts";

const MAGIC: Uint8Array = new TextEncoder().encode("BALSAIDX");
const VERSION = 1;
const HEAD_BYTES = 64;
const RUN_ITEM_BYTES = 48;
const RECORD_ITEM_HEAD_BYTES = 16;
const MAX_CHUNK_BYTES = 1 << 20;

/** A buffer that contains some of the encoded items. */
interface Chunk {
  readonly bytes: Uint8Array;
  readonly view: DataView;
  /** Number of used bytes. */
  length: number;
}

/** Describes the frames of a full segment. */
export interface IndexedSegment {
  /** Seed of the frame checksums. */
  readonly seed: number;
  /** The frame before the first frame of the segment. */
  readonly before: Omit<FrameChain, "type">;
  /** The last frame of the segment. */
  readonly after: Omit<FrameChain, "type">;
  /**
   * Offset after the checkpoint, or after the header if there is no checkpoint.
   */
  readonly base: number;
  /** Offset after the last frame. */
  readonly end: number;
}

/** Collects the content of an index file while a segment is written or read. */
export class SegmentIndexBuilder {
  /** The frame before the first frame of the segment. */
  readonly before: Omit<FrameChain, "type">;
  /** The items. A new chunk is added when the last one is full. */
  readonly #chunks: Chunk[] = [];
  #length = HEAD_BYTES;

  /** Creates an empty index. `before` is the last frame before the segment. */
  constructor(before: Omit<FrameChain, "type">) {
    this.before = before;
  }

  /** Current length of the file in bytes. */
  get length(): number {
    return this.#length;
  }

  /** Adds the next record of the segment. */
  add(record: RecordView, source: FrameSource): void {
    if (isRunRecord(record.type)) this.#addRun(record, source);
    else this.#addRecord(record, source);
  }

  /** Returns the content of the index file in parts. Must be called last. */
  finish(segment: Omit<IndexedSegment, "before">): Uint8Array[] {
    const head = new Uint8Array(HEAD_BYTES);
    putPreamble(head, MAGIC, VERSION);
    const view = viewOf(head);
    view.setUint32(16, segment.seed, true);
    view.setUint32(20, this.before.checksum, true);
    setU64(view, 24, this.before.sequence);
    view.setUint32(32, segment.after.checksum, true);
    setU64(view, 40, segment.after.sequence);
    setU64(view, 48, segment.base);
    setU64(view, 56, segment.end);
    const parts: Uint8Array[] = [head];
    for (const { bytes, length } of this.#chunks) {
      parts.push(bytes.subarray(0, length));
    }
    const sum = parts.reduce(
      (seed, part) => crc32(part, seed),
      0,
    );
    const end = new Uint8Array(4);
    viewOf(end).setUint32(0, sum, true);
    return [...parts, end];
  }

  #addRun(record: RecordView, source: FrameSource): void {
    const chunk = this.#reserve(RUN_ITEM_BYTES);
    const { term, first, count } = readRunHead(record);
    const { view, length: at } = chunk;
    view.setUint32(at, record.type, true);
    view.setUint32(at + 4, count, true);
    setU64(view, at + 8, record.group);
    setU64(view, at + 16, term);
    setU64(view, at + 24, first);
    setU64(view, at + 32, record.start + source.shift);
    view.setUint32(at + 40, record.end - record.start, true);
    view.setUint32(at + 44, record.checksum, true);
    chunk.length = at + RUN_ITEM_BYTES;
  }

  #addRecord(record: RecordView, source: FrameSource): void {
    const { bytes, start, end, type } = record;
    const size = end - start;
    const chunk = this.#reserve(RECORD_ITEM_HEAD_BYTES + size);
    const { view, length: at } = chunk;
    view.setUint32(at, type, true);
    view.setUint32(at + 4, size, true);
    setU64(view, at + 8, source.frame);
    chunk.bytes.set(bytes.subarray(start, end), at + RECORD_ITEM_HEAD_BYTES);
    chunk.length = at + RECORD_ITEM_HEAD_BYTES + size;
  }

  /** Returns a chunk with room for an item, and counts the item's bytes. */
  #reserve(size: number): Chunk {
    this.#length += size;
    const last = this.#chunks.at(-1);
    if (last !== undefined && last.length + size <= last.bytes.length) {
      return last;
    }
    const room = Math.min(MAX_CHUNK_BYTES, Math.max(4 << 10, this.#length));
    const bytes = new Uint8Array(Math.max(size, room));
    const chunk = { bytes, view: viewOf(bytes), length: 0 };
    this.#chunks.push(chunk);
    return chunk;
  }
}

/** A valid index file. */
export interface SegmentIndex extends IndexedSegment {
  readonly bytes: Uint8Array;
}

/** The result of reading an index file. */
export type SegmentIndexReading =
  | ({ readonly type: "valid" } & SegmentIndex)
  /** The file has another format version. Its checksum was not verified. */
  | { readonly type: "foreign" }
  | { readonly type: "damaged" };

/** Decodes an index file. */
export function decodeSegmentIndex(bytes: Uint8Array): SegmentIndexReading {
  const version = decodePreamble(bytes, MAGIC);
  const end = bytes.length - 4;
  if (version === undefined || end < HEAD_BYTES) return { type: "damaged" };
  if (version !== VERSION) return { type: "foreign" };
  const view = viewOf(bytes);
  if (view.getUint32(end, true) !== crc32Range(bytes, 0, end)) {
    return { type: "damaged" };
  }
  return {
    type: "valid",
    seed: view.getUint32(16, true),
    before: { checksum: view.getUint32(20, true), sequence: getU64(view, 24) },
    after: { checksum: view.getUint32(32, true), sequence: getU64(view, 40) },
    base: getU64(view, 48),
    end: getU64(view, 56),
    bytes,
  };
}

/** Returns the offset of the frame that seals an indexed segment. */
export function sealOffset(index: IndexedSegment): number {
  return index.end - FRAME_HEADER_BYTES;
}

/**
 * Returns this host's member of each group in an index. `null` for a group that
 * was destroyed.
 */
export function membersIn(
  { bytes }: SegmentIndex,
): Map<GroupId, MemberId | null> {
  const view = viewOf(bytes);
  const end = bytes.length - 4;
  const members = new Map<GroupId, MemberId | null>();
  for (let at = HEAD_BYTES; at < end;) {
    const type = view.getUint32(at, true);
    if (isRunRecord(type)) {
      at += RUN_ITEM_BYTES;
      continue;
    }
    const start = at + RECORD_ITEM_HEAD_BYTES;
    const record = readRecord(bytes, view, start, end);
    const { group } = record;
    if (type === RECORD.destroy) members.set(group, null);
    else if (type === RECORD.create) {
      members.set(group, readCreate(record).id);
    } else if (type === RECORD.checkpoint) {
      members.set(group, readCheckpointHead(record).id);
    }
    at = record.end;
  }
  return members;
}

/**
 * Applies the records of a segment to `groups`.
 *
 * @throws {Error} If the records contradict earlier ones.
 */
export function applySegmentIndex(
  index: SegmentIndex,
  segment: { readonly sequence: number; readonly isStart: boolean },
  groups: GroupTable,
): void {
  const { bytes } = index;
  const view = viewOf(bytes);
  const end = bytes.length - 4;
  for (let at = HEAD_BYTES; at < end;) {
    const type = view.getUint32(at, true);
    if (isRunRecord(type)) {
      applyRunItem(view, at, segment.sequence, groups);
      at += RUN_ITEM_BYTES;
      continue;
    }
    const start = at + RECORD_ITEM_HEAD_BYTES;
    const record = readRecord(bytes, view, start, end);
    if (type !== RECORD.checkpoint) {
      const frame = getU64(view, at + 8);
      const source = { segment: segment.sequence, shift: 0, frame };
      groups.apply(record, source);
    } else if (segment.isStart) groups.load(record);
    else groups.compare(record);
    at = record.end;
  }
}

function applyRunItem(
  view: DataView,
  at: number,
  segment: number,
  groups: GroupTable,
): void {
  groups.applyRun(
    view.getUint32(at, true),
    getU64(view, at + 8),
    {
      count: view.getUint32(at + 4, true),
      term: getU64(view, at + 16),
      first: getU64(view, at + 24),
    },
    {
      segment,
      offset: getU64(view, at + 32),
      bytes: view.getUint32(at + 40, true),
      checksum: view.getUint32(at + 44, true),
    },
  );
}
