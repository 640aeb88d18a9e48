/**
 * Defines the on-disk format of a snapshot, version 1. Integers are little
 * endian. `u64` and `crc(bytes, seed)` are the same as in the format of the
 * log.
 *
 * **Files** of a group, in `snapshots/<group>/`
 *
 * - `<index, 16 digits>-<term>.snap`: a snapshot. The file gets this name when
 *   it is complete and durable.
 * - `….part`: an unfinished snapshot. If it can be resumed, its name also
 *   contains the first 32 hexadecimal digits of the SHA-256 of its token.
 * - `….snap.damaged`: a damaged snapshot. Never read.
 * - `….gone`: a file that is being removed.
 *
 * **Header**:
 *
 * ```text
 *  0  8  magic "BALSASNP"
 *  8 u32  format version
 * 12 u32  crc(bytes 0..12, 0); bytes 0..16 have this layout in all versions
 * 16 16  storage id of the data directory
 * 32 u64  group
 * 40 u32  length n of the metadata, at most 32 MiB
 * 44  n  CBOR [index, term, configuration]
 *  + u32  crc(everything before, 0): the *seed* of this file
 * ```
 *
 * **Chunks**, any number, of at most 256 KiB each:
 *
 * ```text
 *  0 u32  length n, at least 1
 *  4 u32  crc(data, seed ^ place)
 *  8  n  data
 * ```
 *
 * `place` is `(offset of the data within all data + 1) * 0x9e3779b1` modulo
 * 2^32. A chunk is therefore valid only in its own file and position (H61).
 *
 * **Footer**, the end of the file:
 *
 * ```text
 *  0 u32  0
 *  4 u64  length of all data
 * 12 u32  crc(all data, 0)
 * 16 u32  crc(bytes 0..16, seed ^ place), with the length as the offset
 * ```
 *
 * @module
 */
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { crc32Range } from "../../../src/codec/checksum.ts";
import type { GroupId, SnapshotMeta } from "../../../src/core/types.ts";
import { unsupported } from "../../common/errors.ts";
import {
  snapshotFromArray,
  snapshotToArray,
} from "../../common/meta_arrays.ts";
import {
  decodePreamble,
  placeSeed,
  PREAMBLE_BYTES,
  putPreamble,
} from "../format.ts";
import { getU64, setU64, viewOf } from "../../../src/util/bytes.ts";

/** The only format version that this release writes and reads. */
const SNAPSHOT_VERSION = 1;
/** Maximum data in one chunk. */
export const CHUNK_BYTES: number = 256 << 10;
/** Length of a chunk's header. */
export const CHUNK_HEADER_BYTES = 8;
/** Length of the footer. */
export const FOOTER_BYTES = 20;
/** Length of the part of a file's header that precedes the metadata. */
export const HEADER_FIXED_BYTES = 44;

const MAX_META_BYTES = 32 << 20;
const MAGIC: Uint8Array = new TextEncoder().encode("BALSASNP");

/** The content of a snapshot header. */
export interface SnapshotHeader {
  /** Storage id of the data directory: 32 hexadecimal digits. */
  readonly storageId: string;
  readonly group: GroupId;
  readonly meta: SnapshotMeta;
}

/** Encodes a header. */
export function encodeSnapshotHeader(header: SnapshotHeader): Uint8Array {
  const meta = encodeCbor(snapshotToArray(header.meta));
  const bytes = new Uint8Array(HEADER_FIXED_BYTES + meta.length + 4);
  const view = viewOf(bytes);
  putPreamble(bytes, MAGIC, SNAPSHOT_VERSION);
  bytes.set(Uint8Array.fromHex(header.storageId), PREAMBLE_BYTES);
  setU64(view, 32, header.group);
  view.setUint32(40, meta.length, true);
  bytes.set(meta, HEADER_FIXED_BYTES);
  const end = bytes.length - 4;
  view.setUint32(end, crc32Range(bytes, 0, end), true);
  return bytes;
}

/**
 * Reads the length of the header from its first `HEADER_FIXED_BYTES` bytes.
 * Returns `undefined` if they are damaged.
 *
 * @throws {RaftError} `unsupportedFormat` if the file has another version.
 */
export function readHeaderLength(
  bytes: Uint8Array,
  file: string,
): number | undefined {
  const version = decodePreamble(bytes, MAGIC);
  if (version === undefined) return undefined;
  if (version !== SNAPSHOT_VERSION) {
    throw unsupported(
      { file, offset: 0 },
      `its format version is ${version}, expected ${SNAPSHOT_VERSION}`,
    );
  }
  if (bytes.length < HEADER_FIXED_BYTES) return undefined;
  const length = viewOf(bytes).getUint32(40, true);
  return length > MAX_META_BYTES ? undefined : HEADER_FIXED_BYTES + length + 4;
}

/** Decodes a header. Throws if it is damaged. */
export function decodeSnapshotHeader(
  bytes: Uint8Array,
): SnapshotHeader {
  const end = bytes.length - 4;
  const view = viewOf(bytes);
  if (view.getUint32(end, true) !== crc32Range(bytes, 0, end)) {
    throw new Error("Cannot read a snapshot's header: its checksum is wrong");
  }
  const cbor = decodeCbor(bytes.subarray(HEADER_FIXED_BYTES, end));

  return {
    storageId: bytes.subarray(PREAMBLE_BYTES, 32).toHex(),
    group: getU64(view, 32),
    meta: snapshotFromArray(cbor),
  };
}

/**
 * Writes the header of a chunk whose data is already in `bytes`. `offset` is
 * the position of this data in the snapshot's data.
 */
export function sealChunk(
  bytes: Uint8Array,
  seed: number,
  offset: number,
): void {
  const view = viewOf(bytes);
  const length = bytes.length - CHUNK_HEADER_BYTES;
  view.setUint32(0, length, true);
  const sum = crc32Range(
    bytes,
    CHUNK_HEADER_BYTES,
    bytes.length,
    placeSeed(seed, offset),
  );
  view.setUint32(4, sum, true);
}

/** The content of the footer. */
export interface SnapshotFooter {
  /** Length of all data. */
  readonly bytes: number;
  /** CRC-32 of all data. */
  readonly checksum: number;
}

/** Encodes a footer. */
export function encodeSnapshotFooter(
  footer: SnapshotFooter,
  seed: number,
): Uint8Array {
  const bytes = new Uint8Array(FOOTER_BYTES);
  const view = viewOf(bytes);
  setU64(view, 4, footer.bytes);
  view.setUint32(12, footer.checksum, true);
  const sum = crc32Range(bytes, 0, 16, placeSeed(seed, footer.bytes));
  view.setUint32(16, sum, true);
  return bytes;
}

/** The next part of the file: a chunk, the footer or damaged bytes. */
export type BodyItem =
  | { readonly type: "chunk"; readonly data: Uint8Array }
  | { readonly type: "footer"; readonly footer: SnapshotFooter }
  | { readonly type: "damaged"; readonly what: string };

/**
 * Decodes the item at the start of `bytes`. `offset` is the number of data
 * bytes before it. The returned data is a view of `bytes`.
 */
export function decodeBodyItem(
  bytes: Uint8Array,
  seed: number,
  offset: number,
): BodyItem {
  if (bytes.length < CHUNK_HEADER_BYTES) {
    return { type: "damaged", what: "the file ends too early" };
  }
  const view = viewOf(bytes);
  const length = view.getUint32(0, true);
  if (length === 0) return decodeFooter(bytes, seed, offset);
  if (length > CHUNK_BYTES) {
    return {
      type: "damaged",
      what: `a chunk has length ${length}, expected at most ${CHUNK_BYTES}`,
    };
  }
  const end = CHUNK_HEADER_BYTES + length;
  if (bytes.length < end) {
    return { type: "damaged", what: "the file ends within a chunk" };
  }
  const seeded = placeSeed(seed, offset);
  const sum = crc32Range(bytes, CHUNK_HEADER_BYTES, end, seeded);
  if (view.getUint32(4, true) !== sum) {
    return { type: "damaged", what: "the checksum of a chunk is wrong" };
  }
  return { type: "chunk", data: bytes.subarray(CHUNK_HEADER_BYTES, end) };
}

function decodeFooter(
  bytes: Uint8Array,
  seed: number,
  offset: number,
): BodyItem {
  if (bytes.length < FOOTER_BYTES) {
    return { type: "damaged", what: "the file ends within its footer" };
  }
  const view = viewOf(bytes);
  const sum = crc32Range(bytes, 0, 16, placeSeed(seed, offset));
  if (view.getUint32(16, true) !== sum || getU64(view, 4) !== offset) {
    return { type: "damaged", what: "its footer is damaged" };
  }
  const footer = { bytes: offset, checksum: view.getUint32(12, true) };
  return { type: "footer", footer };
}
