/**
 * Creates, names and lists segment files.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import {
  encodeHeader,
  FRAME_HEADER_BYTES,
  headerSeed,
  type LogIdentity,
} from "./format.ts";
import { removeIfExists, removeQuietly } from "./durable_file.ts";
import {
  type FileHandle,
  retryWhileHeld,
  type WalFileSystem,
  writeFully,
  writeFullyLater,
} from "../node/file_system.ts";
import type { FileCheck } from "../node/file_guard.ts";

const INDEX_NAME = /^\d{16}\.idx(\.tmp)?$/;
const SEGMENT_NAME = /^(\d{16})\.wal$/;
const ZEROS: Uint8Array = new Uint8Array(1 << 20);
/**
 * Bytes written between syncs. A single large sync would delay the flushes of
 * the log for a long time.
 */
const FILL_STEP_BYTES = 4 << 20;

/** Size of the first segment. It is small, so that a new log starts quickly. */
const FIRST_SEGMENT_BYTES = 4 << 20;
/**
 * Growth factor between segments, so that a busy log soon reaches full-size
 * ones.
 */
const SEGMENT_GROWTH = 4;

/** A segment that is open for writing. */
export interface Segment {
  readonly sequence: number;
  readonly path: string;
  /** Open for reading and writing. Closed when the segment is full. */
  readonly file: FileHandle;
  /** Checks that `path` still leads to `file`. */
  readonly confirm: FileCheck | undefined;
  /** Seed of the frame checksums. */
  readonly seed: number;
  readonly headerBytes: number;
  /** Size of the file when it was created. */
  readonly capacity: number;
  /**
   * Offset after the checkpoint, or after the header if there is no checkpoint.
   */
  base: number;
  /** Offset of the next frame. */
  end: number;
}

/** A full segment. */
export interface SealedSegment {
  readonly sequence: number;
  /**
   * True if the segment begins with a checkpoint. Only then can all earlier
   * segments be deleted.
   */
  readonly hasCheckpoint: boolean;
  /** Offset of the first byte after the checkpoint. */
  readonly base: number;
  /** Offset after the last frame. */
  readonly end: number;
}

/** The location and identity of a log. */
export interface LogPlace {
  readonly fileSystem: WalFileSystem;
  readonly directory: string;
  readonly identity: LogIdentity;
}

/** Returns the path of a segment. */
export function segmentPath(directory: string, sequence: number): string {
  return join(directory, `${String(sequence).padStart(16, "0")}.wal`);
}

/** Returns the path of a segment's index file. */
export function indexPath(segmentPath: string): string {
  return segmentPath.replace(/\.wal$/, ".idx");
}

/**
 * Returns the paths of all index files in a directory, including unfinished
 * ones.
 */
export function listIndexFiles(
  fileSystem: WalFileSystem,
  directory: string,
): string[] {
  return fileSystem.list(directory)
    .filter((name) => INDEX_NAME.test(name))
    .map((name) => join(directory, name));
}

/** Returns the numbers of all segments in a directory, ascending. */
export function listSegments(
  fileSystem: WalFileSystem,
  directory: string,
): number[] {
  const sequences: number[] = [];
  for (const name of fileSystem.list(directory)) {
    const match = SEGMENT_NAME.exec(name);
    if (match !== null) sequences.push(Number(match[1]));
  }
  return sequences.sort((a, b) => a - b);
}

/**
 * Returns the size of the next segment. `previous` is the size of the segment
 * before it, or 0 if there is none. Growth ends at `wantedBytes`.
 */
export function nextCapacity(
  previous: number,
  segmentBytes: number,
  wantedBytes = Infinity,
): number {
  const grown = Math.min(wantedBytes, previous * SEGMENT_GROWTH);
  return Math.min(segmentBytes, Math.max(FIRST_SEGMENT_BYTES, grown));
}

/** True if the segment has room for the frame and a sealing frame. */
export function fits(segment: Segment, frameBytes: number): boolean {
  // The first frame may have any size. The file grows if necessary.
  return segment.end === segment.base ||
    segment.end + frameBytes + FRAME_HEADER_BYTES <= segment.capacity;
}

/** How to create a segment file. */
export interface SegmentPlan {
  /** Size of the file in bytes. */
  readonly capacity: number;
  /**
   * - `"zeros"`: fills the file with zeros. Later writes then change no
   *   metadata, so a flush needs only one disk write.
   * - `"hole"`: sets only the length. Better for large frames: with zeros, each
   *   byte would be written twice, and flushes would hardly be faster.
   */
  readonly layout: "zeros" | "hole";
}

/**
 * Durably creates a segment under its final name (H51), filling it
 * asynchronously in steps.
 */
export async function createSegment(
  place: LogPlace,
  sequence: number,
  plan: SegmentPlan,
): Promise<Segment> {
  const { capacity, layout } = plan;
  const { fileSystem, directory } = place;
  const path = segmentPath(directory, sequence);
  const temporary = `${path}.tmp`;
  const header = encodeHeader(place.identity, { sequence, capacity });
  await removeIfExists(fileSystem, temporary);
  const file = fileSystem.open(temporary, "create");
  try {
    const confirmTemporary = fileSystem.pin?.(temporary);
    writeFully(fileSystem, file, header, 0);
    const from = layout === "hole"
      ? Math.max(header.length, capacity - 1)
      : header.length;
    await fillWithZeros(fileSystem, file, from, capacity);
    await fileSystem.sync(file);
    confirmTemporary?.();
    await retryWhileHeld(() => fileSystem.rename(temporary, path));
    const confirm = fileSystem.pin?.(path);
    await fileSystem.syncDirectory(directory);
    return {
      sequence,
      path,
      file,
      confirm,
      seed: headerSeed(header),
      headerBytes: header.length,
      capacity: Math.max(capacity, header.length),
      base: header.length,
      end: header.length,
    };
  } catch (error) {
    fileSystem.close(file);
    await removeQuietly(fileSystem, temporary);
    throw error;
  }
}

/** Writes zeros over `[from, to)`. The caller must sync the file. */
export async function fillWithZeros(
  fileSystem: WalFileSystem,
  file: FileHandle,
  from: number,
  to: number,
): Promise<void> {
  let unsynced = 0;
  for (let at = from; at < to;) {
    const zeros = ZEROS.subarray(0, Math.min(ZEROS.length, to - at));
    await writeFullyLater(fileSystem, file, zeros, at);
    at += zeros.length;
    unsynced += zeros.length;
    if (unsynced >= FILL_STEP_BYTES) {
      unsynced = 0;
      await fileSystem.sync(file);
    }
  }
}

/** True if all bytes are zero. */
export function isZero(bytes: Uint8Array): boolean {
  for (let at = 0; at < bytes.length; at += ZEROS.length) {
    const part = bytes.subarray(at, at + ZEROS.length);
    if (Buffer.compare(part, ZEROS.subarray(0, part.length)) !== 0) {
      return false;
    }
  }
  return true;
}
