/**
 * Decodes records, for recovery and for reads of old entries.
 *
 * @module
 */
import { crc32Range } from "../../src/codec/checksum.ts";
import type { EntryRun } from "../common/log_bounds.ts";
import { decodeCbor, entryFromPayload } from "../../src/codec/cbor.ts";
import { copyBytes, getU64, viewOf } from "../../src/util/bytes.ts";
import type {
  AppliedConf,
  Entry,
  GroupId,
  HardState,
  LogIndex,
  MemberId,
  SnapshotMeta,
  Term,
} from "../../src/core/types.ts";
import { snapshotFromArray } from "../common/meta_arrays.ts";
import { RECORD, RECORD_HEADER_BYTES } from "./format.ts";
import { parseConfState } from "../../src/codec/schema.ts";

/** Length of an encoded hard state. */
export const HARD_STATE_BYTES = 25;
/** Number of payload bytes before the first entry in a record of entries. */
export const RUN_HEAD_BYTES = 20;
/** Number of bytes before the payload of an entry. */
export const ENTRY_HEAD_BYTES = 5;

/** A record in a buffer. */
export interface RecordView {
  readonly bytes: Uint8Array;
  readonly view: DataView;
  /** Offset in `bytes` where the record begins. */
  readonly start: number;
  /** Offset in `bytes` where the payload begins. */
  readonly payload: number;
  readonly end: number;
  readonly type: number;
  readonly group: GroupId;
  /** The stored checksum. */
  readonly checksum: number;
}

/**
 * Reads the record at `start`.
 *
 * @throws {Error} If the record extends beyond `limit`.
 */
export function readRecord(
  bytes: Uint8Array,
  view: DataView,
  start: number,
  limit: number = bytes.length,
): RecordView {
  const payload = start + RECORD_HEADER_BYTES;
  if (payload > limit) {
    throw new Error(`Cannot read a record: only ${limit - start} bytes left`);
  }
  const end = payload + view.getUint32(start + 4, true);
  if (end > limit) {
    throw new Error(
      `Cannot read a record: it has ${end - start} bytes, but only ${
        limit - start
      } are left`,
    );
  }
  return {
    bytes,
    view,
    start,
    payload,
    end,
    type: view.getUint32(start + 8, true),
    group: getU64(view, start + 12),
    checksum: view.getUint32(start, true),
  };
}

/** True if the checksum of the record is correct (H60). */
export function isIntact(record: RecordView, recordSeed: number): boolean {
  const { bytes, start, end } = record;
  return record.checksum === crc32Range(bytes, start + 4, end, recordSeed);
}

/** Reads a create record. */
export function readCreate(
  record: RecordView,
): { readonly id: MemberId; readonly snapshot: SnapshotMeta } {
  return {
    id: getU64(record.view, record.payload),
    snapshot: snapshotFromArray(decodeCbor(cborAt(record, 8))),
  };
}

/** Reads a snapshot record. */
export function readSnapshot(record: RecordView): SnapshotMeta {
  const { view, payload } = record;
  return {
    index: getU64(view, payload),
    term: getU64(view, payload + 8),
    conf: parseConfState(decodeCbor(cborAt(record, 16))),
  };
}

/** Reads a `compact` record, which drops all entries up to `through`. */
export function readCompact(
  record: RecordView,
): { readonly through: LogIndex; readonly term: Term } {
  const { view, payload } = record;
  return { through: getU64(view, payload), term: getU64(view, payload + 8) };
}

/** Reads the hard state at an offset in the payload. */
export function readHardState(record: RecordView, skip = 0): HardState {
  const { view, bytes } = record;
  const at = record.payload + skip;
  return {
    term: getU64(view, at),
    vote: bytes[at + 24] === 1 ? getU64(view, at + 8) : null,
    commit: getU64(view, at + 16),
  };
}

/** Reads a configuration record. */
export function readConf(record: RecordView): AppliedConf {
  return {
    index: getU64(record.view, record.payload),
    conf: parseConfState(decodeCbor(cborAt(record, 8))),
  };
}

/** Returns the payload, starting at an offset. */
export function cborAt(record: RecordView, skip: number): Uint8Array {
  return record.bytes.subarray(record.payload + skip, record.end);
}

/** True if records of this type hold entries. */
export function isRunRecord(type: number): boolean {
  return type === RECORD.entries || type === RECORD.relocate;
}

/** Reads the header of a record with entries. */
export function readRunHead(record: RecordView): EntryRun {
  const { view, payload } = record;
  return {
    term: getU64(view, payload),
    first: getU64(view, payload + 8),
    count: view.getUint32(payload + 16, true),
  };
}

/**
 * Decodes the entries of a record that lie within `[from, through]`. Each entry
 * gets its own copy of the data.
 *
 * @throws {Error} If the record is shorter than its header says.
 */
export function readRun(
  record: RecordView,
  from: LogIndex,
  through: LogIndex,
): Entry[] {
  const { bytes } = record;
  const { term, first, count } = readRunHead(record);
  const entries: Entry[] = [];
  let at = record.payload + RUN_HEAD_BYTES;
  for (let i = 0; i < count; i++) {
    const index = first + i;
    if (index > through) break;
    const stop = entryEnd(record, at, index);
    if (index >= from) {
      const data = copyBytes(bytes.subarray(at + ENTRY_HEAD_BYTES, stop));
      entries.push(entryFromPayload(bytes[at] ?? 0, term, index, data));
    }
    at = stop;
  }
  return entries;
}

/**
 * Returns the encoded entries of a record that lie within `[from, through]`.
 *
 * @throws {Error} If the record is shorter than its header says.
 */
export function sliceRun(
  record: RecordView,
  from: LogIndex,
  through: LogIndex,
): Uint8Array {
  const { first } = readRunHead(record);
  let start = record.payload + RUN_HEAD_BYTES;
  for (let index = first; index < from; index++) {
    start = entryEnd(record, start, index);
  }
  let end = start;
  for (let index = from; index <= through; index++) {
    end = entryEnd(record, end, index);
  }
  return record.bytes.subarray(start, end);
}

/** Returns the offset where the entry at `at` ends. */
function entryEnd(record: RecordView, at: number, index: LogIndex): number {
  const start = at + ENTRY_HEAD_BYTES;
  const end = start > record.end
    ? Infinity
    : start + record.view.getUint32(at + 1, true);
  if (end <= record.end) return end;
  throw new Error(`Cannot read entry ${index}: it extends beyond its record`);
}

/** Reads all records of a frame's body. */
export function readRecords(
  bytes: Uint8Array,
  from: number,
  to: number,
): RecordView[] {
  const view = viewOf(bytes);
  const records: RecordView[] = [];
  for (let at = from; at < to;) {
    const record = readRecord(bytes, view, at, to);
    records.push(record);
    at = record.end;
  }
  return records;
}
