/**
 * The server side of HTTP/2 connections (RFC 9113), for gRPC.
 *
 * With `node:http2`, reads lose over a fifth of their rate. This module sends
 * all frames that are ready at the same time with one write.
 *
 * @module
 */
import type { Duplex } from "node:stream";
import {
  type Budget,
  ERROR,
  FLAG,
  FRAME,
  FrameSocket,
  Http2Error,
  type Http2Frame,
  MAX_FRAME_BYTES,
  type Pace,
} from "./frames.ts";
import {
  HeaderDecoder,
  type HeaderField,
  type Headers,
  toHeaders,
} from "./hpack.ts";
import {
  findViolation,
  type Http2Violation,
  priorityBytes,
  readSetting,
  readUint31,
  SETTING,
  type StreamState,
} from "./rules.ts";

const NOTHING = new Uint8Array();
const CONNECTION_WINDOW = 2 ** 30;
const DEFAULT_WINDOW = 65_535;
/** Approximate memory that a received frame needs besides its content. */
const RECEIVED_FRAME_BYTES = 256;
/**
 * A connection with more stream errors is closed. Its owner does not see
 * malformed requests, so the owner's limits cannot count them.
 */
const MAX_STREAM_ERRORS = 16;
/** Header block prefix that sets the size of the HPACK dynamic table to 0. */
const NO_TABLE = 0x20;
/**
 * Delay between consecutive PING acknowledgements. To estimate the bandwidth,
 * gRPC for Go pings whenever it receives data, unless its last ping is still
 * unanswered. Immediate responses would double the system calls of short calls.
 */
const PING_INTERVAL_MS = 50;

/** Receives what the peer sends in a call. */
export interface CallHandler {
  /**
   * Receives part of the body. Its flow-control credit is returned to the peer
   * when the promise resolves.
   */
  data(bytes: Uint8Array): Promise<void> | void;
  /** The body is complete. */
  end(): void;
  /** The call is over. The peer may have cancelled it. */
  close(): void;
}

/** A part of a response. */
interface MessagePart {
  readonly type: number;
  readonly flags: number;
  readonly bytes: Uint8Array;
  /** How many of the bytes were sent. */
  at: number;
  /** Whether flow control or a full socket has delayed this part. */
  isHeld?: boolean;
  readonly sent?: (() => void) | undefined;
}

/** Settings of an {@linkcode Http2Connection}. */
export interface Http2Options {
  /** Called for each request. Its exceptions end the connection. */
  readonly open: (call: Http2Call, headers: Headers) => CallHandler;
  /** Called if the connection ends because of an error. */
  readonly failed?: (error: Http2Error) => void;
  /** Maximum number of calls that a client may open at the same time. */
  readonly maxCalls: number;
  /** The receive window of each call, in bytes. */
  readonly window: number;
  /** Maximum memory for the content that the handlers have not read. */
  readonly maxReceived: number;
  /**
   * Limits the memory for responses that the clients have not read. All
   * connections of a server share this object. Default: no limit.
   */
  readonly held?: Budget;
  /**
   * Limits the memory and time spent on unread output and incomplete frames, by
   * closing the connections that have waited longest. Shared by all connections
   * of a server. Default: no limits.
   */
  readonly waiting?: Budget;
  /** Returns the peer's current rate limit, if it has one. */
  readonly pace?: () => Pace | undefined;
}

/** One request and its response. */
export class Http2Call {
  readonly #connection: Http2Connection;
  readonly id: number;
  handler: CallHandler | undefined;
  /** The send window, relative to the initial window. */
  credit = 0;
  readonly parts: MessagePart[] = [];
  /** True if the peer has sent everything. */
  isReceived = false;
  /** The remaining receive window. */
  allowance: number;
  /** Bytes of the request that its `content-length` still promises. */
  promised: number | undefined;
  /** Bytes that the handler has read since the last window update. */
  read = 0;
  /** Memory for the content that the handler may still hold. */
  received = 0;

  /** Use {@linkcode Http2Connection} to create a call. */
  constructor(
    connection: Http2Connection,
    { id, window }: { readonly id: number; readonly window: number },
  ) {
    this.#connection = connection;
    this.id = id;
    this.allowance = window;
  }

  /** Sends encoded headers. With `isLast`, they end the response. */
  sendHeaders(bytes: Uint8Array, isLast: boolean): void {
    const flags = FLAG.endHeaders | (isLast ? FLAG.endStream : 0);
    this.#connection.send(this, { type: FRAME.headers, flags, bytes, at: 0 });
  }

  /**
   * Sends data. Resolves when the socket has taken it, or the call is over. The
   * caller may then reuse the bytes.
   */
  sendData(bytes: Uint8Array): Promise<void> {
    return new Promise((sent) => {
      this.#connection.send(this, {
        type: FRAME.data,
        flags: 0,
        bytes,
        at: 0,
        sent,
      });
    });
  }

  /** gRPC clients report `ERROR.calm` as RESOURCE_EXHAUSTED. */
  cancel(code: number = ERROR.cancel): void {
    this.#connection.cancel(this, code);
  }
}

/** The connection of a client. */
export class Http2Connection {
  readonly #frames: FrameSocket;
  readonly #options: Http2Options;
  readonly #decoder = new HeaderDecoder();
  readonly #calls = new Map<number, Http2Call>();
  /** Calls blocked by flow control or a full socket. */
  readonly #blocked = new Set<Http2Call>();
  /**
   * True if some blocked calls wait for the socket or for the window of the
   * connection.
   */
  #isStalled = false;
  #window = DEFAULT_WINDOW;
  /** The initial window of the calls. */
  #callWindow = DEFAULT_WINDOW;
  /** The latest stream id. Clients use odd ids. */
  #lastId = -1;
  /**
   * The highest id that this side has reset. A list of the ids would grow
   * without limit, so late frames are tolerated on all lower streams.
   */
  #lastResetId = 0;
  #streamErrors = 0;
  /** Memory for the received content of all open calls. */
  #received = 0;
  /** Bytes since the last update of the connection's window. */
  #read = 0;
  #isClosing = false;
  /** True if the peer has set the size of the header table since the last headers. */
  #hasNewTableSize = false;
  /** Runs for `PING_INTERVAL_MS` after the response to a ping. */
  #pingTimer: ReturnType<typeof setTimeout> | undefined;
  /** Payload of the ping to acknowledge when `#pingTimer` fires. */
  #ping: Uint8Array | undefined;

  /** Takes over a connected socket. The caller handles its errors. */
  constructor(socket: Duplex, options: Http2Options) {
    this.#options = options;
    this.#frames = new FrameSocket(socket, {
      waiting: options.waiting,
      handler: {
        receive: (frame) => this.#receive(frame),
        pace: () => options.pace?.(),
        resume: () => this.#resume(),
        fail: (error) => {
          this.#sendGoaway(error.code);
          options.failed?.(error);
          this.#closeCalls();
        },
      },
    });
    socket.once("close", () => {
      clearTimeout(this.#pingTimer);
      this.#closeCalls();
    });
    const settings = new Uint8Array(12);
    const view = new DataView(settings.buffer);
    view.setUint16(0, SETTING.maxCalls);
    view.setUint32(2, options.maxCalls);
    view.setUint16(6, SETTING.initialWindow);
    view.setUint32(8, options.window);
    this.#frames.write({ type: FRAME.settings, content: settings });
    this.#grant(0, CONNECTION_WINDOW - DEFAULT_WINDOW);
  }

  /** Refuses new calls, and closes the connection after the open ones. */
  close(): void {
    if (this.#isClosing) return;
    this.#isClosing = true;
    this.#sendGoaway(ERROR.none);
    this.#endIfDone();
  }

  /**
   * Sends a part of a call. If the server buffers too many responses, it
   * cancels the calls that have been stalled longest.
   */
  send(call: Http2Call, part: MessagePart): void {
    if (this.#calls.get(call.id) !== call) return part.sent?.();
    call.parts.push(part);
    this.#pump(call);
    if (call.parts.at(-1) !== part) return;
    part.isHeld = true;
    this.#options.held?.add(
      call,
      part.bytes.length,
      () => call.cancel(ERROR.calm),
    );
  }

  /** Call {@linkcode Http2Call.cancel} instead. */
  cancel(call: Http2Call, code: number): void {
    if (this.#calls.get(call.id) === call) {
      this.#reset(call.id, code);
      this.#remove(call);
    }
  }

  /** Sends as much of a call as the peer and the socket accept. */
  #pump(call: Http2Call): void {
    for (let part = call.parts[0]; part !== undefined; part = call.parts[0]) {
      const { bytes, flags, sent, type } = part;
      const left = bytes.length - part.at;
      const isData = type === FRAME.data;
      const window = this.#sendWindow(call);
      const room = isData && left > 0 ? Math.min(this.#window, window) : left;
      if (isData && (room <= 0 && left > 0 || this.#frames.isFull)) {
        this.#blocked.add(call);
        if (window > 0 || left === 0) this.#isStalled = true;
        return;
      }
      const length = Math.min(left, room, MAX_FRAME_BYTES);
      let chunk = length === bytes.length
        ? bytes
        : bytes.subarray(part.at, part.at + length);
      if (type === FRAME.headers && this.#hasNewTableSize) {
        // The next headers must begin with the new size (RFC 9113, section
        // 4.3.1). This side never uses the table.
        this.#hasNewTableSize = false;
        chunk = new Uint8Array([NO_TABLE, ...chunk]);
      }
      part.at += length;
      const isWhole = part.at === bytes.length;
      this.#frames.write(
        { type, flags: isWhole ? flags : 0, id: call.id, content: chunk },
        isWhole ? sent : undefined,
      );
      if (isData) {
        this.#window -= length;
        call.credit -= length;
      }
      if (!isWhole) continue;
      call.parts.shift();
      if (part.isHeld) this.#options.held?.remove(call, bytes.length);
      if ((flags & FLAG.endStream) !== 0) return this.#finish(call);
    }
    this.#blocked.delete(call);
  }

  /** Continues the calls that wait for the socket or the connection's window. */
  #resume(): void {
    if (!this.#isStalled) return;
    this.#isStalled = false;
    // The calls take turns, so a long response does not delay the others.
    for (const call of [...this.#blocked]) {
      if (this.#window <= 0 || this.#frames.isFull) {
        this.#isStalled = true;
        return;
      }
      this.#blocked.delete(call);
      this.#pump(call);
    }
  }

  /** Ends a call after the last headers of its response. */
  #finish(call: Http2Call): void {
    // Without this reset, the client would have to send its whole request,
    // although the call is over.
    if (!call.isReceived) this.#reset(call.id, ERROR.none);
    this.#remove(call);
  }

  #remove(call: Http2Call): void {
    this.#calls.delete(call.id);
    this.#blocked.delete(call);
    this.#forgetReceived(call, call.received);
    this.#options.held?.remove(call);
    for (const { sent } of call.parts.splice(0)) sent?.();
    call.handler?.close();
    this.#endIfDone();
  }

  #forgetReceived(call: Http2Call, bytes: number): void {
    this.#received -= bytes;
    call.received -= bytes;
  }

  #endIfDone(): void {
    if (!this.#isClosing || this.#calls.size > 0) return;
    this.#frames.end();
  }

  #closeCalls(): void {
    this.#isClosing = true;
    for (const call of [...this.#calls.values()]) this.#remove(call);
  }

  #receive(frame: Http2Frame): void {
    const { content, flags, id, length, type } = frame;
    // Even a frame that is dropped changes the state of the connection.
    if (type === FRAME.data) this.#countRead(length);
    const fields = type === FRAME.headers ? this.#decode(frame) : [];
    const call = this.#calls.get(id);
    const state = this.#stateOf(id, call);
    const promised = call === undefined ? contentLength(fields) : call.promised;
    const violation = findViolation(frame, {
      state,
      fields,
      promised,
      receiveWindow: call?.allowance ?? Infinity,
      sendWindow: id === 0 ? this.#window : this.#sendWindow(call),
    });
    if (violation !== undefined) return this.#refuse(id, violation);
    if (id === 0) return this.#receiveControl(frame);
    if (type === FRAME.headers && state === "idle") {
      return this.#open(frame, toHeaders(fields), promised);
    }
    if (call === undefined) return;
    switch (type) {
      case FRAME.headers:
        // These are trailers, which gRPC does not use in requests.
        if ((flags & FLAG.endStream) !== 0) this.#receivedAll(call);
        return;
      case FRAME.data:
        return this.#receiveData(call, frame);
      case FRAME.reset:
        return this.#remove(call);
      case FRAME.window:
        call.credit += readUint31(content);
        return this.#pump(call);
    }
  }

  #decode({ content, flags }: Http2Frame): HeaderField[] {
    try {
      return this.#decoder.decode(content.subarray(priorityBytes(flags)));
    } catch (cause) {
      throw new Http2Error(ERROR.compression, String(cause));
    }
  }

  #stateOf(id: number, call: Http2Call | undefined): StreamState {
    if (call !== undefined) return call.isReceived ? "ended" : "open";
    if (id === 0) return "connection";
    if (id > this.#lastId || id % 2 === 0) return "idle";
    return id > this.#lastResetId ? "ended" : "reset";
  }

  #sendWindow(call: Http2Call | undefined): number {
    return call === undefined ? 0 : this.#callWindow + call.credit;
  }

  /** Ends the stream or the connection in which the peer has broken a rule. */
  #refuse(id: number, { code, reason, scope }: Http2Violation): void {
    if (scope === "connection" || id === 0) throw new Http2Error(code, reason);
    this.#streamErrors += 1;
    if (this.#streamErrors > MAX_STREAM_ERRORS) {
      throw new Http2Error(ERROR.calm, `Too many errors. ${reason}`);
    }
    const call = this.#calls.get(id);
    if (this.#stateOf(id, call) !== "reset") this.#reset(id, code);
    if (call !== undefined) this.#remove(call);
  }

  /** Handles a frame of stream 0. */
  #receiveControl({ content, flags, type }: Http2Frame): void {
    const isAck = (flags & FLAG.ack) !== 0;
    switch (type) {
      case FRAME.settings:
        if (!isAck) this.#receiveSettings(content);
        return;
      case FRAME.ping:
        if (!isAck) this.#receivePing(new Uint8Array(content));
        return;
      case FRAME.window:
        this.#window += readUint31(content);
    }
  }

  #open(
    { content, flags, id }: Http2Frame,
    headers: Headers,
    promised: number | undefined,
  ): void {
    const { maxCalls, open, window } = this.#options;
    if (this.#isClosing || this.#calls.size >= maxCalls) {
      return this.#reset(id, ERROR.refused);
    }
    const call = new Http2Call(this, { id, window });
    this.#lastId = id;
    this.#calls.set(id, call);
    call.promised = promised;
    // Set this first, so that an immediate response needs no reset.
    call.isReceived = (flags & FLAG.endStream) !== 0;
    call.received = content.length + RECEIVED_FRAME_BYTES;
    this.#received += call.received;
    const handler = open(call, headers);
    if (this.#calls.get(id) !== call) return handler.close();
    call.handler = handler;
    if (call.isReceived) this.#receivedAll(call);
  }

  #receivedAll(call: Http2Call): void {
    // Ignore the end of a request if the handler has refused the request.
    if (this.#calls.get(call.id) !== call) return;
    call.isReceived = true;
    call.handler?.end();
  }

  /** Returns the credit for a DATA frame to the window of the connection. */
  #countRead(length: number): void {
    this.#read += length;
    if (this.#read < CONNECTION_WINDOW / 2) return;
    this.#grant(0, this.#read);
    this.#read = 0;
  }

  #receiveData(
    call: Http2Call,
    { content, flags, id, length }: Http2Frame,
  ): void {
    call.allowance -= length;
    if (call.promised !== undefined) call.promised -= content.length;
    const size = length + RECEIVED_FRAME_BYTES;
    this.#received += size;
    call.received += size;
    if (this.#received > this.#options.maxReceived) {
      throw new Http2Error(ERROR.calm, "The requests are too long");
    }
    const taken = call.handler?.data(content);
    if (taken !== undefined) {
      void taken.then(() => {
        if (this.#calls.get(id) !== call) return;
        this.#forgetReceived(call, size);
        call.read += length;
        // Batch window updates, because each costs a write.
        if (call.isReceived || call.read < call.allowance) return;
        call.allowance += call.read;
        this.#grant(id, call.read);
        call.read = 0;
      });
    }
    if ((flags & FLAG.endStream) !== 0) this.#receivedAll(call);
  }

  #receivePing(content: Uint8Array): void {
    // Queue at most one ping, so that a peer cannot exhaust memory.
    this.#answerPing();
    this.#ping = content;
    if (this.#pingTimer === undefined) this.#answerPing();
  }

  #answerPing(): void {
    const content = this.#ping;
    if (content === undefined) return;
    this.#ping = undefined;
    this.#frames.write({ type: FRAME.ping, flags: FLAG.ack, content });
    this.#pingTimer ??= setTimeout(() => {
      this.#pingTimer = undefined;
      this.#answerPing();
    }, PING_INTERVAL_MS);
  }

  #receiveSettings(content: Uint8Array): void {
    this.#hasNewTableSize ||=
      readSetting(content, SETTING.tableSize).length > 0;
    for (const window of readSetting(content, SETTING.initialWindow)) {
      if (window > this.#callWindow) this.#isStalled = true;
      this.#callWindow = window;
    }
    this.#frames.write({
      type: FRAME.settings,
      flags: FLAG.ack,
      content: NOTHING,
    });
  }

  /** Lets the peer send more data. */
  #grant(id: number, bytes: number): void {
    this.#frames.write({ type: FRAME.window, id, content: integer(bytes) });
  }

  #reset(id: number, code: number): void {
    // A request that is refused has no call, but uses up its id.
    this.#lastId = Math.max(this.#lastId, id);
    this.#lastResetId = Math.max(this.#lastResetId, id);
    this.#frames.write({ type: FRAME.reset, id, content: integer(code) });
  }

  #sendGoaway(code: number): void {
    const content = new Uint8Array(8);
    content.set(integer(Math.max(this.#lastId, 0)));
    content.set(integer(code), 4);
    this.#frames.write({ type: FRAME.goaway, content });
  }

  /** Writes the pending frames now, and not at the end of the turn. */
  flush(): void {
    this.#frames.flush();
  }
}

/** Returns `NaN` if the header is repeated, which matches no body. */
function contentLength(fields: readonly HeaderField[]): number | undefined {
  const found = fields.filter(([name]) => name === "content-length");
  if (found.length === 0) return undefined;
  return Number(found.map(([, value]) => value).join());
}

function integer(value: number): Uint8Array {
  const bytes = new Uint8Array(4);
  new DataView(bytes.buffer).setUint32(0, value);
  return bytes;
}
