/**
 * Tracks which log frame contains which storage operations, to determine which
 * of them survive a crash.
 *
 * @module
 */
import type {
  DiskContentParts,
  PendingOperation,
} from "../../../src/simulator/platform/disk_content.ts";
import type { GroupWrite } from "../../../src/contracts/storage.ts";
import {
  FRAME_HEADER_BYTES,
  FRAME_MAGIC,
  RECORD,
} from "../../../storage/wal/format.ts";
import {
  readCompact,
  readRecords,
  readRunHead,
  type RecordView,
} from "../../../storage/wal/records.ts";
import type { DiskEvent, FileId, Image } from "../crash/recorder.ts";

/** A frame with operations that is written but not durable. */
interface Frame {
  readonly file: FileId;
  /** Position of the frame's write in the list of events. */
  readonly index: number;
  readonly position: number;
  readonly bytes: Uint8Array;
  /** Number of operations in the frame. */
  readonly count: number;
}

/** Types of records that do not belong to an operation. */
const OWN_RECORDS: ReadonlySet<number> = new Set([
  RECORD.checkpoint,
  RECORD.relocate,
]);

/** Follows the events on the files of a log. */
export class OperationTracker {
  readonly #parts: DiskContentParts;
  /** Oldest first. */
  readonly #frames: Frame[] = [];
  /** Number of pending operations that the log has written to its files. */
  #writtenCount = 0;
  #eventCount = 0;

  /** Creates a tracker for a log that is not open yet. */
  constructor(parts: DiskContentParts) {
    this.#parts = parts;
  }

  add(event: DiskEvent): void {
    const index = this.#eventCount++;
    if (event.type === "write" && isFrame(event.bytes)) {
      const { file, bytes, position } = event;
      const count = this.#take(bytes);
      if (count > 0) this.#frames.push({ file, index, position, bytes, count });
    } else if (event.type === "sync") {
      this.#settle(({ file, index }) =>
        file === event.file && index < event.from
      );
    }
  }

  /** Returns how many of the pending operations are on a disk after a crash. */
  countOn({ files }: Image): number {
    const contents = [...files.values()];
    let count = 0;
    for (const frame of this.#frames) {
      if (!contents.some((content) => holds(content, frame))) break;
      count += frame.count;
    }
    return count;
  }

  /** Returns how many pending operations a frame contains. */
  #take(frame: Uint8Array): number {
    const records = readRecords(frame, FRAME_HEADER_BYTES, frame.length);
    if (records.length === 0 || OWN_RECORDS.has(records[0]?.type ?? 0)) {
      return 0;
    }
    const pending = this.#parts.pending();
    // Opening a log writes its last frame again. No operation is pending then.
    if (pending.length === 0) return 0;
    const before = this.#writtenCount;
    for (let at = 0; at < records.length;) {
      const operation = pending[this.#writtenCount++];
      if (operation === undefined) {
        throw new Error(
          "Cannot follow the log: a frame contains an unknown operation",
        );
      }
      at = passOperation(operation, records, at);
    }
    return this.#writtenCount - before;
  }

  #settle(isDurable: (frame: Frame) => boolean): void {
    let count = 0;
    while (this.#frames[0] !== undefined && isDurable(this.#frames[0])) {
      count += this.#frames.shift()?.count ?? 0;
    }
    this.#writtenCount -= count;
    if (count > 0) this.#parts.persisted(count);
  }
}

function isFrame(bytes: Uint8Array): boolean {
  return FRAME_MAGIC.every((byte, i) => bytes[i] === byte);
}

function holds(content: Uint8Array, { bytes, position }: Frame): boolean {
  return content.length >= position + bytes.length &&
    bytes.every((byte, i) => content[position + i] === byte);
}

/** Returns the position after the records of an operation. */
function passOperation(
  { batch = [], group, through, type }: PendingOperation,
  records: readonly RecordView[],
  from: number,
): number {
  if (type !== "compact" && type !== "destroy") {
    return batch.reduce((at, write) => passWrite(write, records, at), from);
  }
  // A `compact` or `destroy` that changed nothing has no record.
  const record = records[from];
  const isWritten = record?.type === RECORD[type] && record.group === group &&
    (type === "destroy" || readCompact(record).through === through);
  return isWritten ? from + 1 : from;
}

function passWrite(
  { conf, create, entries, hardState, snapshot }: GroupWrite,
  records: readonly RecordView[],
  from: number,
): number {
  const isThere = (part: unknown) => part === undefined ? 0 : 1;
  let at = from + isThere(create) + isThere(snapshot);
  for (let left = entries.length; left > 0; at++) {
    const record = records[at];
    if (record === undefined) break;
    left -= readRunHead(record).count;
  }
  return at + isThere(hardState) + isThere(conf);
}
