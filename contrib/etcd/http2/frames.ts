/**
 * Reads and writes the frames of HTTP/2 connections.
 *
 * @module
 */
import type { Duplex } from "node:stream";
import { joinBytes, scheduler, Slab, viewOf } from "../internal.ts";
import { ByteBuffer } from "./byte_buffer.ts";

/** The types of frames. */
export const FRAME = {
  data: 0,
  headers: 1,
  priority: 2,
  reset: 3,
  settings: 4,
  push: 5,
  ping: 6,
  goaway: 7,
  window: 8,
  continuation: 9,
} as const;
/** The flags of frames. */
export const FLAG = {
  endStream: 0x1,
  ack: 0x1,
  endHeaders: 0x4,
  padded: 0x8,
  priority: 0x20,
} as const;
/** Error codes of RFC 9113, section 7. */
export const ERROR = {
  none: 0,
  protocol: 1,
  flowControl: 3,
  streamClosed: 5,
  frameSize: 6,
  refused: 7,
  cancel: 8,
  compression: 9,
  calm: 11,
} as const;

const PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES = 9;
/** Maximum length of a frame in both directions. */
export const MAX_FRAME_BYTES: number = 16_384;
const MAX_HEADER_BLOCK = 65_536;
/**
 * High-water mark of the socket. Progress is visible only when a whole write
 * completes, so writes must be small enough for a slow client to receive within
 * the time limit of a `Budget`.
 */
const MAX_UNSENT_BYTES = 256 * 1024;
/** If the peer leaves more than this many bytes unread, the connection ends. */
const MAX_UNREAD_BYTES = 16 * MAX_UNSENT_BYTES;
/** Units of work after which the socket yields to the event loop. */
const MAX_WORK = 500;
/** The basic cost of a HEADERS frame. That of other frames is 1. */
const HEADERS_WORK = 10;
/** Bytes that cost one more unit. DATA is exempt, since it is not parsed here. */
const BYTES_PER_WORK = 64;
/** Grace period for the peer to read GOAWAY before the socket is destroyed. */
const LINGER_MS = 1_000;
/** Short writes of a connection share buffers, because a new one is expensive. */
const SLAB_SIZES = { maxBytes: 8_192, maxShared: 2_048 } as const;
const NOTHING = new Uint8Array();

/** The reason why a connection ends. */
export class Http2Error extends Error {
  override readonly name = "Http2Error";
  /** The error code of RFC 9113, section 7. */
  readonly code: number;

  constructor(code: number, message: string) {
    super(message);
    this.code = code;
  }
}

/** A received frame. */
export interface Http2Frame {
  readonly type: number;
  readonly flags: number;
  /** The id of the call. 0 means the whole connection. */
  readonly id: number;
  /** The content without padding. Headers are always complete. */
  readonly content: Uint8Array;
  /** The length of the content with padding. */
  readonly length: number;
}

/** A frame to send. */
interface OutgoingFrame {
  readonly type: number;
  readonly flags?: number;
  readonly id?: number;
  readonly content: Uint8Array;
}

/** Limits the memory that slow peers tie up. */
export interface Budget {
  /** Charges bytes to an owner. Calls `end` if the owner must give them up. */
  add(owner: object, bytes: number, end: () => void): void;
  /** Releases `bytes` of an owner, by default all of them. */
  remove(owner: object, bytes?: number): void;
}

/** A rate limit for the frames of a peer. */
export interface Pace {
  /** Units of work between two pauses. A small frame costs 1, HEADERS 10. */
  readonly maxWork: number;
  /** Calls `resume` after a pause. */
  wait(resume: () => void): void;
}

/** The callbacks of a {@linkcode FrameSocket}. */
export interface FrameHandler {
  /** Handles a frame. An exception ends the connection. */
  receive(frame: Http2Frame): void;
  /** See {@linkcode Http2Options.pace}. */
  pace(): Pace | undefined;
  /** The socket may accept more data. */
  resume(): void;
  /** Called if the peer breaks the protocol, before the connection ends. */
  fail(error: Http2Error): void;
}

/** Reads and writes frames on a socket. */
export class FrameSocket {
  readonly #socket: Duplex;
  readonly #handler: FrameHandler;
  readonly #waiting: Budget | undefined;
  readonly #slab = new Slab(SLAB_SIZES);
  readonly #schedule = scheduler();
  /** Received bytes that were not handled yet. */
  #rest: Uint8Array = NOTHING;
  #hasPreface = false;
  #work = 0;
  #hasSettings = false;
  /** Bytes of incomplete frames and headers charged to `#waiting`. */
  #incompleteBytes = 0;
  /** Headers whose block continues in the next frame. */
  #unfinished: { first: Http2Frame; block: ByteBuffer } | undefined;
  /** Frames for the next write. */
  #output: OutgoingFrame[] = [];
  #outputBytes = 0;
  /** Callbacks of the frames in `#output`, see `write`. */
  #sent: (() => void)[] = [];
  #isScheduled = false;

  /** Takes over a connected socket. */
  constructor(
    socket: Duplex,
    { handler, waiting }: {
      readonly handler: FrameHandler;
      /** See {@linkcode Http2Options.waiting}. */
      readonly waiting: Budget | undefined;
    },
  ) {
    this.#socket = socket;
    this.#handler = handler;
    this.#waiting = waiting;
    socket.on("data", (chunk: Uint8Array) => this.#receive(chunk));
    socket.on("drain", () => handler.resume());
    socket.once("end", () => socket.end());
    socket.once("close", () => {
      waiting?.remove(socket);
      waiting?.remove(this);
    });
  }

  /** True while the socket holds too much data to accept more. */
  get isFull(): boolean {
    return this.#unsentBytes > MAX_UNSENT_BYTES;
  }

  get #unsentBytes(): number {
    return this.#socket.writableLength + this.#outputBytes;
  }

  /**
   * Adds a frame to the next write. Calls `sent` when the socket has a copy of
   * the content.
   */
  write(frame: OutgoingFrame, sent?: () => void): void {
    this.#output.push(frame);
    this.#outputBytes += FRAME_HEAD_BYTES + frame.content.length;
    if (sent !== undefined) this.#sent.push(sent);
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    this.#schedule(() => this.flush());
  }

  /**
   * Writes all frames together. Without this call, they are written at the end of
   * the current turn of the event loop.
   */
  flush(): void {
    this.#isScheduled = false;
    if (this.#outputBytes === 0) return;
    const bytes = this.#slab.allocate(this.#outputBytes);
    let at = 0;
    const view = viewOf(bytes);
    for (const { content, flags = 0, id = 0, type } of this.#output) {
      view.setUint32(at, content.length << 8 | type);
      view.setUint8(at + 4, flags);
      view.setUint32(at + 5, id);
      bytes.set(content, at + FRAME_HEAD_BYTES);
      at += FRAME_HEAD_BYTES + content.length;
    }
    this.#output = [];
    this.#outputBytes = 0;
    for (const sent of this.#sent.splice(0)) sent();
    const socket = this.#socket;
    if (socket.destroyed || !socket.writable) return;
    this.#waiting?.add(socket, bytes.length, () => socket.destroy());
    const sent = () => this.#waiting?.remove(socket, bytes.length);
    // The socket emits "drain" only after its buffer was full. Otherwise,
    // continue immediately.
    if (socket.write(bytes, sent)) this.#handler.resume();
  }

  /** Closes the socket after all frames were sent. */
  end(): void {
    this.flush();
    this.#socket.end();
  }

  #receive(chunk: Uint8Array): void {
    if (!this.#socket.writable) return;
    // Views of a plain array are much cheaper than those of a `Buffer`.
    const bytes = new Uint8Array(chunk.buffer, chunk.byteOffset, chunk.length);
    this.#rest = this.#rest.length > 0 ? joinBytes([this.#rest, bytes]) : bytes;
    this.#handle();
  }

  /**
   * Handles the received frames. After `MAX_WORK`, pauses the socket and
   * resumes in a later turn of the event loop.
   */
  #handle(): void {
    const socket = this.#socket;
    if (!socket.writable) {
      socket.resume();
      return;
    }
    try {
      const isDone = this.#readFrames();
      this.#handler.resume();
      if (isDone) {
        this.#countIncomplete();
        socket.resume();
        return;
      }
      socket.pause();
      this.#work = 0;
      const next = () => this.#handle();
      const pace = this.#handler.pace();
      if (pace === undefined) this.#schedule(next);
      else pace.wait(next);
    } catch (error) {
      this.#handler.fail(
        error instanceof Http2Error
          ? error
          : new Http2Error(ERROR.protocol, String(error)),
      );
      this.end();
      socket.resume();
      // If the socket were closed with unread data, the peer could lose the
      // error code.
      const timer = setTimeout(() => socket.destroy(), LINGER_MS);
      socket.once("close", () => clearTimeout(timer));
    }
  }

  /**
   * Handles complete frames. Returns false if some of them must wait for the next
   * turn.
   */
  #readFrames(): boolean {
    if (!this.#hasPreface && !this.#readPreface()) return true;
    const bytes = this.#rest;
    const view = viewOf(bytes);
    let at = 0;
    // A rate-limited peer must not avoid its pauses by sending small chunks.
    if (this.#handler.pace() === undefined) this.#work = 0;
    while (bytes.length - at >= FRAME_HEAD_BYTES && !this.#socket.destroyed) {
      const length = view.getUint32(at) >>> 8;
      const type = view.getUint8(at + 3);
      if (!this.#hasSettings && type !== FRAME.settings) {
        throw new Http2Error(
          ERROR.protocol,
          "The peer does not use HTTP/2",
        );
      }
      this.#hasSettings = true;
      if (length > MAX_FRAME_BYTES) {
        throw new Http2Error(ERROR.frameSize, "A frame is too long");
      }
      const end = at + FRAME_HEAD_BYTES + length;
      if (end > bytes.length) break;
      if (this.#work >= (this.#handler.pace()?.maxWork ?? MAX_WORK)) {
        this.#rest = bytes.subarray(at);
        return false;
      }
      this.#work += type === FRAME.headers ? HEADERS_WORK : 1;
      // Stop if the peer does not read the responses that its frames cause.
      if (this.#unsentBytes > MAX_UNREAD_BYTES) {
        throw new Http2Error(
          ERROR.calm,
          "The peer does not read its responses",
        );
      }
      const id = view.getUint32(at + 5) & 0x7fff_ffff;
      const content = bytes.subarray(at + FRAME_HEAD_BYTES, end);
      this.#complete({
        type,
        flags: view.getUint8(at + 4),
        id,
        content,
        length,
      });
      at = end;
    }
    // Copy the rest, so that the whole chunk does not stay in memory.
    this.#rest = at < bytes.length ? bytes.slice(at) : NOTHING;
    return true;
  }

  /** Limits the time in which the peer must complete a frame or its headers. */
  #countIncomplete(): void {
    const { length } = this.#rest;
    const bytes = length + (this.#unfinished?.block.length ?? 0);
    if (length === 0 && this.#unfinished === undefined) return;
    const more = bytes - this.#incompleteBytes;
    this.#waiting?.add(this, more, () => this.#socket.destroy());
    this.#incompleteBytes = bytes;
  }

  /** Returns false if the preface is incomplete. */
  #readPreface(): boolean {
    const bytes = this.#rest;
    if (bytes.length < PREFACE.length) return false;
    if (String.fromCharCode(...bytes.subarray(0, PREFACE.length)) !== PREFACE) {
      throw new Http2Error(ERROR.protocol, "The client does not use HTTP/2");
    }
    this.#hasPreface = true;
    this.#rest = bytes.subarray(PREFACE.length);
    return true;
  }

  /** Removes padding and joins the parts of headers. */
  #complete(frame: Http2Frame): void {
    const { flags, id, type } = frame;
    const open = this.#unfinished;
    const isNext = type === FRAME.continuation && open?.first.id === id;
    if (open !== undefined && !isNext) {
      throw new Http2Error(ERROR.protocol, "The headers are incomplete");
    }
    let { content } = frame;
    const isHead = type === FRAME.headers;
    if (isHead || type === FRAME.data) content = withoutPadding(flags, content);
    const isWhole = (flags & FLAG.endHeaders) !== 0;
    if (!isNext && (!isHead || isWhole)) {
      return this.#deliver({ ...frame, content });
    }
    const headers = open ?? { first: frame, block: new ByteBuffer() };
    headers.block.add(content);
    if (headers.block.length > MAX_HEADER_BLOCK) {
      throw new Http2Error(ERROR.calm, "The headers are too long");
    }
    this.#unfinished = isWhole ? undefined : headers;
    if (!isWhole) return;
    this.#deliver({ ...headers.first, content: headers.block.take() });
  }

  #deliver(frame: Http2Frame): void {
    this.#waiting?.remove(this);
    this.#incompleteBytes = 0;
    if (frame.type !== FRAME.data) {
      this.#work += Math.floor(frame.content.length / BYTES_PER_WORK);
    }
    this.#handler.receive(frame);
  }
}

function withoutPadding(flags: number, content: Uint8Array): Uint8Array {
  if ((flags & FLAG.padded) === 0) return content;
  const padding = content[0] ?? 0;
  if (padding >= content.length) {
    throw new Http2Error(ERROR.protocol, "The padding is too long");
  }
  return content.subarray(1, content.length - padding);
}
