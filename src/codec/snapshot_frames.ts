/**
 * Frames with checksums, for the library's own snapshots.
 *
 * A frame is `length (u32) · checksum (u32) · payload`, big endian. The payload
 * is one CBOR array that starts with a number or a name. The checksum is the
 * CRC-32 of the payload, with the frame's position in the stream as the seed,
 * so it detects lost, duplicated, swapped and truncated frames as well as
 * flipped bits (H65). A stream can be split into chunks of any size.
 *
 * @module
 */
import { crc32 } from "./checksum.ts";
import { decodeCbor, encodeCborBorrowed } from "./cbor.ts";
import { joinBytes, viewOf } from "../util/bytes.ts";
import { actionError, RaftError } from "../contracts/errors.ts";

/** Size of the largest chunk that {@linkcode frameChunks} yields. */
export const SNAPSHOT_CHUNK_BYTES: number = 256 * 1024;

/** Size of the content at which a writer starts the next frame. */
export const FRAME_TARGET_BYTES: number = 128 * 1024;

/**
 * Maximum length of a payload. It is sufficient for an almost full frame plus
 * one item of 10 MiB.
 */
export const MAX_FRAME_BYTES: number = 11 * 1024 * 1024;

const HEADER_BYTES = 8;
const EMPTY_HEADER = new Uint8Array(HEADER_BYTES);

/** Writes the frames of one stream and counts them. */
export class SnapshotFrameWriter {
  #ordinal = 0;

  /** Returns the next frame with this content. */
  frame(content: readonly unknown[]): Uint8Array {
    return this.encodedFrame(encodeCborBorrowed(content, Infinity));
  }

  /**
   * Returns the next frame for content that is already encoded. The
   * concatenated `parts` must be one CBOR array.
   */
  encodedFrame(...parts: readonly Uint8Array[]): Uint8Array {
    const frame = joinBytes([EMPTY_HEADER, ...parts]);
    const payload = frame.subarray(HEADER_BYTES);
    if (payload.length > MAX_FRAME_BYTES) {
      throw new RaftError(
        "tooLarge",
        `Cannot write a snapshot frame: it has ${payload.length} bytes, ` +
          `expected at most ${MAX_FRAME_BYTES}`,
      );
    }
    const header = viewOf(frame);
    header.setUint32(0, payload.length);
    header.setUint32(4, crc32(payload, this.#ordinal));
    this.#ordinal += 1;
    return frame;
  }
}

/** Splits frames that are too long for a chunk. */
export function* frameChunks(
  frames: Iterable<Uint8Array>,
): Generator<Uint8Array, void, undefined> {
  for (const frame of frames) {
    for (let from = 0; from < frame.length; from += SNAPSHOT_CHUNK_BYTES) {
      yield frame.subarray(from, from + SNAPSHOT_CHUNK_BYTES);
    }
  }
}

/**
 * Reads frames from chunks of any size. Holds at most one chunk and one frame
 * in memory, regardless of the length that a frame declares (H132).
 */
export class SnapshotFrameReader {
  readonly #source: AsyncIterator<Uint8Array>;
  /** The unread part of the last chunk. */
  #unread: Uint8Array = new Uint8Array(0);
  #ordinal = 0;

  /** Reads from `chunks`. Requests a chunk only when it needs one. */
  constructor(chunks: AsyncIterable<Uint8Array>) {
    this.#source = chunks[Symbol.asyncIterator]();
  }

  /**
   * Returns the content of the next frame. Its byte fields are views of the
   * frame.
   *
   * @throws {RaftError} `corrupt` if the frame is missing or damaged.
   */
  async next(): Promise<readonly unknown[]> {
    const header = viewOf(await this.#take(HEADER_BYTES));
    const length = header.getUint32(0);
    if (length > MAX_FRAME_BYTES) {
      throw corruptFrame(
        this.#ordinal,
        `it declares ${length} bytes, expected at most ${MAX_FRAME_BYTES}`,
      );
    }
    const payload = await this.#take(length);
    const content = openFrame(payload, header.getUint32(4), this.#ordinal);
    this.#ordinal += 1;
    return content;
  }

  /**
   * Returns the next `length` bytes in a new buffer, for data outside the frames.
   * Returns fewer bytes if the stream ends first.
   */
  async read(length: number): Promise<Uint8Array> {
    const taken = new Uint8Array(length);
    let filled = 0;
    while (filled < length && (this.#unread.length > 0 || await this.#pull())) {
      const part = this.#unread.subarray(0, length - filled);
      taken.set(part, filled);
      filled += part.length;
      this.#unread = this.#unread.subarray(part.length);
    }
    return taken.subarray(0, filled);
  }

  /** Yields all bytes after the frames that were read. */
  async *rest(): AsyncGenerator<Uint8Array, void, undefined> {
    while (this.#unread.length > 0 || await this.#pull()) {
      const chunk = this.#unread;
      this.#unread = new Uint8Array(0);
      yield chunk;
    }
  }

  /**
   * Checks that the stream ends here.
   *
   * @throws {RaftError} `corrupt` if more bytes follow.
   */
  async end(): Promise<void> {
    if (this.#unread.length > 0 || await this.#pull()) {
      const reason = "there are bytes after its last frame";
      throw actionError("corrupt", "Cannot read a snapshot", reason);
    }
  }

  /** Closes the source. Call this when you have finished reading. */
  async close(): Promise<void> {
    await this.#source.return?.();
  }

  /** Returns exactly `length` bytes in a new buffer. */
  async #take(length: number): Promise<Uint8Array> {
    const taken = await this.read(length);
    if (taken.length === length) return taken;
    throw corruptFrame(
      this.#ordinal,
      `the stream ends after ${taken.length} of ${length} bytes`,
    );
  }

  /** Waits for a non-empty chunk. Returns `false` at the end. */
  async #pull(): Promise<boolean> {
    while (this.#unread.length === 0) {
      const { done, value } = await this.#source.next();
      if (done === true) {
        return false;
      }
      this.#unread = value;
    }
    return true;
  }
}

/** Verifies the checksum of a payload, then decodes it. */
function openFrame(
  payload: Uint8Array,
  wanted: number,
  ordinal: number,
): readonly unknown[] {
  const checksum = crc32(payload, ordinal);
  if (checksum !== wanted) {
    throw corruptFrame(
      ordinal,
      `its checksum is ${checksum}, expected ${wanted}`,
    );
  }
  let content: unknown;
  try {
    content = decodeCbor(payload);
  } catch (cause) {
    throw corruptFrame(ordinal, "it is not valid CBOR", cause);
  }
  if (!Array.isArray(content)) {
    throw corruptFrame(ordinal, "it is not an array");
  }
  return content;
}

function corruptFrame(
  ordinal: number,
  what: string,
  cause?: unknown,
): RaftError {
  const reason = `frame ${ordinal}: ${what}`;
  return actionError("corrupt", "Cannot read a snapshot", reason, { cause });
}
