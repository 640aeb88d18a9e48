/**
 * Reads entries from the segments and verifies their checksums again, because a
 * disk can fail after the write (H60).
 *
 * @module
 */
import type { RaftError } from "../../src/contracts/errors.ts";
import type { ReadRange } from "../../src/contracts/storage.ts";
import {
  type Entry,
  entryBytes,
  type GroupId,
  type LogIndex,
} from "../../src/core/types.ts";
import type { RecordPlace } from "./entry_index.ts";
import { corruption, failed, isDamage } from "../common/errors.ts";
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

/** Nearby records of one segment, which one read can fetch. */
type Span<R> = readonly [R, ...R[]];

/** A wanted record and its verified content. */
type FoundRecord<R> = readonly [wanted: R, record: RecordView];

/** A record that is damaged, or that the disk cannot read. */
export interface DamagedRecord<R> {
  readonly wanted: R;
  readonly error: RaftError;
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
  for (let at = 0;;) {
    const span = takeSpan(runs, at);
    if (span === undefined) return entries;
    at += span.length;
    const found = (await readSpan(source, span))
      .flatMap(([run, record]) => readRun(record, run.from, run.through));
    for (const entry of found) {
      bytes += entryBytes(entry);
      if (entries.length > 0 && bytes > maxBytes) return entries;
      entries.push(entry);
    }
  }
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
 * Reads records in order, and yields each span of intact records and each
 * damaged record.
 *
 * @throws {RaftError} `storageFailed` if the file system fails for a reason
 * other than damage.
 */
export async function* examineRecords<R extends WantedRecord>(
  source: RecordSource,
  records: readonly R[],
): AsyncGenerator<FoundRecord<R>[] | DamagedRecord<R>, void> {
  // Records per read: halved after a damaged read to isolate the bad record,
  // and doubled after an intact one.
  let maxCount = Infinity;
  for (let at = 0;;) {
    const span = takeSpan(records, at, maxCount);
    if (span === undefined) return;
    try {
      yield await readSpan(source, span);
      maxCount *= 2;
    } catch (error) {
      if (!isDamage(error)) throw error;
      maxCount = Math.ceil(span.length / 2);
      if (span.length > 1) continue;
      yield { wanted: span[0], error };
    }
    at += span.length;
  }
}

/**
 * Returns the span of at most `maxCount` records that starts at position `at`,
 * or `undefined` after the last record.
 */
function takeSpan<R extends WantedRecord>(
  records: readonly R[],
  at: number,
  maxCount: number = Infinity,
): Span<R> | undefined {
  const first = records[at];
  if (first === undefined) return undefined;
  const span: [R, ...R[]] = [first];
  while (span.length < maxCount) {
    const record = records[at + span.length];
    if (record?.place.segment !== first.place.segment) break;
    const start = record.place.offset - first.place.offset;
    // After relocation, a record with higher indexes can have a lower offset.
    if (start < 0 || start + record.place.bytes > SPAN_BYTES) break;
    span.push(record);
  }
  return span;
}

/**
 * Reads and verifies the records of a span.
 *
 * @throws {RaftError} `corrupt`, or `storageFailed` if the file system fails.
 */
async function readSpan<R extends WantedRecord>(
  source: RecordSource,
  span: Span<R>,
): Promise<FoundRecord<R>[]> {
  const first = span[0].place;
  const path = segmentPath(source.directory, first.segment);
  let end = first.offset;
  for (const { place } of span) end = Math.max(end, place.offset + place.bytes);
  const bytes = await readBytes(source, path, first.offset, end);
  const view = viewOf(bytes);
  return span.map((wanted) => {
    const { group, place } = wanted;
    const at = { file: path, offset: place.offset };
    let record: RecordView;
    try {
      record = readRecord(bytes, view, place.offset - first.offset);
    } catch (error) {
      throw corruption(at, "the record is damaged", error);
    }
    // The record's own checksum proves that it is intact. The checksum kept in
    // memory proves that it is the expected record and not an older one (H61).
    const isExpected = record.checksum === place.checksum &&
      isRunRecord(record.type) && record.group === group &&
      isIntact(record, source.recordSeed);
    if (isExpected) return [wanted, record];
    throw corruption(at, "the record is damaged");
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
