/**
 * Defines the on-disk format of the write-ahead log, version 1. All integers
 * are little endian. `u64` holds at most 2^53 - 1. `crc(bytes, seed)` is CRC-32
 * (IEEE) of `bytes` with the start value `seed`, as `zlib.crc32(bytes, seed)`.
 *
 * **Files of a data directory**
 *
 * - `identity`: one header with sequence 0.
 * - `0000000000000001.wal` and following: segments, numbered without gaps. A
 *   segment gets its final name only once it is durable at its full size, so a
 *   short segment is corrupt.
 * - `0000000000000001.idx`: optional index of a segment, see
 *   `segment_index.ts`.
 * - `closed`: see `shutdown_marker.ts`.
 * - `snapshots/`: see `snapshots/format.ts`.
 * - `lock-*`: see `lock.ts`.
 * - `*.tmp`: an unfinished file. Ignored.
 * - `before-*`, `part-*`, `next-*`, `incoming-*`: the folders of `balsa repair` and
 *   `balsa force-new-cluster`, see `src/recovery/files/replace_directory.ts`.
 *
 * **Header** (identity file, start of each segment):
 *
 * ```text
 *  0  8  magic "BALSAWAL"
 *  8  u32  format version
 * 12  u32  crc(bytes 0..12, 0); bytes 0..16 have this layout in all versions
 * 16 16  storage id
 * 32 u64  sequence: 0 in the identity file, else the number of the segment
 * 40 u64  capacity: allocated bytes of the segment; 0 in the identity file
 * 48 u32  length n of the deployment id, at most 1024
 * 52  n  deployment id, UTF-8
 *  +  u32  crc(everything before, 0): the *seed* of this file
 * ```
 *
 * After the header, a segment contains frames without gaps, then zeros.
 *
 * **Frame**: the data of one flush. After a crash, it is valid as a whole or
 * not at all:
 *
 * ```text
 *  0  4  magic b5 4c 4f 47
 *  4 u32  length of the body
 *  8 u32  crc(body, 0)
 * 12 u32  checksum of the previous frame, across segments; 0 for the first
 * 16 u64  sequence: 1, 2, 3 …, across segments
 * 24  u8  type: 1 data, 2 sealed, 3 closed, 4 checkpoint
 * 25  3  zero
 * 28 u32  checksum: crc(bytes 0..28, seed of the segment ^ place)
 * 32  …  body: records without gaps
 * ```
 *
 * `place` is `(offset of the frame in its file + 1) * 0x9e3779b1` modulo 2^32.
 * A frame is therefore valid only in its own log, at its own offset and after
 * the frame that originally preceded it. Old bytes and misdirected writes are
 * never valid (H61).
 *
 * *Sealed* is the last frame of a full segment. It proves that the next segment
 * exists. *Closed* is the frame that is written when the log is closed. Both
 * have no body. *Checkpoint* is the first frame of every segment but the first.
 * It contains one checkpoint record per group, ascending by id, and nothing
 * else. Segments before a checkpoint can be deleted (see `compaction.ts`).
 *
 * A frame is written only when all earlier frames are durable. A valid frame
 * header therefore proves that any error before it is damage. If no valid frame
 * follows an invalid frame, the invalid frame is an unfinished write (H48,
 * H50).
 *
 * **Record**:
 *
 * ```text
 *  0 u32  checksum: crc(bytes 4.., seed of the identity file)
 *  4 u32  length of the payload
 *  8  u8  type
 *  9  3  zero
 * 12 u64  group
 * 20  …  payload
 * ```
 *
 * | type | record | payload |
 * |---|---|---|
 * | 1 | create | u64 member id, then CBOR `[index, term, configuration]` of the initial snapshot |
 * | 2 | hard state | u64 term, u64 vote (0 if none), u64 commit, u8 whether there is a vote |
 * | 3 | entries | u64 term, u64 first index, u32 count, then per entry u8 type, u32 length n, n bytes |
 * | 4 | configuration | u64 index, then CBOR of the configuration |
 * | 5 | snapshot | u64 index, u64 term, then CBOR of its configuration |
 * | 6 | compact | u64 index of the last dropped entry, u64 its term |
 * | 7 | destroy | none |
 * | 8 | checkpoint | see below |
 * | 9 | relocate | same as *entries* |
 *
 * *Entries* replace all entries of the group from their first index on. There
 * is no separate record for a truncation, so a dropped suffix stays dropped
 * even if later records are lost (H53). *Snapshot* replaces the log up to its
 * index. The data of the snapshot is already stored in its own file. Later
 * entries stay only if the log holds the snapshot's last entry (thesis §5.3).
 * *Compact* drops entries that a snapshot contains. *Relocate* is a copy of
 * existing entries, so that the segment with the original can be deleted. It
 * changes only the position of the entries.
 *
 * A checkpoint record holds the state of its group after all earlier frames:
 *
 * ```text
 *  0 u64  member id
 *  8 u64  sequence of the frame that created the group
 * 16 25  hard state, as in its record
 * 41 u64  first index
 * 49 u64  last index
 * 57 u64  term of the entry before the first
 * 65 u32  number n of terms
 * 69  16n  per term of the log: u64 term, u64 its first index
 *  +  …  CBOR [[index, term, configuration] of the initial snapshot,
 *        whether it was installed, [index, configuration] or null]
 * ```
 *
 * @module
 */
import { crc32Range } from "../../src/codec/checksum.ts";
import { getU64, setU64, startsWith, viewOf } from "../../src/util/bytes.ts";

/** The only format version that the log writes and reads. */
export const FORMAT_VERSION = 1;

/** Where a header stores the length of the deployment id. */
const LENGTH_AT = 48;
/**
 * Combined size of the length field before the deployment id and the checksum
 * after it.
 */
const FRAMING_BYTES = 8;
const CAPACITY_AT = 40;
export const PREAMBLE_BYTES = 16;
const MAX_DEPLOYMENT_BYTES = 1024;
const HEADER_MAGIC: Uint8Array = new TextEncoder().encode("BALSAWAL");

/** The first bytes of a frame. */
export const FRAME_MAGIC: Uint8Array = new Uint8Array([0xb5, 0x4c, 0x4f, 0x47]);
/** Bytes of a frame before its body. */
export const FRAME_HEADER_BYTES = 32;
/** Frame types. Never renumber them. */
export const FRAME = {
  data: 1,
  sealed: 2,
  closed: 3,
  checkpoint: 4,
} as const;
/** Type of a frame. */
export type FrameType = typeof FRAME[keyof typeof FRAME];

/** Number of bytes before the payload in a record. */
export const RECORD_HEADER_BYTES = 20;
/** Number of bytes before the first entry in a record of type `entries`. */
export const RUN_RECORD_HEAD_BYTES: number = RECORD_HEADER_BYTES + 20;
/** Record types. Never renumber them. */
export const RECORD = {
  create: 1,
  hardState: 2,
  entries: 3,
  conf: 4,
  snapshot: 5,
  compact: 6,
  destroy: 7,
  checkpoint: 8,
  relocate: 9,
} as const;

/** Identifies a log. */
export interface LogIdentity {
  readonly deployment: string;
  /** 32 hexadecimal digits. */
  readonly storageId: string;
}

/** The header fields that can differ between the files of a log. */
export interface HeaderPlace {
  /** Number of the segment; 0 for the identity file. */
  readonly sequence: number;
  /** Allocated bytes of the segment; 0 for the identity file. */
  readonly capacity: number;
}

/** The header fields of the identity file. */
export const IDENTITY_PLACE: HeaderPlace = { sequence: 0, capacity: 0 };

/** Encodes a header. */
export function encodeHeader(
  identity: LogIdentity,
  place: HeaderPlace,
): Uint8Array {
  const deployment = new TextEncoder().encode(identity.deployment);
  if (deployment.length === 0 || deployment.length > MAX_DEPLOYMENT_BYTES) {
    throw new RangeError(
      `Cannot encode the identity of a log: the deployment id has ${deployment.length} bytes, expected 1 to ${MAX_DEPLOYMENT_BYTES}`,
    );
  }
  const bytes = new Uint8Array(
    LENGTH_AT + FRAMING_BYTES + deployment.length,
  );
  const view = viewOf(bytes);
  putPreamble(bytes, HEADER_MAGIC, FORMAT_VERSION);
  bytes.set(Uint8Array.fromHex(identity.storageId), PREAMBLE_BYTES);
  setU64(view, 32, place.sequence);
  setU64(view, CAPACITY_AT, place.capacity);
  view.setUint32(LENGTH_AT, deployment.length, true);
  bytes.set(deployment, LENGTH_AT + 4);
  const end = bytes.length - 4;
  view.setUint32(end, crc32Range(bytes, 0, end), true);
  return bytes;
}

/**
 * Returns the checksum at the end of a header. In a segment, it is the seed for
 * the checksums of the frames. In the identity file, it is the seed for the
 * checksums of all records.
 */
export function headerSeed(header: Uint8Array): number {
  return viewOf(header).getUint32(header.length - 4, true);
}

/** A valid header. */
export interface Header extends HeaderPlace {
  readonly identity: LogIdentity;
  /** Length of the header. */
  readonly bytes: number;
  /** Checksum at the end of the header, see {@linkcode headerSeed}. */
  readonly seed: number;
}

/** The result of reading a header. */
export type HeaderReading =
  | ({ readonly type: "valid" } & Header)
  /** A valid header of an unsupported format version. */
  | { readonly type: "unknownVersion"; readonly version: number }
  | { readonly type: "damaged" };

/** Decodes a header at the start of `bytes`. */
export function decodeHeader(bytes: Uint8Array): HeaderReading {
  const version = decodePreamble(bytes, HEADER_MAGIC);
  if (version === undefined) return { type: "damaged" };
  if (version !== FORMAT_VERSION) return { type: "unknownVersion", version };
  if (bytes.length < LENGTH_AT + FRAMING_BYTES) return { type: "damaged" };
  const view = viewOf(bytes);
  const start = LENGTH_AT + 4;
  const end = start + view.getUint32(LENGTH_AT, true);
  if (end - start > MAX_DEPLOYMENT_BYTES || bytes.length < end + 4) {
    return { type: "damaged" };
  }
  const seed = view.getUint32(end, true);
  if (seed !== crc32Range(bytes, 0, end)) return { type: "damaged" };
  const deployment = new TextDecoder().decode(bytes.subarray(start, end));
  const storageId = bytes.subarray(PREAMBLE_BYTES, 32).toHex();
  return {
    type: "valid",
    identity: { deployment, storageId },
    sequence: getU64(view, 32),
    capacity: getU64(view, CAPACITY_AT),
    bytes: end + 4,
    seed,
  };
}

/**
 * Reads the version from a file that begins with `magic`, a version and a
 * checksum of both. Returns `undefined` if the bytes do not match.
 */
export function decodePreamble(
  bytes: Uint8Array,
  magic: Uint8Array,
): number | undefined {
  if (bytes.length < PREAMBLE_BYTES) return undefined;
  const view = viewOf(bytes);
  const isIntact = startsWith(bytes, magic) &&
    view.getUint32(12, true) === crc32Range(bytes, 0, 12);
  return isIntact ? view.getUint32(8, true) : undefined;
}

/**
 * Writes `magic`, the version and a checksum of both. `magic` must have 8
 * bytes.
 */
export function putPreamble(
  bytes: Uint8Array,
  magic: Uint8Array,
  version: number,
): void {
  const view = viewOf(bytes);
  bytes.set(magic, 0);
  view.setUint32(8, version, true);
  view.setUint32(12, crc32Range(bytes, 0, 12), true);
}

/** Maximum length of a header. */
export const MAX_HEADER_BYTES: number = LENGTH_AT + FRAMING_BYTES +
  MAX_DEPLOYMENT_BYTES;

/** The header of a frame. */
export interface FrameHead {
  readonly bodyBytes: number;
  readonly bodyChecksum: number;
  /** Checksum of the previous frame. */
  readonly previous: number;
  readonly sequence: number;
  readonly type: number;
  readonly checksum: number;
}

/**
 * The seed of a frame's segment, and the frame's offset in the file. The
 * frame's checksum depends on both.
 */
export interface FramePlace {
  readonly seed: number;
  readonly offset: number;
}

export function placeSeed(seed: number, offset: number): number {
  return (seed ^ Math.imul(offset + 1, 0x9e3779b1)) >>> 0;
}

/** Writes the 32 header bytes of a frame. Returns the frame's checksum. */
export function putFrameHead(
  bytes: Uint8Array,
  view: DataView,
  head: Omit<FrameHead, "checksum">,
  place: FramePlace,
): number {
  bytes.set(FRAME_MAGIC, 0);
  view.setUint32(4, head.bodyBytes, true);
  view.setUint32(8, head.bodyChecksum, true);
  view.setUint32(12, head.previous, true);
  setU64(view, 16, head.sequence);
  view.setUint32(24, head.type, true);
  const sum = crc32Range(bytes, 0, 28, placeSeed(place.seed, place.offset));
  view.setUint32(28, sum, true);
  return sum;
}

/**
 * Reads the frame header at `at`. Returns `undefined` if there is no valid
 * header, or if it was written for another position.
 */
export function readFrameHead(
  bytes: Uint8Array,
  at: number,
  place: FramePlace,
): FrameHead | undefined {
  if (bytes.length - at < FRAME_HEADER_BYTES) return undefined;
  for (let i = 0; i < FRAME_MAGIC.length; i++) {
    if (bytes[at + i] !== FRAME_MAGIC[i]) return undefined;
  }
  const view = viewOf(bytes);
  const sum = view.getUint32(at + 28, true);
  if (
    sum !== crc32Range(bytes, at, at + 28, placeSeed(place.seed, place.offset))
  ) return undefined;
  return {
    bodyBytes: view.getUint32(at + 4, true),
    bodyChecksum: view.getUint32(at + 8, true),
    previous: view.getUint32(at + 12, true),
    sequence: getU64(view, at + 16),
    type: view.getUint32(at + 24, true),
    checksum: sum,
  };
}

/** The last frame so far. The next frame refers to it. */
export interface FrameChain {
  readonly sequence: number;
  readonly checksum: number;
  readonly type: number;
}

/** The {@linkcode FrameChain} of a log that has no frames yet. */
export const CHAIN_START: FrameChain = { sequence: 0, checksum: 0, type: 0 };
