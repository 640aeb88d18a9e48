/**
 * Writes and reads the snapshots of a memory storage.
 *
 * @module
 */
import { copyBytes, joinBytes } from "../../src/util/bytes.ts";
import type {
  SnapshotReader,
  SnapshotWriter,
} from "../../src/contracts/storage.ts";
import type { SnapshotMeta } from "../../src/core/types.ts";
import type { StoredSnapshot } from "./image.ts";

const CHUNK_BYTES = 64 << 10;

/** The stored part of an unfinished snapshot. */
export interface SuspendedSnapshot {
  readonly token: string;
  readonly meta: SnapshotMeta;
  readonly chunks: readonly Uint8Array[];
}

/** The destination of a writer. */
export interface SnapshotTarget {
  /** Makes the data durable and visible. */
  readonly add: (data: Uint8Array) => Promise<void>;
  /** Keeps the chunks if the snapshot can be resumed. */
  readonly keep: (chunks: readonly Uint8Array[]) => void;
  /** Called when the writer has finished, with or without success. */
  readonly end: () => void;
}

/** Collects the chunks of one snapshot. */
export class SnapshotCollector implements SnapshotWriter {
  readonly #target: SnapshotTarget;
  readonly #chunks: Uint8Array[];
  #offset: number;
  #isOver = false;

  /** Creates a writer that continues after the stored `chunks`. */
  constructor(target: SnapshotTarget, chunks: readonly Uint8Array[] = []) {
    this.#target = target;
    this.#chunks = [...chunks];
    this.#offset = lengthOf(chunks);
  }

  /** Number of bytes written so far. */
  get offset(): number {
    return this.#offset;
  }

  /** Appends a copy of the chunk, without the part that is already stored. */
  write(chunk: Uint8Array, at: number = this.#offset): Promise<boolean> {
    if (this.#isOver) return Promise.reject(overError());
    if (at > this.#offset) return Promise.resolve(false);
    const added = copyBytes(chunk.subarray(this.#offset - at));
    this.#chunks.push(added);
    this.#offset += added.length;
    return Promise.resolve(true);
  }

  /** Makes the snapshot durable and visible. */
  async commit(): Promise<void> {
    if (this.#isOver) throw overError();
    this.#end();
    await this.#target.add(joinBytes(this.#chunks));
  }

  /** Discards the snapshot. Does nothing after the writer has finished. */
  abort(): Promise<void> {
    if (!this.#isOver) this.#end();
    return Promise.resolve();
  }

  /** Keeps the chunks for later. Does nothing after the writer has finished. */
  suspend(): Promise<void> {
    if (!this.#isOver) {
      this.#target.keep(this.#chunks);
      this.#end();
    }
    return Promise.resolve();
  }

  #end(): void {
    this.#isOver = true;
    this.#target.end();
  }
}

/** Creates a reader for a stored snapshot. It yields copies of the data. */
export function toReader(stored: StoredSnapshot): SnapshotReader {
  const { data, token } = stored;
  return {
    meta: structuredClone(stored.meta),
    bytes: data.length,
    token,
    async *chunks(fromOffset = 0) {
      for (let at = fromOffset; at < data.length; at += CHUNK_BYTES) {
        yield copyBytes(data.subarray(at, at + CHUNK_BYTES));
      }
    },
  };
}

function lengthOf(chunks: readonly Uint8Array[]): number {
  let length = 0;
  for (const chunk of chunks) length += chunk.length;
  return length;
}

function overError(): Error {
  return new RangeError(
    "Cannot write to the snapshot: it was already committed, suspended or aborted",
  );
}
