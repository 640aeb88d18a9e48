/**
 * Reads and writes the file `closed`, the clean-shutdown marker. It records
 * where the log ended when it was closed. If the log ends elsewhere at the next
 * start, data was lost. If the file is missing, the log was not closed, and its
 * last write may be unfinished. After a restart, the log removes the file
 * durably before it writes the first frame.
 *
 * ```text
 *  0  8  magic "BALSAEND"
 *  8 u32  version of the marker, 1
 * 12 u32  crc(bytes 0..12, 0)
 * 16 16  storage id
 * 32 u64  number of the segment where the log ends
 * 40 u64  offset after the last frame
 * 48 u64  sequence of the last frame; 0 if there is none
 * 56 u32  checksum of the last frame; 0 if there is none
 * 60 u32  crc(bytes 0..60, 0)
 * ```
 *
 * @module
 */
import { join } from "node:path";
import { crc32Range } from "../../src/codec/checksum.ts";
import { readIfExists, removeDurably, writeDurably } from "./durable_file.ts";
import { corruption, unsupported } from "../common/errors.ts";
import { decodePreamble, type FrameChain, putPreamble } from "./format.ts";
import { getU64, setU64, viewOf } from "../../src/util/bytes.ts";
import { isSame } from "../../src/util/is_same.ts";
import type { LogPlace, Segment } from "./segment.ts";

const MAGIC: Uint8Array = new TextEncoder().encode("BALSAEND");
const VERSION = 1;
const MARKER_BYTES = 64;

/** The position where a log ends. */
export interface ShutdownMarker {
  /** Number of the segment. */
  readonly segment: number;
  /** Offset after the last frame. */
  readonly offset: number;
  /** Sequence of the last frame. */
  readonly sequence: number;
  /** Checksum of the last frame. */
  readonly checksum: number;
}

/** Returns the path of the clean-shutdown marker in a directory. */
export function shutdownMarkerPath(directory: string): string {
  return join(directory, "closed");
}

/**
 * Returns the clean-shutdown marker for a log with this active segment and last
 * frame.
 */
export function toShutdownMarker(
  segment: Pick<Segment, "sequence" | "end">,
  chain: FrameChain,
): ShutdownMarker {
  return {
    segment: segment.sequence,
    offset: segment.end,
    sequence: chain.sequence,
    checksum: chain.checksum,
  };
}

/** Durably writes the clean-shutdown marker. */
export async function writeShutdownMarker(
  { directory, fileSystem, identity }: LogPlace,
  marker: ShutdownMarker,
): Promise<void> {
  const bytes = new Uint8Array(MARKER_BYTES);
  const view = viewOf(bytes);
  putPreamble(bytes, MAGIC, VERSION);
  bytes.set(Uint8Array.fromHex(identity.storageId), 16);
  setU64(view, 32, marker.segment);
  setU64(view, 40, marker.offset);
  setU64(view, 48, marker.sequence);
  view.setUint32(56, marker.checksum, true);
  view.setUint32(60, crc32Range(bytes, 0, 60), true);
  await writeDurably(fileSystem, shutdownMarkerPath(directory), bytes);
}

/** Durably removes the clean-shutdown marker. */
export async function removeShutdownMarker(place: LogPlace): Promise<void> {
  await removeDurably(place.fileSystem, shutdownMarkerPath(place.directory));
}

/**
 * Reads the clean-shutdown marker. Returns `undefined` if there is none,
 * because the process was killed or the log is new.
 *
 * @throws {RaftError} `corrupt` if the marker is damaged or belongs to another
 * log, `unsupportedFormat` if it has another version.
 */
export async function readShutdownMarker(
  place: LogPlace,
): Promise<ShutdownMarker | undefined> {
  const path = shutdownMarkerPath(place.directory);
  const bytes = await readIfExists(place.fileSystem, path, MARKER_BYTES + 1);
  if (bytes === undefined) return undefined;
  const at = { file: path, offset: 0 };
  const version = decodePreamble(bytes, MAGIC);
  if (version !== undefined && version !== VERSION) {
    throw unsupported(at, `its version is ${version}, expected ${VERSION}`);
  }
  const view = viewOf(bytes);
  const isIntact = version !== undefined && bytes.length === MARKER_BYTES &&
    view.getUint32(60, true) === crc32Range(bytes, 0, 60);
  if (!isIntact) throw corruption(at, "the clean-shutdown marker is damaged");
  if (bytes.subarray(16, 32).toHex() !== place.identity.storageId) {
    throw corruption(at, "the clean-shutdown marker belongs to another log");
  }
  return {
    segment: getU64(view, 32),
    offset: getU64(view, 40),
    sequence: getU64(view, 48),
    checksum: view.getUint32(56, true),
  };
}

/**
 * Checks that the log ends where it was closed.
 *
 * @throws {RaftError} `corrupt`, with the position where the log ends.
 */
export function requireEnd(
  marker: ShutdownMarker | undefined,
  found: ShutdownMarker,
  path: string,
): void {
  if (marker === undefined) return;
  const endsAtMarker = isSame(marker, found);
  if (endsAtMarker) return;
  throw corruption(
    { file: path, offset: found.offset },
    `the log ends here with frame ${found.sequence}, but it was closed at offset ${marker.offset} of segment ${marker.segment} with frame ${marker.sequence}`,
  );
}
