/**
 * Splits a byte stream into frames, and verifies their checksums. It allocates
 * memory only in proportion to the bytes that have arrived, whatever length a
 * frame declares (H132).
 *
 * @module
 */
import { isRaftError, RaftError } from "../../src/contracts/errors.ts";
import {
  FRAME_HEADER_BYTES,
  MAX_HANDSHAKE_BYTES,
  MIN_FRAME_LENGTH,
  readLength,
  verifyBody,
  verifyHeader,
} from "../../src/codec/wire.ts";
import { type ByteChannel, WRONG_PORT } from "./channel.ts";

/** A frame from a channel. */
export interface Frame {
  readonly kind: number;
  /** The CBOR item. It is valid until the next call of the reader. */
  readonly body: Uint8Array;
}

/** A memory limit that several readers share. */
export class ByteBudget {
  #left: number;
  readonly #whole: ByteBudget | undefined;

  /** @param whole A parent budget that is charged as well. */
  constructor(bytes: number, whole?: ByteBudget) {
    this.#left = bytes;
    this.#whole = whole;
  }

  /**
   * Takes bytes from the budget. Returns `false` and takes none if too few
   * remain.
   */
  take(bytes: number): boolean {
    if (bytes > this.#left || this.#whole?.take(bytes) === false) return false;
    this.#left -= bytes;
    return true;
  }

  /** Returns bytes to the budget. */
  give(bytes: number): void {
    this.#left += bytes;
    this.#whole?.give(bytes);
  }
}

/**
 * Initial buffer size for a frame that arrives in several chunks. Larger if the
 * peer has already sent a larger frame completely.
 */
const FIRST_PART_BYTES = 64 << 10;

/** Number of `isSlow` calls before a frame's transfer rate starts to count. */
const UNCOUNTED_CHECKS = 3;

const NOTHING = new Uint8Array(0);
const HTTP_SERVER = `the peer is an HTTP server. ${WRONG_PORT}`;

/** An HTTP/2 server starts with SETTINGS, which has 6 bytes for each setting. */
function isSettings(header: Uint8Array): boolean {
  const start = readLength(header, 0);
  return start < 1 << 16 && start % (6 << 8) === 4;
}

/** Names the protocol that a peer's first four bytes belong to, if it is known. */
function describeProtocol(header: Uint8Array): string | undefined {
  const start = String.fromCharCode(...header.subarray(0, 4));
  // A TLS client starts with a handshake, and a server responds with an alert.
  if (["\x16\x03", "\x15\x03"].includes(start.slice(0, 2))) {
    return "the peer uses TLS, but this host does not";
  }
  if (start === "HTTP" || isSettings(header)) return HTTP_SERVER;
  if (/^(GET |HEAD|POST|PUT |DELE|PATC|OPTI|PRI )/.test(start)) {
    return "the peer sent an HTTP request to this Raft port. A client needs the HTTP port";
  }
  return undefined;
}

/** Reads frames from one channel. */
export class FrameReader {
  /** Maximum declared length of a frame. It increases after the handshake. */
  maxBytes: number = MAX_HANDSHAKE_BYTES;
  /** May be replaced only between two frames. */
  budget: ByteBudget;
  readonly #channel: ByteChannel;
  /** The latest chunk from the channel. Bytes before `#at` are already used. */
  #chunk: Uint8Array = NOTHING;
  #at = 0;
  /** The header of the current frame. */
  readonly #header = new Uint8Array(FRAME_HEADER_BYTES);
  #headerLength = 0;
  /**
   * Buffer for a body that spans several chunks. Its size is taken from the
   * budget.
   */
  #part: Uint8Array | undefined;
  #partLength = 0;
  /** Size of the largest frame so far that arrived in several chunks. */
  #provenBytes = 0;
  /** Number of calls of `isSlow` since the current frame started. */
  #checkCount = 0;

  constructor(channel: ByteChannel, budget: ByteBudget) {
    this.#channel = channel;
    this.budget = budget;
  }

  /** True if a frame has started and is not complete. */
  get isMidFrame(): boolean {
    return this.#headerLength > 0;
  }

  /**
   * Returns true if the current frame has arrived at an average of less than
   * `leastBytes` per call, after a grace period. Call it at regular intervals.
   */
  isSlow(leastBytes: number): boolean {
    if (this.#part === undefined) return false;
    const count = ++this.#checkCount - UNCOUNTED_CHECKS;
    return this.#partLength < count * leastBytes;
  }

  /**
   * Returns the next frame if it has arrived completely.
   *
   * @throws {RaftError} `frameTooLarge` or `malformedFrame`.
   */
  poll(): Frame | undefined {
    if (!this.#pollHeader()) return undefined;
    const length = readLength(this.#header, 0) - MIN_FRAME_LENGTH;
    const available = this.#chunk.length - this.#at;
    if (this.#part === undefined && available >= length) {
      const body = this.#chunk.subarray(this.#at, this.#at += length);
      return this.#finish(body);
    }
    const part = this.#room(length, Math.min(available, length));
    const wanted = Math.min(available, length - this.#partLength);
    part.set(
      this.#chunk.subarray(this.#at, this.#at + wanted),
      this.#partLength,
    );
    this.#at += wanted;
    this.#partLength += wanted;
    if (this.#partLength < length) return undefined;
    this.dispose();
    this.#provenBytes = Math.max(this.#provenBytes, length);
    return this.#finish(part);
  }

  /** Reads the next chunk from the channel. Returns `false` at the end. */
  async fill(): Promise<boolean> {
    const chunk = await this.#channel.read();
    if (chunk === null) return false;
    this.#chunk = chunk;
    this.#at = 0;
    return true;
  }

  /** Waits for the next frame. Returns `null` at the end of the channel. */
  async next(): Promise<Frame | null> {
    for (;;) {
      const frame = this.poll();
      if (frame !== undefined) return frame;
      if (!await this.fill()) return null;
    }
  }

  /** Gives the memory of an incomplete frame back to the budget. */
  dispose(): void {
    if (this.#part === undefined) return;
    this.budget.give(this.#part.length);
    this.#part = undefined;
    this.#partLength = 0;
    this.#checkCount = 0;
  }

  #finish(body: Uint8Array): Frame {
    verifyBody(this.#header, body);
    this.#headerLength = 0;
    return { kind: this.#header[4] ?? 0, body };
  }

  #pollHeader(): boolean {
    while (this.#headerLength < FRAME_HEADER_BYTES) {
      const byte = this.#chunk[this.#at];
      if (byte === undefined) return false;
      this.#at++;
      this.#header[this.#headerLength] = byte;
      const length = this.#headerLength + 1;
      this.#checkHeader(length);
      this.#headerLength = length;
    }
    return true;
  }

  #checkHeader(length: number): void {
    try {
      // A peer with another protocol may never send a whole header.
      if (length === 4) this.#checkLength();
      if (length === FRAME_HEADER_BYTES) verifyHeader(this.#header);
    } catch (error) {
      // Only the bytes of a handshake can belong to another protocol.
      const protocol = this.maxBytes === MAX_HANDSHAKE_BYTES &&
        describeProtocol(this.#header);
      if (!protocol || !isRaftError(error)) throw error;
      throw new RaftError(error.code, `Cannot read a frame: ${protocol}`);
    }
  }

  #checkLength(): void {
    const declared = readLength(this.#header, 0);
    if (declared > this.maxBytes) {
      throw new RaftError(
        "frameTooLarge",
        `Cannot read a frame: its length is ${declared} bytes, expected at most ${this.maxBytes}`,
      );
    }
    if (declared < MIN_FRAME_LENGTH) {
      throw new RaftError(
        "malformedFrame",
        "Cannot read a frame: it is shorter than its header",
      );
    }
  }

  /** Returns a buffer with room for `more` bytes. It grows by doubling. */
  #room(length: number, more: number): Uint8Array {
    const current = this.#part ?? NOTHING;
    const needed = Math.min(length, this.#partLength + more);
    if (this.#part !== undefined && needed <= current.length) return current;
    const size = Math.min(
      length,
      Math.max(FIRST_PART_BYTES, 2 * current.length, needed, this.#provenBytes),
    );
    if (!this.budget.take(size - current.length)) {
      throw new RaftError(
        "frameTooLarge",
        "Cannot read a frame: the memory for incomplete frames is used up",
      );
    }
    const grown = new Uint8Array(size);
    grown.set(current.subarray(0, this.#partLength));
    this.#part = grown;
    return grown;
  }
}
