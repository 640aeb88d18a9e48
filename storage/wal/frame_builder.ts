/**
 * Encodes batches into the buffer that is written to disk.
 *
 * @module
 */
import {
  confStateToArray,
  encodeCbor,
  encodeCborBorrowed,
  ENTRY_CODE,
  entryPayload,
} from "../../src/codec/cbor.ts";
import { crc32Range } from "../../src/codec/checksum.ts";
import { setU64, viewOf } from "../../src/util/bytes.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type { GroupWrite } from "../../src/contracts/storage.ts";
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
import { appliedToArray, snapshotToArray } from "../common/meta_arrays.ts";
import type { GroupCheckpoint } from "./checkpoint.ts";
import {
  FRAME_HEADER_BYTES,
  type FramePlace,
  type FrameType,
  putFrameHead,
  RECORD,
  RECORD_HEADER_BYTES,
} from "./format.ts";
import { ENTRY_HEAD_BYTES, RUN_HEAD_BYTES } from "./records.ts";
import type { EntryRun } from "../common/log_bounds.ts";

const INITIAL_BYTES = 64 << 10;
/** Maximum size of a buffer that is kept for the next frame. */
const RETAINED_BYTES = 8 << 20;
/** Maximum size of a frame. The batches of a Raft group are far smaller. */
const MAX_FRAME_BYTES = 1 << 30;
/**
 * Soft limit on the size of a record. Records must stay small, because reading
 * one entry means reading and verifying its whole record.
 */
const RUN_BYTES = 64 << 10;

/** The header fields of a frame that link it to the log. */
export interface FrameLink {
  readonly type: FrameType;
  readonly sequence: number;
  /** Checksum of the previous frame. */
  readonly previous: number;
}

/** A frame that is ready to be written. */
export interface FinishedFrame {
  /** The whole frame. Valid until the builder is cleared. */
  readonly bytes: Uint8Array;
  readonly checksum: number;
}

/** Collects records for one frame. */
export class FrameBuilder {
  readonly #recordSeed: number;
  #bytes: Uint8Array = new Uint8Array(INITIAL_BYTES);
  #view: DataView = viewOf(this.#bytes);
  /** Length of the frame so far, including the space for its header. */
  #length = FRAME_HEADER_BYTES;

  /**
   * Creates an empty builder. The checksums of its records depend on
   * `recordSeed`.
   */
  constructor(recordSeed: number) {
    this.#recordSeed = recordSeed;
  }

  /** Current length of the frame, including its header. */
  get length(): number {
    return this.#length;
  }

  /** True if there are no records. */
  get isEmpty(): boolean {
    return this.#length === FRAME_HEADER_BYTES;
  }

  /** Rolls the frame back to an earlier length. */
  cutTo(length: number): void {
    this.#length = length;
  }

  /**
   * Removes all records, so that the builder can be used for the next frame.
   */
  clear(): void {
    this.#length = FRAME_HEADER_BYTES;
    if (this.#bytes.length <= RETAINED_BYTES) return;
    this.#bytes = new Uint8Array(INITIAL_BYTES);
    this.#view = viewOf(this.#bytes);
  }

  /**
   * Appends a checked group write.
   *
   * @throws {RaftError} `tooLarge` if the frame gets too large. The caller must
   * then call `cutTo`.
   */
  append(write: GroupWrite): void {
    const { group, create, snapshot, hardState, entries, conf } = write;
    if (create !== undefined) this.#create(group, create);
    if (snapshot !== undefined) this.#snapshot(group, snapshot);
    if (entries.length > 0) this.#entries(group, entries);
    if (hardState !== undefined) this.#hardState(group, hardState);
    if (conf !== undefined) this.#conf(group, conf);
  }

  /** Appends a record that destroys a group. */
  destroy(group: GroupId): void {
    this.#end(this.#begin(RECORD.destroy, group));
  }

  /**
   * Appends a record that drops all entries up to `through`. `term` is the term
   * of the last dropped entry.
   */
  compact(group: GroupId, through: LogIndex, term: Term): void {
    const start = this.#begin(RECORD.compact, group);
    this.#u64(through);
    this.#u64(term);
    this.#end(start);
  }

  /** Appends a copy of existing entries in their stored form. */
  relocate(group: GroupId, run: EntryRun, entries: Uint8Array): void {
    const start = this.#begin(RECORD.relocate, group);
    this.#runHead(run);
    this.#raw(entries);
    this.#end(start);
  }

  /** Appends the checkpoint record of a group. */
  checkpoint(state: GroupCheckpoint): void {
    const start = this.#begin(RECORD.checkpoint, state.group);
    this.#u64(state.id);
    this.#u64(state.born);
    this.#hardStateBody(state.hardState);
    this.#u64(state.firstIndex);
    this.#u64(state.lastIndex);
    this.#u64(state.prevTerm);
    this.#u32(state.termRuns.length);
    for (const { term, firstIndex } of state.termRuns) {
      this.#u64(term);
      this.#u64(firstIndex);
    }
    state.encoded ??= encodeSettings(state);
    this.#raw(state.encoded);
    this.#end(start);
  }

  /** Writes the frame header. Call it once per frame, after all records. */
  finish(link: FrameLink, place: FramePlace): FinishedFrame {
    const bytes = this.#bytes.subarray(0, this.#length);
    const bodyBytes = this.#length - FRAME_HEADER_BYTES;
    // Hot path: V8 is slow to spread `link` and then add fields.
    const head = {
      type: link.type,
      sequence: link.sequence,
      previous: link.previous,
      bodyBytes,
      bodyChecksum: crc32Range(bytes, FRAME_HEADER_BYTES, this.#length),
    };
    return { bytes, checksum: putFrameHead(bytes, this.#view, head, place) };
  }

  #create(
    group: GroupId,
    create: { readonly id: MemberId; readonly snapshot: SnapshotMeta },
  ): void {
    const start = this.#begin(RECORD.create, group);
    this.#u64(create.id);
    this.#raw(encodeCborBorrowed(snapshotToArray(create.snapshot), Infinity));
    this.#end(start);
  }

  #snapshot(group: GroupId, meta: SnapshotMeta): void {
    const start = this.#begin(RECORD.snapshot, group);
    this.#u64(meta.index);
    this.#u64(meta.term);
    this.#raw(encodeCborBorrowed(confStateToArray(meta.conf), Infinity));
    this.#end(start);
  }

  #hardState(group: GroupId, state: HardState): void {
    const start = this.#begin(RECORD.hardState, group);
    this.#hardStateBody(state);
    this.#end(start);
  }

  #hardStateBody(state: HardState): void {
    this.#u64(state.term);
    this.#u64(state.vote ?? 0);
    this.#u64(state.commit);
    this.#reserve(1);
    this.#bytes[this.#length++] = state.vote === null ? 0 : 1;
  }

  #conf(group: GroupId, applied: AppliedConf): void {
    const start = this.#begin(RECORD.conf, group);
    this.#u64(applied.index);
    this.#raw(encodeCborBorrowed(confStateToArray(applied.conf), Infinity));
    this.#end(start);
  }

  #entries(group: GroupId, entries: readonly Entry[]): void {
    let at = 0;
    while (at < entries.length) at = this.#run(group, entries, at);
  }

  /**
   * Writes one record with entries of one term. Returns the position of the
   * first entry that is not in the record.
   */
  #run(group: GroupId, entries: readonly Entry[], from: number): number {
    const first = entries[from];
    if (first === undefined) return entries.length;
    const start = this.#begin(RECORD.entries, group);
    const countAt = this.#length + 16;
    this.#runHead({ term: first.term, first: first.index, count: 0 });
    let at = from;
    let entry: Entry | undefined = first;
    do {
      this.#entry(entry);
      entry = entries[++at];
    } while (
      entry !== undefined && entry.term === first.term &&
      this.#length - start < RUN_BYTES
    );
    this.#view.setUint32(countAt, at - from, true);
    this.#end(start);
    return at;
  }

  #runHead({ term, first, count }: EntryRun): void {
    this.#reserve(RUN_HEAD_BYTES);
    setU64(this.#view, this.#length, term);
    setU64(this.#view, this.#length + 8, first);
    this.#view.setUint32(this.#length + 16, count, true);
    this.#length += RUN_HEAD_BYTES;
  }

  #entry(entry: Entry): void {
    const payload = entryPayload(entry);
    this.#reserve(ENTRY_HEAD_BYTES + payload.length);
    const at = this.#length;
    this.#bytes[at] = ENTRY_CODE[entry.type];
    this.#view.setUint32(at + 1, payload.length, true);
    this.#bytes.set(payload, at + ENTRY_HEAD_BYTES);
    this.#length = at + ENTRY_HEAD_BYTES + payload.length;
  }

  #begin(type: number, group: GroupId): number {
    const start = this.#length;
    this.#reserve(RECORD_HEADER_BYTES);
    this.#view.setUint32(start + 8, type, true);
    setU64(this.#view, start + 12, group);
    this.#length += RECORD_HEADER_BYTES;
    return start;
  }

  #end(start: number): void {
    const payloadBytes = this.#length - start - RECORD_HEADER_BYTES;
    this.#view.setUint32(start + 4, payloadBytes, true);
    const sum = crc32Range(
      this.#bytes,
      start + 4,
      this.#length,
      this.#recordSeed,
    );
    this.#view.setUint32(start, sum, true);
  }

  #u64(value: number): void {
    this.#reserve(8);
    setU64(this.#view, this.#length, value);
    this.#length += 8;
  }

  #u32(value: number): void {
    this.#reserve(4);
    this.#view.setUint32(this.#length, value, true);
    this.#length += 4;
  }

  #raw(bytes: Uint8Array): void {
    this.#reserve(bytes.length);
    this.#bytes.set(bytes, this.#length);
    this.#length += bytes.length;
  }

  #reserve(count: number): void {
    const wanted = this.#length + count;
    if (wanted <= this.#bytes.length) return;
    if (wanted > MAX_FRAME_BYTES) {
      throw new RaftError(
        "tooLarge",
        `Cannot write a batch: it has at least ${wanted} bytes, expected at most ${MAX_FRAME_BYTES}`,
      );
    }
    let capacity = this.#bytes.length;
    while (capacity < wanted) capacity *= 2;
    const grown = new Uint8Array(capacity);
    grown.set(this.#bytes.subarray(0, this.#length));
    this.#bytes = grown;
    this.#view = viewOf(grown);
  }
}

/**
 * Encodes the fields that rarely change. The result has its own memory, so that
 * it can be cached.
 */
function encodeSettings(state: GroupCheckpoint): Uint8Array {
  const { snapshot, isInstalled, conf } = state;
  return encodeCbor([
    snapshotToArray(snapshot),
    isInstalled,
    conf === undefined ? null : appliedToArray(conf),
  ]);
}
