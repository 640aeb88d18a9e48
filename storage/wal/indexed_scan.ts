/**
 * Reads a full segment through its index file instead of scanning it. The index
 * file must match the segment and the frames before it.
 *
 * @module
 */
import type { StorageRepair } from "../../src/contracts/storage.ts";
import { corruption, errorCode } from "../common/errors.ts";
import { readFully } from "../node/file_system.ts";
import {
  FRAME,
  FRAME_HEADER_BYTES,
  type FrameChain,
  readFrameHead,
} from "./format.ts";
import type { GroupTable } from "./groups.ts";
import type { ScanTarget, SegmentScan } from "./scan.ts";
import {
  applySegmentIndex,
  decodeSegmentIndex,
  sealOffset,
  type SegmentIndex,
  type SegmentIndexReading,
} from "./segment_index.ts";
import { indexPath } from "./segment.ts";

/** An index file is never larger than this multiple of its segment. */
const MAX_SIZE_RATIO = 2;
const SPARE_BYTES = 4 << 10;

/**
 * Applies the records of a segment to `groups`, as listed in its index file. If
 * the index file is damaged or does not match, this function changes no group and
 * returns `undefined`, so the caller must scan the segment. A damaged file is added
 * to `repairs`.
 *
 * @throws {RaftError} `corrupt` if the records contradict earlier records.
 */
export async function scanIndexed(
  target: ScanTarget,
  before: FrameChain | undefined,
  groups: GroupTable,
  repairs: StorageRepair[],
): Promise<SegmentScan | undefined> {
  const path = indexPath(target.path);
  const { index, bytes } = await readIndex(target, path);
  if (index.type === "damaged") {
    repairs.push({ type: "damagedIndex", file: path, offset: 0, bytes });
  }
  const matchesSegment = index.type === "valid" &&
    continues(index, before, target) && await isSealedBy(index, target);
  if (!matchesSegment) return undefined;
  const { sequence } = target;
  const isStart = before === undefined;
  try {
    applySegmentIndex(index, { sequence, isStart }, groups);
  } catch (error) {
    const at = { file: path, offset: 0 };
    throw corruption(at, "its records contradict earlier records", error);
  }
  const chain = { ...index.after, type: FRAME.sealed };
  const { base, end } = index;
  const last = sealOffset(index);
  return { chain, base, last, end, isSealed: true };
}

async function readIndex(
  { fileSystem, size }: ScanTarget,
  path: string,
): Promise<{ readonly index: SegmentIndexReading; readonly bytes: number }> {
  let bytes = 0;
  try {
    const file = fileSystem.open(path, "read");
    try {
      bytes = fileSystem.size(file);
      const isPossible = bytes <= MAX_SIZE_RATIO * size + SPARE_BYTES;
      if (!isPossible) return { index: { type: "damaged" }, bytes };
      const buffer = new Uint8Array(bytes);
      const content = await readFully(fileSystem, file, buffer, 0);
      return { index: decodeSegmentIndex(content), bytes };
    } finally {
      fileSystem.close(file);
    }
  } catch (error) {
    // The index file is optional. On any read error, the segment is scanned.
    const isMissing = errorCode(error) === "ENOENT";
    return { index: { type: isMissing ? "foreign" : "damaged" }, bytes };
  }
}

function continues(
  index: SegmentIndex,
  before: FrameChain | undefined,
  target: ScanTarget,
): boolean {
  if (index.seed !== target.seed || index.end > target.size) return false;
  if (before === undefined) return index.base > target.headerBytes;
  return index.before.sequence === before.sequence &&
    index.before.checksum === before.checksum;
}

/**
 * Checks the frame that seals the segment. Its checksum depends on all earlier
 * frames.
 */
async function isSealedBy(
  index: SegmentIndex,
  { fileSystem, file, headerBytes, seed }: ScanTarget,
): Promise<boolean> {
  const offset = sealOffset(index);
  if (offset < headerBytes) return false;
  const bytes = new Uint8Array(FRAME_HEADER_BYTES);
  await readFully(fileSystem, file, bytes, offset);
  const head = readFrameHead(bytes, 0, { seed, offset });
  return head?.type === FRAME.sealed &&
    head.sequence === index.after.sequence &&
    head.checksum === index.after.checksum;
}
