/**
 * Writes the temporary file of a snapshot: a file that grows chunk by chunk and is
 * ignored until it is complete.
 *
 * @module
 */
import { crc32Range } from "../../../src/codec/checksum.ts";
import { isSameBytes } from "../../../src/util/bytes.ts";
import {
  type FileHandle,
  readFully,
  type WalFileSystem,
  writeFullyLater,
} from "../../node/file_system.ts";
import { headerSeed } from "../format.ts";
import {
  CHUNK_HEADER_BYTES,
  encodeSnapshotFooter,
  sealChunk,
} from "./format.ts";
import type { FileCheck } from "../../node/file_guard.ts";
import { ChunkReader } from "./chunk_reader.ts";

/**
 * Bytes written between syncs. A single large sync would delay the flushes of
 * the log for a long time.
 */
const SYNC_STEP_BYTES = 1 << 20;

/** The location of a temporary file and its header. */
export interface TemporaryPlace {
  readonly fileSystem: WalFileSystem;
  readonly path: string;
  readonly header: Uint8Array;
}

/** How much of a temporary file is written. */
interface WritePosition {
  /** Offset in the file for the next chunk. */
  position: number;
  /** Number of data bytes so far. */
  offset: number;
  /** CRC-32 of all data so far. */
  checksum: number;
}

/** An incomplete snapshot file. The caller must `close` it after any error. */
export class TemporaryFile {
  readonly #fileSystem: WalFileSystem;
  readonly #file: FileHandle;
  readonly #confirm: FileCheck | undefined;
  readonly #seed: number;
  readonly #at: WritePosition;
  #unsyncedBytes = 0;

  private constructor(
    place: TemporaryPlace,
    file: FileHandle,
    at: WritePosition,
  ) {
    this.#fileSystem = place.fileSystem;
    this.#file = file;
    this.#confirm = place.fileSystem.pin?.(place.path);
    this.#seed = headerSeed(place.header);
    this.#at = at;
  }

  /** Creates a new file. Errors of the file system pass through. */
  static async begin(place: TemporaryPlace): Promise<TemporaryFile> {
    const { fileSystem, header, path } = place;
    const file = fileSystem.open(path, "create");
    try {
      const at = { position: header.length, offset: 0, checksum: 0 };
      const temporary = new TemporaryFile(place, file, at);
      await writeFullyLater(fileSystem, file, header, 0);
      return temporary;
    } catch (error) {
      fileSystem.close(file);
      throw error;
    }
  }

  /**
   * Continues an existing file after its last valid chunk. All chunks are
   * verified, because some may have been lost in a power failure.
   *
   * @returns `undefined` if the file is the temporary file of another snapshot.
   */
  static async resume(
    place: TemporaryPlace,
  ): Promise<TemporaryFile | undefined> {
    const { fileSystem, header, path } = place;
    const file = fileSystem.open(path, "update");
    try {
      const found = new Uint8Array(header.length);
      if (isSameBytes(await readFully(fileSystem, file, found, 0), header)) {
        const start = { position: header.length, seed: headerSeed(header) };
        const reader = new ChunkReader(fileSystem, file, start);
        await reader.verifyChunks();
        const { checksum, offset, position } = reader;
        fileSystem.truncate(file, position);
        return new TemporaryFile(place, file, { position, offset, checksum });
      }
    } catch (error) {
      fileSystem.close(file);
      throw error;
    }
    fileSystem.close(file);
    return undefined;
  }

  /** Number of data bytes in the file. */
  get offset(): number {
    return this.#at.offset;
  }

  /**
   * Appends a chunk, given as room for the header followed by the data. The
   * buffer must not change until the promise resolves.
   */
  async add(chunk: Uint8Array): Promise<void> {
    const at = this.#at;
    sealChunk(chunk, this.#seed, at.offset);
    await writeFullyLater(this.#fileSystem, this.#file, chunk, at.position);
    const { length } = chunk;
    at.position += length;
    at.offset += length - CHUNK_HEADER_BYTES;
    at.checksum = crc32Range(chunk, CHUNK_HEADER_BYTES, length, at.checksum);
    this.#unsyncedBytes += length;
    if (this.#unsyncedBytes >= SYNC_STEP_BYTES) await this.sync();
  }

  /** Writes the footer and syncs the file. */
  async finish(): Promise<{ readonly checksum: number }> {
    const { checksum: sum, offset, position } = this.#at;
    const footer = { bytes: offset, checksum: sum };
    const bytes = encodeSnapshotFooter(footer, this.#seed);
    await writeFullyLater(this.#fileSystem, this.#file, bytes, position);
    await this.sync();
    try {
      this.#confirm?.();
    } catch (cause) {
      // The writer reports a plain `Error` as `snapshotFailed`, which fails
      // only this snapshot. It would pass on the check's `storageFailed`
      // unchanged.
      throw new Error("The snapshot's temporary file was removed or replaced", {
        cause,
      });
    }
    return { checksum: sum };
  }

  /**
   * Makes the written data durable. Must not be retried after a failure (H44).
   */
  async sync(): Promise<void> {
    this.#unsyncedBytes = 0;
    await this.#fileSystem.sync(this.#file);
  }

  /**
   * Closes the file. Must not be called twice. Ignores errors, because the data
   * is either synced or discarded by now.
   */
  close(): void {
    try {
      this.#fileSystem.close(this.#file);
    } catch {
      // The file handle is released even after an error.
    }
  }
}
