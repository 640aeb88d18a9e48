/**
 * Reads and verifies the chunks and the footer of a snapshot file in order.
 *
 * @module
 */
import { crc32 } from "../../../src/codec/checksum.ts";
import {
  type FileHandle,
  readFully,
  type WalFileSystem,
} from "../../node/file_system.ts";
import { viewOf } from "../../../src/util/bytes.ts";
import {
  type BodyItem,
  CHUNK_BYTES,
  CHUNK_HEADER_BYTES,
  decodeBodyItem,
} from "./format.ts";

const MAX_ITEM_BYTES = CHUNK_HEADER_BYTES + CHUNK_BYTES;

/** Where to start reading. */
export interface ChunkStart {
  /** Length of the header. */
  readonly position: number;
  readonly seed: number;
}

/**
 * Reads the chunks and the footer of an open file. Holds at most one chunk in
 * memory, even if a length field is damaged (H132). Reads are asynchronous, so
 * other work can run between chunks (H74).
 */
export class ChunkReader {
  readonly #fileSystem: WalFileSystem;
  readonly #file: FileHandle;
  readonly #seed: number;
  /**
   * The shared buffer, as large as the largest item so far. Only
   * `verifyChunks` uses one.
   */
  #shared: Uint8Array | undefined;
  #position: number;
  #offset = 0;
  #checksum = 0;

  constructor(fileSystem: WalFileSystem, file: FileHandle, start: ChunkStart) {
    this.#fileSystem = fileSystem;
    this.#file = file;
    this.#seed = start.seed;
    this.#position = start.position;
  }

  /** File offset of the next item. */
  get position(): number {
    return this.#position;
  }

  /** Number of data bytes before the next item. */
  get offset(): number {
    return this.#offset;
  }

  /**
   * CRC-32 of the data before the next item. Wrong if chunks were skipped.
   */
  get checksum(): number {
    return this.#checksum;
  }

  /** Reads the next item. Advances only if the item is a chunk. */
  async next(): Promise<BodyItem> {
    const bytes = await this.#read(MAX_ITEM_BYTES);
    const item = decodeBodyItem(bytes, this.#seed, this.#offset);
    if (item.type === "chunk") {
      const { data } = item;
      this.#checksum = crc32(data, this.#checksum);
      this.#pass(data.length);
    }
    return item;
  }

  /**
   * Verifies the remaining chunks in one shared buffer, and returns the first
   * item that is not an intact chunk.
   */
  async verifyChunks(): Promise<Exclude<BodyItem, { type: "chunk" }>> {
    this.#shared = new Uint8Array(0);
    for (;;) {
      const item = await this.next();
      if (item.type !== "chunk") return item;
    }
  }

  /**
   * Skips the chunks that end at or before `offset` without reading their data.
   * If one of these chunks has a damaged length field, `next` then returns a
   * damaged item.
   */
  async skip(offset: number): Promise<void> {
    while (this.#offset < offset) {
      const bytes = await this.#read(CHUNK_HEADER_BYTES);
      if (bytes.length < CHUNK_HEADER_BYTES) return;
      const length = viewOf(bytes).getUint32(0, true);
      const isBefore = this.#offset + length <= offset;
      if (length === 0 || length > CHUNK_BYTES || !isBefore) return;
      this.#pass(length);
    }
  }

  #pass(dataBytes: number): void {
    this.#position += CHUNK_HEADER_BYTES + dataBytes;
    this.#offset += dataBytes;
  }

  /** Reads up to `most` bytes at the current position. */
  async #read(most: number): Promise<Uint8Array> {
    const left = this.#fileSystem.size(this.#file) - this.#position;
    const wanted = Math.max(0, Math.min(most, left));
    let bytes = this.#shared?.subarray(0, wanted);
    if (bytes === undefined || bytes.length < wanted) {
      bytes = new Uint8Array(wanted);
      if (this.#shared !== undefined) this.#shared = bytes;
    }
    return await readFully(this.#fileSystem, this.#file, bytes, this.#position);
  }
}
