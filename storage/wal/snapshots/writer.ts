/**
 * Writes the data of one snapshot to a temporary file.
 *
 * @module
 */
import { isRaftError } from "../../../src/contracts/errors.ts";
import type { SnapshotWriter } from "../../../src/contracts/storage.ts";
import { snapshotFailed } from "../../common/errors.ts";
import type { TemporaryFile } from "./temporary_file.ts";
import {
  CHUNK_BYTES,
  CHUNK_HEADER_BYTES,
  type SnapshotFooter,
} from "./format.ts";
import { serialQueue } from "../../../src/util/tasks.ts";

/** The destination of a writer. Each function is called at most once. */
export interface WriterTarget {
  /** Final path of the snapshot. */
  readonly path: string;
  readonly temporary: TemporaryFile;
  /** True if a suspended temporary file can be resumed later. */
  readonly isResumable: boolean;
  /**
   * Gives the finished and closed temporary file its final name. Resolves when
   * the new name is durable.
   */
  readonly publish: (footer: SnapshotFooter) => Promise<void>;
  /** Removes the closed temporary file. Never rejects. */
  readonly discard: () => Promise<void>;
  /** Called when the writer is finished, with or without success. */
  readonly end: () => void;
}

/**
 * Buffers its input into chunks of 256 KiB and writes them asynchronously,
 * holding one in memory. Concurrent calls are serialized.
 */
export class SnapshotFileWriter implements SnapshotWriter {
  readonly #target: WriterTarget;
  /** The current chunk with its header, filled up to `#filled`. */
  readonly #chunk = new Uint8Array(CHUNK_HEADER_BYTES + CHUNK_BYTES);
  #filled: number = CHUNK_HEADER_BYTES;
  readonly #enqueue = serialQueue();
  /** Why the writer accepts no more data. */
  #refusal: Error | undefined;

  /** Creates a writer that appends to the data in the temporary file. */
  constructor(target: WriterTarget) {
    this.#target = target;
  }

  /** See {@linkcode SnapshotWriter.offset}. */
  get offset(): number {
    return this.#target.temporary.offset + this.#filled - CHUNK_HEADER_BYTES;
  }

  /** See {@linkcode SnapshotWriter.write}. */
  write(chunk: Uint8Array, at?: number): Promise<boolean> {
    return this.#enqueue(async () => {
      if (this.#refusal !== undefined) throw this.#refusal;
      const known = this.offset - (at ?? this.offset);
      if (known < 0) return false;
      await this.#guard(() => this.#take(chunk.subarray(known)));
      return true;
    });
  }

  /** See {@linkcode SnapshotWriter.commit}. */
  commit(): Promise<void> {
    return this.#enqueue(async () => {
      if (this.#refusal !== undefined) throw this.#refusal;
      const { temporary } = this.#target;
      const footer = await this.#guard(async () => {
        await this.#flush();
        return { bytes: temporary.offset, ...await temporary.finish() };
      });
      temporary.close();
      try {
        await this.#target.publish(footer);
      } catch (error) {
        throw await this.#drop(error);
      }
      this.#end();
    });
  }

  /** See {@linkcode SnapshotWriter.abort}. */
  abort(): Promise<void> {
    return this.#enqueue(async () => {
      if (this.#refusal !== undefined) return;
      this.#target.temporary.close();
      const discarded = this.#target.discard();
      this.#end();
      await discarded;
    });
  }

  /** See {@linkcode SnapshotWriter.suspend}. */
  suspend(): Promise<void> {
    if (!this.#target.isResumable) return this.abort();
    return this.#enqueue(async () => {
      if (this.#refusal !== undefined) return;
      await this.#guard(async () => {
        await this.#flush();
        // If this sync fails, the file is discarded, because a later sync could
        // succeed despite lost data (H44).
        await this.#target.temporary.sync();
      });
      this.#target.temporary.close();
      this.#end();
    });
  }

  async #take(data: Uint8Array): Promise<void> {
    for (let at = 0; at < data.length;) {
      const room = this.#chunk.length - this.#filled;
      const part = data.subarray(at, at + room);
      this.#chunk.set(part, this.#filled);
      this.#filled += part.length;
      at += part.length;
      if (this.#filled === this.#chunk.length) await this.#flush();
    }
  }

  async #flush(): Promise<void> {
    if (this.#filled === CHUNK_HEADER_BYTES) return;
    const chunk = this.#chunk.subarray(0, this.#filled);
    await this.#target.temporary.add(chunk);
    this.#filled = CHUNK_HEADER_BYTES;
  }

  /** Runs `work`. Discards the temporary file if `work` fails. */
  async #guard<T>(work: () => Promise<T>): Promise<T> {
    try {
      return await work();
    } catch (error) {
      this.#target.temporary.close();
      throw await this.#drop(error);
    }
  }

  /**
   * Discards the closed temporary file and returns the error for the caller.
   * Does not retry, because a second flush could succeed although data is lost
   * (H44).
   */
  async #drop(cause: unknown): Promise<Error> {
    const error = isRaftError(cause)
      ? cause
      : snapshotFailed(this.#target.path, cause);
    const discarded = this.#target.discard();
    this.#end(error);
    await discarded;
    return error;
  }

  #end(refusal: Error = endedError(this.#target.path)): void {
    this.#refusal = refusal;
    this.#target.end();
  }
}

function endedError(path: string): RangeError {
  return new RangeError(
    `Cannot write to the snapshot "${path}": it was already committed, suspended or aborted`,
  );
}
