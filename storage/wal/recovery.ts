/**
 * Recovers an existing log: finds its end, distinguishes a torn write from
 * corruption, and makes the recovered data durable.
 *
 * @module
 */
import { actionError } from "../../src/contracts/errors.ts";
import type { StorageRepair } from "../../src/contracts/storage.ts";
import { corruption, type FileOffset } from "../common/errors.ts";
import { removeIfExists } from "./durable_file.ts";
import {
  readShutdownMarker,
  requireEnd,
  type ShutdownMarker,
  toShutdownMarker,
} from "./shutdown_marker.ts";
import { readFully, writeFully } from "../node/file_system.ts";
import {
  CHAIN_START,
  type FrameChain,
  type Header,
  type LogIdentity,
} from "./format.ts";
import { GroupTable } from "./groups.ts";
import { addPendingIndex, type PendingIndex } from "./pending_indexes.ts";
import { scanIndexed } from "./indexed_scan.ts";
import { GONE } from "./live_bytes.ts";
import {
  readSegmentHeader,
  requireDeployment,
  requireValid,
} from "./identity.ts";
import {
  findRemains,
  scanSegment,
  type ScanTarget,
  type SegmentScan,
} from "./scan.ts";
import {
  fillWithZeros,
  indexPath,
  listIndexFiles,
  listSegments,
  type LogPlace,
  type SealedSegment,
  type Segment,
  segmentPath,
} from "./segment.ts";

/** A recovered log. */
export interface RecoveredLog {
  readonly groups: GroupTable;
  /** The full segments before the active one, oldest first. */
  readonly sealed: readonly SealedSegment[];
  /** The segment that the next frame is written to. */
  readonly active: Segment;
  /** The preallocated segment, if any. */
  readonly spare: Segment | undefined;
  /** The last frame. */
  readonly chain: FrameChain;
  readonly repairs: readonly StorageRepair[];
  /**
   * The clean-shutdown marker. It must be removed before the next frame is
   * written.
   */
  readonly shutdownMarker: ShutdownMarker | undefined;
  /**
   * The indexes of full segments without a valid index file, and the unfinished
   * index of the active segment.
   */
  readonly pendingIndexes: readonly PendingIndex[];
}

/** A byte range of a file. */
interface ByteRange {
  readonly path: string;
  readonly from: number;
  readonly to: number;
}

/** Where the frames of the log end. */
interface LogEnd {
  readonly groups: GroupTable;
  /** The index files to write. */
  readonly pending: readonly PendingIndex[];
  /** The damaged index files. */
  readonly repairs: readonly StorageRepair[];
  readonly sealed: readonly SealedSegment[];
  readonly at: ScanTarget;
  readonly scan: SegmentScan;
  /**
   * Byte range of the last frame, which can be in the previous segment. Empty
   * if the log has no frames.
   */
  readonly last: ByteRange;
  /** Numbers of the segments after the end of the log. */
  readonly behind: readonly number[];
}

/**
 * Replays all segments. Before any file is modified, `accept` receives the
 * recovered groups and can reject them by throwing.
 *
 * @throws {RaftError} `corrupt`, `unsupportedFormat`, `identityMismatch`. All
 * files are then unchanged. Errors of `accept` and of the file system pass
 * through.
 */
export async function recoverLog(
  place: LogPlace,
  accept: (groups: GroupTable) => Promise<void>,
): Promise<RecoveredLog> {
  const files: ScanTarget[] = [];
  const open = async (sequence: number): Promise<ScanTarget> => {
    // Close segments once they are read, to stay below the open file limit.
    for (const { file } of files.splice(0, files.length - 1)) {
      place.fileSystem.close(file);
    }
    const target = await openSegment(place, sequence);
    files.push(target);
    return target;
  };
  let log: RecoveredLog | undefined;
  try {
    log = await recoverFiles(place, open, accept);
    return log;
  } finally {
    for (const { file } of files) {
      const isKept = file === log?.active.file || file === log?.spare?.file;
      if (!isKept) place.fileSystem.close(file);
    }
  }
}

async function recoverFiles(
  place: LogPlace,
  open: (sequence: number) => Promise<ScanTarget>,
  accept: (groups: GroupTable) => Promise<void>,
): Promise<RecoveredLog> {
  const shutdownMarker = await readShutdownMarker(place);
  const end = await findEnd(place, open);
  const { groups, behind: [next] } = end;
  const spare = next === undefined ? undefined : await open(next);
  const dirtyEnd = await checkBytesAfterEnd(end, spare);
  requireEntries(place, groups);
  const active = toSegment(end.at, end.scan);
  requireEnd(
    shutdownMarker,
    toShutdownMarker(active, end.scan.chain),
    active.path,
  );
  await accept(groups);
  // All checks have passed. Recovery changes files only from here on.
  const repairs = [...end.repairs, ...await repairTail(end, dirtyEnd)];
  // A killed process may have left data that was never flushed (H45, H51).
  await rewrite(place, end.last);
  await place.fileSystem.sync(end.at.file);
  await removeStrayIndexes(place, end.sealed);
  await place.fileSystem.syncDirectory(place.directory);
  return {
    groups,
    sealed: end.sealed,
    active,
    spare: spare && toSegment(spare),
    chain: end.scan.chain,
    repairs,
    shutdownMarker,
    pendingIndexes: end.pending,
  };
}

/** Reads all segments without changing them. */
async function findEnd(
  place: LogPlace,
  open: (sequence: number) => Promise<ScanTarget>,
): Promise<LogEnd> {
  const sequences = listSegments(place.fileSystem, place.directory);
  const groups = new GroupTable();
  const oldest = sequences[0] ?? 1;
  // If segment 1 is gone, the oldest segment's checkpoint stands in for the
  // deleted ones.
  let chain = oldest === 1 ? CHAIN_START : undefined;
  let last: ByteRange = { path: "", from: 0, to: 0 };
  const sealed: SealedSegment[] = [];
  const pending: PendingIndex[] = [];
  const repairs: StorageRepair[] = [];
  for (let i = 0;; i++) {
    const sequence = sequences[i];
    if (sequence !== oldest + i) {
      const file = segmentPath(place.directory, oldest + i);
      throw corruption({ file, offset: 0 }, "the segment is missing");
    }
    const at = await open(sequence);
    const scan = await scanIndexed(at, chain, groups, repairs) ??
      await scanSegment(at, chain, groups);
    addPendingIndex(pending, at, scan);
    const { base, end } = scan;
    if (scan.last < end) last = { path: at.path, from: scan.last, to: end };
    if (!scan.isSealed) {
      const behind = sequences.slice(i + 1);
      return { groups, pending, repairs, sealed, at, scan, last, behind };
    }
    sealed.push({ sequence, hasCheckpoint: base > at.headerBytes, base, end });
    chain = scan.chain;
  }
}

/**
 * Checks that no live entry was in a deleted segment: each one in the first
 * checkpoint must have been relocated or dropped since.
 */
function requireEntries(place: LogPlace, groups: GroupTable): void {
  if (groups.live.recordsIn(GONE) === 0) return;
  const [oldest = 1] = listSegments(place.fileSystem, place.directory);
  const group = groups.list().find(({ index }) =>
    index.firstsIn(GONE).length > 0
  );
  throw corruption(
    { file: segmentPath(place.directory, oldest - 1), offset: 0 },
    `the segment is missing, and it contained entries of group ${group?.group}`,
  );
}

/** Removes index files of segments that do not exist or are not full. */
async function removeStrayIndexes(
  place: LogPlace,
  sealed: readonly SealedSegment[],
): Promise<void> {
  const { fileSystem, directory } = place;
  const wanted = new Set(
    sealed.map(({ sequence }) => indexPath(segmentPath(directory, sequence))),
  );
  for (const path of listIndexFiles(fileSystem, directory)) {
    if (!wanted.has(path)) await removeIfExists(fileSystem, path);
  }
}

async function openSegment(
  place: LogPlace,
  sequence: number,
): Promise<ScanTarget> {
  const { fileSystem, directory, identity } = place;
  const path = segmentPath(directory, sequence);
  const file = fileSystem.open(path, "update");
  try {
    const header = requireValid(
      await readSegmentHeader(fileSystem, file),
      path,
    );
    requireOwn(header, path, sequence, identity);
    const size = fileSystem.size(file);
    requireFullSize(path, size, header);
    const { seed, bytes: headerBytes } = header;
    return { fileSystem, path, file, size, sequence, seed, headerBytes };
  } catch (error) {
    fileSystem.close(file);
    throw error;
  }
}

/**
 * Checks the header of a segment. Segments are renamed into place only once
 * they are durable, so an invalid header is corruption.
 */
function requireOwn(
  reading: Header,
  path: string,
  sequence: number,
  identity: LogIdentity,
): void {
  const at: FileOffset = { file: path, offset: 0 };
  requireDeployment(reading.identity, identity.deployment, path);
  if (reading.identity.storageId !== identity.storageId) {
    throw actionError(
      "identityMismatch",
      `Cannot open "${path}"`,
      `it belongs to log ${reading.identity.storageId}, expected ${identity.storageId}`,
      at,
    );
  }
  if (reading.sequence !== sequence) {
    throw corruption(at, `it is segment ${reading.sequence}, not ${sequence}`);
  }
}

/** Segments are renamed into place at full size, so a short one is corrupt. */
function requireFullSize(path: string, size: number, header: Header): void {
  if (size >= header.capacity) return;
  throw corruption(
    { file: path, offset: size },
    `the file ends here, but was created with ${header.capacity} bytes`,
  );
}

/**
 * Examines the bytes after the last frame. Returns the end of the torn write if
 * there is one, otherwise the end of that frame.
 *
 * @throws {RaftError} `corrupt` if valid frames follow.
 */
async function checkBytesAfterEnd(
  end: LogEnd,
  spare: ScanTarget | undefined,
): Promise<number> {
  const from = end.scan.end;
  const at: FileOffset = { file: end.at.path, offset: from };
  const remains = await findRemains(end.at, from);
  if (remains.frameAt !== undefined) {
    throw corruption(
      at,
      `the frame is damaged, but another frame follows at offset ${remains.frameAt}`,
    );
  }
  if (end.behind.length > 1) {
    throw corruption(
      at,
      `the log ends here, but ${end.behind.length} segments follow`,
    );
  }
  if (spare === undefined) return remains.dirtyEnd;
  // This segment is not sealed, so the next must be empty. Check all of it
  // after a torn write, otherwise only its start.
  const isTorn = remains.dirtyEnd > from;
  const to = isTorn ? spare.size : Math.min(spare.size, 1 << 20);
  const ahead = await findRemains(spare, spare.headerBytes - 1, to);
  if (ahead.frameAt === undefined) return remains.dirtyEnd;
  throw corruption(
    at,
    `the frame is damaged, but "${spare.path}" has a frame at offset ${ahead.frameAt}`,
  );
}

/**
 * Makes the last frame durable, since it may never have been flushed. Flushing
 * the file again is not enough: after a failed flush, the operating system may
 * consider unwritten pages clean (H44). Writing the bytes again marks the pages
 * dirty.
 */
async function rewrite(place: LogPlace, frame: ByteRange): Promise<void> {
  const { fileSystem } = place;
  if (frame.from === frame.to) return;
  const file = fileSystem.open(frame.path, "update");
  try {
    const chunk = new Uint8Array(Math.min(1 << 20, frame.to - frame.from));
    for (let at = frame.from; at < frame.to; at += chunk.length) {
      const bytes = chunk.subarray(0, frame.to - at);
      const filled = await readFully(fileSystem, file, bytes, at);
      writeFully(fileSystem, file, filled, at);
    }
    await fileSystem.sync(file);
  } finally {
    fileSystem.close(file);
  }
}

/** Zeroes a torn write, so that no part of it can reappear (H47). */
async function repairTail(
  { at: target, scan }: LogEnd,
  dirtyEnd: number,
): Promise<StorageRepair[]> {
  const from = scan.end;
  if (dirtyEnd <= from) return [];
  const { fileSystem, file, path } = target;
  await fillWithZeros(fileSystem, file, from, dirtyEnd);
  await fileSystem.sync(file);
  return [{
    type: "tornTail",
    file: path,
    offset: from,
    bytes: dirtyEnd - from,
  }];
}

/** Without a scan, the segment is empty. */
function toSegment(target: ScanTarget, scan?: SegmentScan): Segment {
  const { sequence, path, file, seed, headerBytes, size } = target;
  const { base = headerBytes, end = headerBytes } = scan ?? {};
  const capacity = Math.max(size, headerBytes);
  const open = { path, file, confirm: target.fileSystem.pin?.(path) };
  return { ...open, sequence, seed, headerBytes, capacity, base, end };
}
