/**
 * Scans a segment: reads its valid frames and examines the bytes after them.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { dirname } from "node:path";
import { crc32Range } from "../../src/codec/checksum.ts";
import { corruption, unsupported } from "../common/errors.ts";
import {
  type FileHandle,
  readFully,
  type WalFileSystem,
} from "../node/file_system.ts";
import {
  CHAIN_START,
  FRAME,
  FRAME_HEADER_BYTES,
  FRAME_MAGIC,
  type FrameChain,
  type FrameHead,
  readFrameHead,
} from "./format.ts";
import { viewOf } from "../../src/util/bytes.ts";
import { type GroupTable, isKnownRecord } from "./groups.ts";
import { readRecord, type RecordView } from "./records.ts";
import { SegmentIndexBuilder } from "./segment_index.ts";
import { isZero, segmentPath } from "./segment.ts";

const CHUNK_BYTES = 1 << 20;

/** An open file to read. */
export interface OpenFile {
  readonly fileSystem: WalFileSystem;
  readonly path: string;
  readonly file: FileHandle;
  readonly size: number;
}

/** The valid frames of a segment. */
export interface SegmentScan {
  readonly chain: FrameChain;
  /**
   * Offset after the checkpoint, or after the header if there is no checkpoint.
   */
  readonly base: number;
  /** Offset of the last frame, or `end` if there is none. */
  readonly last: number;
  /** Offset after the last frame. */
  readonly end: number;
  readonly isSealed: boolean;
  /** Content for the index file. Absent if there are no frames. */
  readonly index?: SegmentIndexBuilder | undefined;
}

/** A segment to scan. */
export interface ScanTarget extends OpenFile {
  readonly sequence: number;
  readonly seed: number;
  readonly headerBytes: number;
}

/** Reads forward through a file in chunks. */
class Window {
  readonly #source: OpenFile;
  #buffer: Uint8Array;
  /** File offset of the first byte in `bytes`. */
  start = 0;
  /** The loaded part of the file. */
  bytes: Uint8Array = new Uint8Array(0);

  constructor(source: OpenFile) {
    this.#source = source;
    this.#buffer = new Uint8Array(Math.min(CHUNK_BYTES, source.size));
  }

  /**
   * Loads `[offset, offset + count)`. Returns false if the file is too short.
   */
  async load(offset: number, count: number): Promise<boolean> {
    if (offset + count > this.#source.size) return false;
    const loadedEnd = this.start + this.bytes.length;
    if (offset >= this.start && offset + count <= loadedEnd) return true;
    if (count > this.#buffer.length) this.#buffer = new Uint8Array(count);
    const { fileSystem, file } = this.#source;
    this.bytes = await readFully(fileSystem, file, this.#buffer, offset);
    this.start = offset;
    return this.bytes.length >= count;
  }
}

/**
 * Applies the frames of a segment to `groups`, up to the sealing frame or the
 * first invalid one. `before` is the last frame of the previous segment, or
 * `undefined` if that was deleted, in which case `groups` is loaded from this
 * segment's checkpoint.
 *
 * @throws {RaftError} `corrupt` or `unsupportedFormat`.
 */
export async function scanSegment(
  target: ScanTarget,
  before: FrameChain | undefined,
  groups: GroupTable,
): Promise<SegmentScan> {
  const window = new Window(target);
  const { headerBytes } = target;
  let chain = before;
  let [base, last, end] = [headerBytes, headerBytes, headerBytes];
  let index: SegmentIndexBuilder | undefined;
  for (;;) {
    const head = await loadFrame(target, window, chain, end);
    const isFirst = end === headerBytes;
    if (chain === undefined) requireCheckpoint(target, head);
    if (head === undefined) {
      const isSealed = false;
      return { chain: chain ?? CHAIN_START, base, last, end, isSealed, index };
    }
    const isStart = isFirst && before === undefined;
    const { sequence, type } = head;
    index ??= new SegmentIndexBuilder({
      sequence: sequence - 1,
      checksum: head.previous,
    });
    applyFrame(target, window, {
      ...{ head, offset: end, groups, index },
      ...{ isFirst, isStart },
    });
    chain = { sequence, checksum: head.checksum, type };
    last = end;
    end += FRAME_HEADER_BYTES + head.bodyBytes;
    if (type === FRAME.checkpoint) base = end;
    if (type === FRAME.sealed) {
      return { chain, base, last, end, isSealed: true, index };
    }
  }
}

/**
 * Once earlier segments are deleted, the oldest remaining one must begin with a
 * checkpoint.
 */
function requireCheckpoint(
  target: ScanTarget,
  head: FrameHead | undefined,
): void {
  if (head?.type === FRAME.checkpoint) return;
  if (head !== undefined) {
    const before = segmentPath(dirname(target.path), target.sequence - 1);
    throw corruption({ file: before, offset: 0 }, "the segment is missing");
  }
  throw corruption(
    { file: target.path, offset: target.headerBytes },
    "the checkpoint is damaged, and the previous segment was deleted",
  );
}

/**
 * Loads and verifies the frame at an offset. Returns `undefined` if there is no
 * valid frame.
 */
async function loadFrame(
  target: ScanTarget,
  window: Window,
  chain: FrameChain | undefined,
  offset: number,
): Promise<FrameHead | undefined> {
  if (!await window.load(offset, FRAME_HEADER_BYTES)) return undefined;
  const place = { seed: target.seed, offset };
  const head = readFrameHead(window.bytes, offset - window.start, place);
  if (head === undefined) return undefined;
  const isNext = chain === undefined ||
    head.sequence === chain.sequence + 1 && head.previous === chain.checksum;
  if (!isNext) {
    throw corruption(
      { file: target.path, offset },
      `frame ${head.sequence} does not follow frame ${chain.sequence}, or contains a wrong checksum of that frame`,
    );
  }
  const bytes = FRAME_HEADER_BYTES + head.bodyBytes;
  if (!await window.load(offset, bytes)) return undefined;
  const from = offset - window.start;
  const sum = crc32Range(
    window.bytes,
    from + FRAME_HEADER_BYTES,
    from + bytes,
  );
  return sum === head.bodyChecksum ? head : undefined;
}

/** A frame and its position in the log. */
interface ScannedFrame {
  readonly head: FrameHead;
  readonly offset: number;
  readonly groups: GroupTable;
  readonly index: SegmentIndexBuilder;
  /** True for the first frame of a segment. */
  readonly isFirst: boolean;
  /**
   * True for the first frame of the oldest segment, but only if earlier
   * segments were deleted.
   */
  readonly isStart: boolean;
}

function applyFrame(
  target: ScanTarget,
  window: Window,
  frame: ScannedFrame,
): void {
  const { groups, head, isStart, offset } = frame;
  const at = { file: target.path, offset };
  if (head.type < FRAME.data || head.type > FRAME.checkpoint) {
    throw unsupported(at, `its frame type ${head.type} is unknown`);
  }
  if (head.type === FRAME.checkpoint && !frame.isFirst) {
    throw corruption(at, "there is a checkpoint in the middle of the segment");
  }
  const from = offset - window.start + FRAME_HEADER_BYTES;
  const source = {
    segment: target.sequence,
    shift: window.start,
    frame: head.sequence,
  };
  const to = from + head.bodyBytes;
  const view = viewOf(window.bytes);
  for (let start = from; start < to;) {
    let record: RecordView;
    try {
      record = readRecord(window.bytes, view, start, to);
    } catch (error) {
      throw corruption(at, "its records do not fit their frame", error);
    }
    start = record.end;
    if (!isKnownRecord(record.type)) {
      throw unsupported(at, `its record type ${record.type} is unknown`);
    }
    try {
      if (isStart) groups.load(record);
      else if (head.type === FRAME.checkpoint) groups.compare(record);
      else groups.apply(record, source);
    } catch (error) {
      throw corruption(at, "its records contradict earlier records", error);
    }
    frame.index.add(record, source);
  }
}

/** The bytes after the last valid frame. */
export interface Remains {
  /** Offset of a valid frame header, if there is one. */
  readonly frameAt: number | undefined;
  /** Offset after the last non-zero byte, or `from` if all bytes are zero. */
  readonly dirtyEnd: number;
}

/**
 * Searches for a valid frame header after the last valid frame. Frames are
 * written only once all earlier bytes are durable, so any such header, even
 * that of a torn frame, proves that the bytes before it are corrupt rather than
 * torn (H48).
 */
export async function findRemains(
  target: ScanTarget,
  from: number,
  to: number = target.size,
): Promise<Remains> {
  const buffer = Buffer.alloc(Math.max(0, Math.min(CHUNK_BYTES, to - from)));
  let dirtyEnd = from;
  let at = from;
  while (at < to) {
    const wanted = buffer.subarray(0, Math.min(buffer.length, to - at));
    const { length } = await readFully(
      target.fileSystem,
      target.file,
      wanted,
      at,
    );
    if (length === 0) break;
    const chunk = wanted.subarray(0, length);
    if (!isZero(chunk)) {
      const frameAt = findFrameHead(chunk, at, { seed: target.seed, from });
      if (frameAt !== undefined) return { frameAt, dirtyEnd };
      dirtyEnd = at + chunk.findLastIndex((byte) => byte !== 0) + 1;
    }
    if (at + length >= to) break;
    // Overlap the chunks, because a frame header can span two.
    at += Math.max(1, length - FRAME_HEADER_BYTES + 1);
  }
  return { frameAt: undefined, dirtyEnd };
}

/**
 * Searches a chunk for a frame header after `from`. Ignores a header at `from`,
 * because it belongs to the unfinished frame.
 */
function findFrameHead(
  chunk: Buffer,
  offset: number,
  search: { readonly seed: number; readonly from: number },
): number | undefined {
  let at = chunk.indexOf(FRAME_MAGIC);
  while (at >= 0) {
    const place = { seed: search.seed, offset: offset + at };
    const isHead = place.offset > search.from &&
      readFrameHead(chunk, at, place) !== undefined;
    if (isHead) return place.offset;
    at = chunk.indexOf(FRAME_MAGIC, at + 1);
  }
  return undefined;
}
