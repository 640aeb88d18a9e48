/**
 * Reads entries from the segments and verifies their checksums again, because a
 * disk can fail after the write (H60).
 *
 * @module
 */
import { isRaftError, type RaftError } from "../../src/contracts/errors.ts";
import type { ReadRange } from "../../src/contracts/storage.ts";
import {
  type Entry,
  entryBytes,
  type GroupId,
  type LogIndex,
} from "../../src/core/types.ts";
import type { RecordPlace } from "./entry_index.ts";
import { corruption, failed } from "../common/errors.ts";
import { readFully } from "../node/file_system.ts";
import { RUN_RECORD_HEAD_BYTES } from "./format.ts";
import { viewOf } from "../../src/util/bytes.ts";
import type { GroupState } from "./groups.ts";
import {
  isIntact,
  isRunRecord,
  readRecord,
  readRun,
  type RecordView,
} from "./records.ts";
import { type LogPlace, segmentPath } from "./segment.ts";

/**
 * Reads of nearby records are coalesced up to this size, including any records
 * of other groups between them.
 */
const SPAN_BYTES = 1 << 20;

/** A record to read, and the group that it belongs to. */
export interface WantedRecord {
  readonly group: GroupId;
  readonly place: RecordPlace;
}

/** The entries to read from a record. */
export interface WantedRun extends WantedRecord {
  readonly from: LogIndex;
  readonly through: LogIndex;
}

/** Where to read records. */
export interface RecordSource extends LogPlace {
  /** Seed of the record checksums. */
  readonly recordSeed: number;
}

/** The log to read from. */
export interface ReadSource extends RecordSource {
  /** Protects segments from deletion until the returned function is called. */
  readonly hold: (segments: Iterable<number>) => () => void;
}

/**
 * Reads a range of entries. Later writes do not change the result, because the
 * function looks up all positions before it awaits anything, and written
 * records never change.
 *
 * @throws {RaftError} `corrupt`, or `storageFailed` if the file system fails.
 */
export async function readEntries(
  source: ReadSource,
  state: GroupState,
  range: Omit<ReadRange, "group">,
): Promise<Entry[]> {
  const runs = planRuns(state, range);
  const release = source.hold(runs.map(({ place }) => place.segment));
  try {
    return await readRuns(source, runs, range.maxBytes);
  } finally {
    release();
  }
}

async function readRuns(
  source: ReadSource,
  runs: readonly WantedRun[],
  maxBytes: number,
): Promise<Entry[]> {
  const entries: Entry[] = [];
  let bytes = 0;
  for (let at = 0; at < runs.length;) {
    const span = takeSpan(runs, at);
    at += span.length;
    const found = (await readSpan(source, span)).flatMap((record, i) => {
      const run = span[i];
      return run === undefined ? [] : readRun(record, run.from, run.through);
    });
    for (const entry of found) {
      bytes += entryBytes(entry);
      if (entries.length > 0 && bytes > maxBytes) return entries;
      entries.push(entry);
    }
  }
  return entries;
}

function planRuns(
  state: GroupState,
  range: Omit<ReadRange, "group">,
): WantedRun[] {
  const { group, index, lastIndex } = state;
  const through = Math.min(range.through, lastIndex);
  const runs: WantedRun[] = [];
  let row = index.rowOf(range.from);
  let bytes = 0;
  for (let from = range.from; from <= through; row++) {
    const end = Math.min(lastIndex + 1, index.firstOf(row + 1));
    const last = Math.min(through, end - 1);
    const place = index.placeOf(row);
    runs.push({ group, from, through: last, place });
    // An estimate of the entries' size. It is usually low, which only costs a
    // few extra planned records.
    const share = (last + 1 - from) / (end - index.firstOf(row));
    bytes += share * (place.bytes - RUN_RECORD_HEAD_BYTES);
    from = last + 1;
    if (bytes >= range.maxBytes) break;
  }
  return runs;
}

/**
 * Returns the records that one read can fetch, from position `at` on. Returns
 * at least one, and at most `maxCount`.
 */
export function takeSpan<R extends WantedRecord>(
  records: readonly R[],
  at: number,
  maxCount: number = Infinity,
): R[] {
  const span: R[] = [];
  for (let i = at; i < records.length && span.length < maxCount; i++) {
    const record = records[i];
    if (record === undefined) break;
    const first = span[0];
    if (first !== undefined) {
      const { segment, offset, bytes } = record.place;
      const end = offset + bytes - first.place.offset;
      // After relocation, a record with higher indexes can have a lower offset.
      const followsFirst = segment === first.place.segment &&
        offset >= first.place.offset;
      if (!followsFirst || end > SPAN_BYTES) break;
    }
    span.push(record);
  }
  return span;
}

/**
 * Reads nearby records of one segment. Returns them in the order of `span`.
 *
 * @throws {RaftError} `corrupt`, or `storageFailed` if the file system fails.
 */
export async function readSpan(
  source: RecordSource,
  span: readonly WantedRecord[],
): Promise<RecordView[]> {
  const records = await examineSpan(source, span);
  return records.map((record) => {
    if (isRaftError(record)) throw record;
    return record;
  });
}

/**
 * Like {@linkcode readSpan}, but returns a `corrupt` error in place of each
 * damaged record.
 *
 * @throws {RaftError} `storageFailed` if the file system fails.
 */
export async function examineSpan(
  source: RecordSource,
  span: readonly WantedRecord[],
): Promise<(RecordView | RaftError)[]> {
  const first = span[0]?.place;
  if (first === undefined) return [];
  const path = segmentPath(source.directory, first.segment);
  let end = first.offset;
  for (const { place } of span) end = Math.max(end, place.offset + place.bytes);
  const bytes = await readBytes(source, path, first.offset, end);
  const view = viewOf(bytes);
  return span.map(({ group, place }) => {
    const at = { file: path, offset: place.offset };
    let record: RecordView;
    try {
      record = readRecord(bytes, view, place.offset - first.offset);
    } catch (error) {
      return corruption(at, "the record is damaged", error);
    }
    // The record's own checksum proves that it is intact. The checksum kept in
    // memory proves that it is the expected record and not an older one (H61).
    const isExpected = record.checksum === place.checksum &&
      isRunRecord(record.type) && record.group === group &&
      isIntact(record, source.recordSeed);
    return isExpected ? record : corruption(at, "the record is damaged");
  });
}

async function readBytes(
  { fileSystem }: RecordSource,
  path: string,
  from: number,
  to: number,
): Promise<Uint8Array> {
  const bytes = new Uint8Array(to - from);
  try {
    const file = fileSystem.open(path, "read");
    try {
      return await readFully(fileSystem, file, bytes, from);
    } finally {
      fileSystem.close(file);
    }
  } catch (error) {
    throw failed(`read "${path}" at offset ${from}`, error);
  }
}
