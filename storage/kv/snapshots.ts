/**
 * Writes and reads the data of snapshots. The data is split into numbered
 * pieces of equal size. They are stored under an id that is never used again.
 *
 * @module
 */
import { ROW_OVERHEAD_BYTES } from "./rows.ts";
import { crc32 } from "../../src/codec/checksum.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import type {
  SnapshotReader,
  SnapshotWriter,
} from "../../src/contracts/storage.ts";
import type { GroupId } from "../../src/core/types.ts";
import { EventLoopYielder } from "./event_loop_yielder.ts";
import { copyBytes } from "../../src/util/bytes.ts";
import type { StoredSnapshot } from "./group.ts";
import { numberedKey, PART } from "./keys.ts";
import type { KvSet } from "./ordered_kv.ts";
import type { ReadSource } from "./reader.ts";
import type { SnapshotData } from "./state_row.ts";

/** Identifies the pieces of a snapshot. */
export interface PieceSeries {
  readonly group: GroupId;
  readonly id: number;
  readonly pieceBytes: number;
}

/** The stored part of an unfinished snapshot. */
export interface PiecesSoFar {
  /** Number of full pieces. */
  readonly count: number;
  /** Combined checksum of the full pieces. */
  readonly checksum: number;
  /** Data after the full pieces. */
  readonly rest: Uint8Array;
}

/** The value for a new snapshot, of which nothing is stored yet. */
export const NO_PIECES: PiecesSoFar = {
  count: 0,
  checksum: 0,
  rest: new Uint8Array(0),
};

/** The destination of a writer. */
export interface SnapshotTarget {
  /** Stores a piece. It is durable when the promise resolves. */
  readonly store: (piece: KvSet) => Promise<void>;
  /** Makes the whole snapshot durable and visible. */
  readonly add: (data: SnapshotData) => Promise<void>;
  /** Keeps the stored pieces if the snapshot can be resumed. */
  readonly keep: () => Promise<void>;
  /** Removes the stored pieces. Never rejects. */
  readonly drop: () => Promise<void>;
  /** Called when the writer has finished, with or without success. */
  readonly end: () => void;
}

/** Writes the chunks of one snapshot as pieces of equal size. */
export class PieceWriter implements SnapshotWriter {
  readonly #source: ReadSource;
  readonly #series: PieceSeries;
  readonly #target: SnapshotTarget;
  /** The current piece, filled up to `#filled`. */
  readonly #piece: Uint8Array;
  #filled: number;
  /** Number of stored pieces. */
  #count: number;
  #checksum: number;
  #offset: number;
  #isOver = false;
  /** Settles when all earlier calls have settled. */
  #queue: Promise<unknown> = Promise.resolve();

  /** Creates a writer that continues after the stored part. */
  constructor(
    source: ReadSource,
    series: PieceSeries,
    options: { readonly target: SnapshotTarget; readonly soFar: PiecesSoFar },
  ) {
    const { count, checksum, rest } = options.soFar;
    this.#source = source;
    this.#series = series;
    this.#target = options.target;
    this.#piece = new Uint8Array(series.pieceBytes);
    this.#piece.set(rest);
    this.#filled = rest.length;
    this.#count = count;
    this.#checksum = checksum;
    this.#offset = count * series.pieceBytes + rest.length;
  }

  /** Number of bytes written so far. */
  get offset(): number {
    return this.#offset;
  }

  /** See {@linkcode SnapshotWriter.write}. */
  write(chunk: Uint8Array, at?: number): Promise<boolean> {
    if (this.#isOver) return Promise.reject(overError());
    const own = copyBytes(chunk);
    return this.#enqueue(async () => {
      try {
        return await this.#write(own, at ?? this.#offset);
      } catch (error) {
        if (!this.#isOver) this.#target.end();
        this.#isOver = true;
        throw error;
      }
    });
  }

  /** Makes the snapshot durable and visible. */
  commit(): Promise<void> {
    if (this.#isOver) return Promise.reject(overError());
    this.#isOver = true;
    return this.#enqueue(async () => {
      try {
        const bytes = this.#offset;
        if (this.#filled > 0) await this.#store();
        const { id, pieceBytes } = this.#series;
        await this.#target.add({
          id,
          pieceBytes,
          bytes,
          checksum: this.#checksum,
        });
      } finally {
        this.#target.end();
      }
    });
  }

  /** Discards the snapshot. Does nothing after the writer has finished. */
  abort(): Promise<void> {
    if (this.#isOver) return Promise.resolve();
    this.#isOver = true;
    return this.#enqueue(async () => {
      await this.#target.drop();
      this.#target.end();
    });
  }

  /**
   * See {@linkcode SnapshotWriter.suspend}. Does nothing after the writer has
   * finished.
   */
  suspend(): Promise<void> {
    if (this.#isOver) return Promise.resolve();
    this.#isOver = true;
    return this.#enqueue(async () => {
      try {
        if (this.#filled > 0) await this.#store();
        await this.#target.keep();
      } finally {
        this.#target.end();
      }
    });
  }

  #enqueue<T>(action: () => Promise<T>): Promise<T> {
    const done = this.#queue.then(action);
    this.#queue = done.catch(() => {});
    return done;
  }

  async #write(chunk: Uint8Array, at: number): Promise<boolean> {
    if (at > this.#offset) return false;
    let rest = chunk.subarray(this.#offset - at);
    while (rest.length > 0) {
      const room = this.#piece.length - this.#filled;
      const part = rest.subarray(0, room);
      this.#piece.set(part, this.#filled);
      this.#filled += part.length;
      this.#offset += part.length;
      rest = rest.subarray(part.length);
      if (this.#filled === this.#piece.length) await this.#store();
    }
    return true;
  }

  async #store(): Promise<void> {
    const { group, id } = this.#series;
    const key = numberedKey(group, PART.snapshots, id, this.#count);
    const body = this.#piece.subarray(0, this.#filled);
    const row = this.#source.codec.set(key, body);
    await this.#target.store(row);
    this.#checksum = addChecksum(this.#checksum, row.value);
    this.#count++;
    this.#filled = 0;
  }
}

/**
 * Reads the stored part of an unfinished snapshot, up to the first missing or
 * damaged piece.
 */
export async function readSoFar(
  { kv, codec }: ReadSource,
  { group, id, pieceBytes }: PieceSeries,
): Promise<PiecesSoFar> {
  const breather = new EventLoopYielder();
  let count = 0;
  let checksum = 0;
  for (;;) {
    await breather.breathe();
    const key = numberedKey(group, PART.snapshots, id, count);
    const value = await kv.get(key);
    if (value === undefined || !codec.isIntact(key, value)) break;
    const rest = codec.body(key, value);
    if (rest.length !== pieceBytes) return { count, checksum, rest };
    checksum = addChecksum(checksum, value);
    count++;
  }
  return { ...NO_PIECES, count, checksum };
}

/** Protects a snapshot from removal while it is read. */
export interface ReaderPins {
  readonly token: string;
  /** True if the pieces of the snapshot still exist. */
  readonly isKept: () => boolean;
  readonly release: () => void;
}

/** Creates a reader for a stored snapshot. */
export function pieceReader(
  source: ReadSource,
  group: GroupId,
  stored: StoredSnapshot & { readonly pins: ReaderPins },
): SnapshotReader {
  const { meta, data, pins } = stored;
  return {
    meta: structuredClone(meta),
    bytes: data.bytes,
    token: pins.token,
    chunks: (fromOffset = 0) => readPieces(source, group, stored, fromOffset),
    release: pins.release,
  };
}

async function* readPieces(
  { kv, codec }: ReadSource,
  group: GroupId,
  stored: StoredSnapshot & { readonly pins: ReaderPins },
  fromOffset: number,
): AsyncGenerator<Uint8Array> {
  const { id, bytes, pieceBytes, checksum: wanted } = stored.data;
  const first = Math.floor(fromOffset / pieceBytes);
  const breather = new EventLoopYielder();
  let checksum = 0;
  for (let at = first; at * pieceBytes < bytes; at++) {
    await breather.breathe();
    const key = numberedKey(group, PART.snapshots, id, at);
    const value = await kv.get(key);
    if (value === undefined && !stored.pins.isKept()) {
      throw new RaftError(
        "compacted",
        `Cannot read the snapshot of group ${group} at index ${stored.meta.index}: a newer one has replaced it`,
      );
    }
    const body = codec.body(key, value);
    const expected = Math.min(pieceBytes, bytes - at * pieceBytes);
    if (body.length !== expected) {
      const what = `it has ${body.length} bytes, expected ${expected}`;
      throw codec.corrupt(key, what);
    }
    checksum = addChecksum(checksum, value ?? body);
    const isLast = (at + 1) * pieceBytes >= bytes;
    if (isLast && first === 0 && checksum !== wanted) {
      throw codec.corrupt(key, "the checksum of the whole snapshot is wrong");
    }
    const skipped = Math.max(0, fromOffset - at * pieceBytes);
    if (skipped < body.length) yield copyBytes(body.subarray(skipped));
  }
}

/** Adds a piece to the combined checksum. */
function addChecksum(checksum: number, value: Uint8Array): number {
  return crc32(value.subarray(0, ROW_OVERHEAD_BYTES), checksum);
}

function overError(): RangeError {
  return new RangeError(
    "Cannot write to the snapshot: it was already committed, suspended or aborted",
  );
}
