/**
 * Checks one log segment, continuing past any damage.
 *
 * @module
 */
import {
  readFully,
  type WalFileSystem,
} from "../../../storage/node/file_system.ts";
import { readCheckpoint } from "../../../storage/wal/checkpoint.ts";
import {
  decodeHeader,
  encodeHeader,
  FRAME,
  FRAME_HEADER_BYTES,
  type FrameHead,
  readFrameHead,
  RECORD,
} from "../../../storage/wal/format.ts";
import { readSegmentHeader } from "../../../storage/wal/identity.ts";
import {
  isIntact,
  readConf,
  readCreate,
  readRecords,
  readRunHead,
  readSnapshot,
  type RecordView,
} from "../../../storage/wal/records.ts";
import { findRemains, type ScanTarget } from "../../../storage/wal/scan.ts";
import { crc32 } from "../../codec/checksum.ts";
import { messageOf } from "../../contracts/errors.ts";
import { newestConf } from "../../contracts/storage.ts";
import type { AppliedConf, GroupId, MemberId } from "../../core/types.ts";
import type { DirectoryOwner } from "../files/data_directory.ts";
import { intactRecords } from "./intact_records.ts";
import type { LogReplay } from "./replay.ts";
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";

/** Damaged or unfinished data in a file. */
export interface FileProblem {
  /** Path of the file. */
  readonly file: string;
  /** Position in the file, in bytes. */
  readonly offset: number;
  /** Human-readable description. */
  readonly what: string;
  /**
   * `damage`: data that was durable has changed. `leftover`: harmless data, for
   * example an unfinished write. Opening the directory repairs, removes or
   * ignores leftovers.
   */
  readonly type: "damage" | "leftover";
}

/**
 * What the intact data reveals about a group, even if the log cannot be opened.
 */
export interface GroupTrace {
  /** Id of the member that owns the data. `undefined` if it is unknown. */
  readonly id?: MemberId | undefined;
  /** True if the group has or had entries or a snapshot. */
  readonly hasData: boolean;
  /** The newest configuration. `undefined` if none is known. */
  readonly conf?: AppliedConf | undefined;
}

/** What is known about each group, or `null` if the group was destroyed. */
export type GroupTraces = Map<GroupId, GroupTrace | null>;

/** What the checks of one directory share, and what they have found so far. */
export interface CheckScope {
  readonly fileSystem: WalFileSystem;
  readonly directory: string;
  readonly problems: FileProblem[];
  /** Counts the intact frames and their content. */
  readonly counts: { frames: number; records: number; entries: number };
  /** Collects what the intact records reveal about each group. */
  readonly traces: GroupTraces;
  /** Receives the intact records, if set. */
  readonly replay: LogReplay | undefined;
}

/** The segment to check and the values that it must contain. */
export interface SegmentPlace extends CheckScope {
  readonly path: string;
  readonly sequence: number;
  readonly identity: DirectoryOwner;
  /** The last frame of the previous segment. `undefined` if it is unknown. */
  readonly before: FrameHead | undefined;
}

/** Where the intact part of a segment ends. */
export interface SegmentEnd {
  /** The last intact frame. `undefined` if there is none. */
  readonly last: FrameHead | undefined;
  /** The offset after that frame, if it is in this segment. */
  readonly end?: number | undefined;
}

/** Checks every frame and every record of a segment. */
export async function checkSegment(place: SegmentPlace): Promise<SegmentEnd> {
  const { fileSystem, identity, path, sequence } = place;
  const file = fileSystem.open(path, "read");
  try {
    const found = await readSegmentHeader(fileSystem, file);
    // Rebuild a damaged header from known values. The frame checksums are
    // seeded from the header, so they verify the rebuilt one.
    const size = fileSystem.size(file);
    const header = found.type === "damaged"
      ? decodeHeader(encodeHeader(identity, { sequence, capacity: size }))
      : found;
    if (header.type !== "valid") {
      const what = header.type === "unknownVersion"
        ? `its format version is ${header.version}`
        : "its header is damaged";
      return unusableSegment(place, what);
    }
    const isOwn = header.identity.storageId === identity.storageId &&
      header.sequence === sequence;
    if (!isOwn) {
      return unusableSegment(place, "it belongs to another log or position");
    }
    const { bytes: headerBytes, capacity, seed } = header;
    const scan = new SegmentScan({ ...place, file, size, seed, headerBytes });
    if (header !== found) scan.add(0, "its header is damaged", "damage");
    if (size < capacity) {
      const what = `the file ends here, but its capacity is ${capacity} bytes`;
      scan.add(size, what, "damage");
    }
    return await scan.run();
  } finally {
    fileSystem.close(file);
  }
}

function unusableSegment(place: SegmentPlace, what: string): SegmentEnd {
  place.problems.push({ file: place.path, offset: 0, what, type: "damage" });
  return { last: place.before };
}

/** The state of one pass over a segment. */
class SegmentScan {
  readonly #place: SegmentPlace & ScanTarget;
  /** The frame that the next frame must refer to. `undefined` after a gap. */
  #previous: FrameHead | undefined;
  #last: FrameHead | undefined;
  #end: number | undefined;

  constructor(place: SegmentPlace & ScanTarget) {
    this.#place = place;
    this.#previous = place.before;
  }

  add(offset: number, what: string, type: FileProblem["type"]): void {
    this.#place.problems.push({ file: this.#place.path, offset, what, type });
  }

  async run(): Promise<SegmentEnd> {
    let offset: number | undefined = this.#place.headerBytes;
    while (offset !== undefined && this.#last?.type !== FRAME.sealed) {
      const head = await this.#head(offset);
      offset = head === undefined
        ? await this.#gap(offset)
        : await this.#frame(head, offset);
    }
    return { last: this.#last, end: this.#end };
  }

  async #head(offset: number): Promise<FrameHead | undefined> {
    const bytes = await this.#read(offset, FRAME_HEADER_BYTES);
    const { seed } = this.#place;
    return bytes && readFrameHead(bytes, 0, { seed, offset });
  }

  /**
   * Handles a position without a frame. Returns the position of the next frame.
   */
  async #gap(offset: number): Promise<number | undefined> {
    const { frameAt, dirtyEnd } = await findRemains(this.#place, offset);
    if (frameAt !== undefined) {
      const what = `no valid frame starts here, but one follows at ${frameAt}`;
      this.add(offset, what, "damage");
      await this.#salvageBody(offset + FRAME_HEADER_BYTES, frameAt);
      this.#previous = undefined;
      return frameAt;
    }
    if (dirtyEnd > offset) {
      const what = `${dirtyEnd - offset} bytes of an incomplete write`;
      this.add(offset, what, "leftover");
    }
    return undefined;
  }

  /** Checks a frame. Returns the position where the next frame must start. */
  async #frame(head: FrameHead, offset: number): Promise<number | undefined> {
    const next = offset + FRAME_HEADER_BYTES + head.bodyBytes;
    const body = await this.#read(offset + FRAME_HEADER_BYTES, head.bodyBytes);
    const sum = body && crc32(body);
    if (body === undefined || sum !== head.bodyChecksum) {
      const { frameAt } = await findRemains(this.#place, offset);
      const type = frameAt === undefined ? "leftover" : "damage";
      this.add(offset, `the body of frame ${head.sequence} is damaged`, type);
      if (frameAt === undefined || body === undefined) return undefined;
      this.#checkChain(head, offset);
      this.#salvage(body, offset + FRAME_HEADER_BYTES, head.sequence);
      this.#previous = head;
      return next;
    }
    const { counts, problems, replay } = this.#place;
    const problemCount = problems.length;
    this.#checkChain(head, offset);
    this.#checkRecords(body, offset + FRAME_HEADER_BYTES, head);
    if (problems.length === problemCount) replay?.skipTo(head.sequence);
    this.#end = next;
    counts.frames++;
    this.#previous = head;
    this.#last = head;
    return next;
  }

  #checkChain(head: FrameHead, offset: number): void {
    const previous = this.#previous;
    const isNext = head.sequence === (previous?.sequence ?? 0) + 1 &&
      head.previous === (previous?.checksum ?? 0);
    if (isNext) return;
    this.#place.replay?.gap();
    if (previous === undefined) return;
    const what =
      `frame ${head.sequence} does not continue frame ${previous.sequence}`;
    this.add(offset, what, "damage");
  }

  #checkRecords(body: Uint8Array, at: number, head: FrameHead): void {
    const { counts, identity, replay, traces } = this.#place;
    try {
      const records = readRecords(body, 0, body.length);
      for (const record of records) {
        counts.records++;
        if (!isIntact(record, identity.recordSeed)) {
          const what = record.group === TOMBSTONE_GROUP
            ? "a record of the host's metadata"
            : `a record of group ${record.group}`;
          this.add(at + record.start, `${what} has a wrong checksum`, "damage");
          replay?.gap();
          continue;
        }
        this.#take(record, at, head.sequence);
        if (record.type === RECORD.entries) {
          counts.entries += readRunHead(record).count;
        }
      }
      if (head.type !== FRAME.checkpoint) return;
      // A checkpoint lists all live groups, so any unlisted group was
      // destroyed.
      const listed = new Set(records.map(({ group }) => group));
      for (const group of traces.keys()) {
        if (!listed.has(group)) traces.set(group, null);
      }
    } catch (error) {
      this.add(at, messageOf(error), "damage");
      replay?.gap();
    }
  }

  /** Salvages the intact records of a frame whose header is damaged. */
  async #salvageBody(from: number, to: number): Promise<void> {
    const { replay } = this.#place;
    if (replay === undefined || from >= to) return;
    const body = await this.#read(from, to - from);
    // Assume a gap: without its header, the frame cannot be linked to the
    // previous one.
    replay.gap();
    if (body) this.#salvage(body, from, (this.#previous?.sequence ?? 0) + 1);
  }

  /** Salvages the intact records of a damaged frame. */
  #salvage(body: Uint8Array, at: number, frame: number): void {
    const { identity, replay } = this.#place;
    if (replay === undefined) return;
    const { after, before } = intactRecords(body, identity.recordSeed);
    for (const record of before) this.#take(record, at, frame);
    replay.gap();
    for (const record of after) this.#take(record, at, frame);
  }

  /**
   * Adds an intact record to the replay and to its group's trace. `at` is the
   * offset of the frame's body.
   */
  #take(record: RecordView, at: number, frame: number): void {
    const { replay, sequence, traces } = this.#place;
    replay?.add(record, {
      segment: sequence,
      frame,
      offset: at + record.start,
      bytes: record.end - record.start,
      checksum: record.checksum,
    });
    const known = traces.get(record.group) ?? undefined;
    traces.set(record.group, updateTrace(record, known));
  }

  async #read(
    offset: number,
    length: number,
  ): Promise<Uint8Array | undefined> {
    const { fileSystem, file, size } = this.#place;
    if (offset + length > size) return undefined;
    const bytes = new Uint8Array(length);
    const filled = await readFully(fileSystem, file, bytes, offset);
    return filled.length === length ? bytes : undefined;
  }
}

/** Adds the content of a record to the trace of its group. */
function updateTrace(
  record: RecordView,
  known: GroupTrace = { hasData: false },
): GroupTrace | null {
  switch (record.type) {
    case RECORD.destroy:
      return null;
    case RECORD.create: {
      const { id, snapshot } = readCreate(record);
      return withConf({ id, hasData: false }, snapshot);
    }
    case RECORD.checkpoint: {
      const checkpoint = readCheckpoint(record);
      const { lastIndex, id } = checkpoint;
      const trace = { id, hasData: lastIndex > 0 };
      return withConf(trace, newestConf(checkpoint));
    }
    case RECORD.snapshot:
      return withConf({ ...known, hasData: true }, readSnapshot(record));
    case RECORD.conf:
      return withConf(known, readConf(record));
    case RECORD.entries:
    case RECORD.relocate:
      return known.hasData ? known : { ...known, hasData: true };
    default:
      return known;
  }
}

/** Adds a configuration to a trace, unless the trace has a newer one. */
export function withConf(
  trace: GroupTrace,
  { conf, index }: AppliedConf,
): GroupTrace {
  const isOld = trace.conf !== undefined && trace.conf.index > index;
  return isOld ? trace : { ...trace, conf: { index, conf } };
}
