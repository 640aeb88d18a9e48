/**
 * A byte stream with flow control over a WebSocket. A WebSocket cannot pause
 * its peer, and on Workers it does not even say how much it has buffered, so
 * each side sends only as much as the other has granted, as in HTTP/2.
 *
 * Every message is binary: new credit for the peer in 4 bytes, big-endian,
 * followed by up to 64 KiB of data. A message with data costs the length of the
 * data plus 256. Each side starts with a credit of 16 KiB, and never has more
 * than 2 MiB. A message without data is free, and must grant at least 256. The
 * highest bit of the header is not credit: it asks the peer to return credit
 * immediately.
 *
 * @module
 */
import { isObject } from "../../src/util/is_object.ts";
import { isInstance } from "../../src/util/realm.ts";
import { readLength } from "../../src/codec/wire.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import {
  type ByteChannel,
  DialError,
  HandshakeError,
} from "../link/channel.ts";
import { withoutToken } from "./token.ts";

const HEADER_BYTES = 4;
const MAX_DATA_BYTES = 64 << 10;
/**
 * Flow-control overhead charged per message, to bound the number of tiny ones.
 */
const MESSAGE_COST = 256;
/** The initial window. It fits a handshake and an acceptor's later replies. */
const FIRST_WINDOW = 16 << 10;
/** Allows 20 MB/s with a round trip of 100 ms. */
const FULL_WINDOW = 2 << 20;
const QUICK_ACK = 2 ** 31;
/**
 * Deno's client delays messages above about 1 KiB even on an idle connection.
 * Each write therefore starts with a smaller message, which goes out at once.
 */
const UNDELAYED_BYTES = 1_000;

const CONNECTING = 0;
const OPEN = 1;
const NORMAL_CLOSURE = 1000;
const NOTHING = new Uint8Array(0);

/**
 * Size of the largest WebSocket message of the transport, in bytes. A server
 * buffers each message completely before the transport can refuse it, so give
 * it this limit if it has an option for one.
 */
export const MAX_MESSAGE_BYTES: number = HEADER_BYTES + MAX_DATA_BYTES;

/**
 * The part of the standard `WebSocket` that the transport uses. The sockets of
 * Workers and of the package `ws` have it too.
 */
export interface WebSocketLike {
  /** 0 while connecting, 1 while open, and higher afterwards. */
  readonly readyState: number;
  /** The transport sets it to `"arraybuffer"`. */
  binaryType?: string;
  /** Number of bytes that wait to be sent, if the runtime knows it. */
  readonly bufferedAmount?: number;
  /** Sends a binary message. */
  send(data: Uint8Array<ArrayBuffer>): void;
  /** Starts or completes the closing handshake. */
  close(code?: number): void;
  /** Closes the connection without waiting for the peer. */
  terminate?(): void;
  /** Adds a listener. The event of a message has the property `data`. */
  addEventListener(
    type: "open" | "message" | "close" | "error",
    listener: (event: object) => void,
  ): void;
}

/** A channel that takes over a connecting or open socket. */
export class WebSocketChannel implements ByteChannel {
  readonly remote: string;
  readonly #socket: WebSocketLike;
  /** Data that has arrived and was not read yet, the oldest first. */
  #unread: Uint8Array[] = [];
  #credit = FIRST_WINDOW;
  #peerCredit = FIRST_WINDOW;
  /** Credit that the next message grants to the peer. */
  #owed = 0;
  #window = FIRST_WINDOW;
  /** Why the socket is closed. `undefined` before that. */
  #ended: Error | undefined;
  /** True if `read` rejects instead of returning the remaining data. */
  #isDestroyed = false;
  /** True for an inbound socket until its handshake has succeeded. */
  #isUnknownPeer = true;
  /** {@linkcode QUICK_ACK} or 0. */
  #flags = 0;
  #peerNeedsQuickAck = false;
  #wakeReader: (() => void) | undefined;
  #wakeWriter: (() => void) | undefined;

  constructor(socket: WebSocketLike, remote: string) {
    this.remote = remote;
    this.#socket = socket;
    socket.binaryType = "arraybuffer";
    socket.addEventListener("open", () => {
      if (this.#ended === undefined) this.#wakeWriter?.();
      else this.#closeSocket();
    });
    socket.addEventListener("message", (event) => {
      this.#receive(Reflect.get(event, "data"));
    });
    socket.addEventListener("error", (event) => this.#end(toDialError(event)));
    socket.addEventListener("close", () => this.#end());
    if (socket.readyState > OPEN) this.#end();
  }

  /** Resolves when an outbound socket is open. Rejects if it closes before. */
  async opened(): Promise<void> {
    this.#isUnknownPeer = false;
    if (usesNagle(this.#socket)) this.#flags = QUICK_ACK;
    while (this.#mustWait()) await this.#writable();
    if (this.#ended !== undefined) throw this.#ended;
  }

  authenticated(): void {
    this.#isUnknownPeer = false;
    this.#owed += FULL_WINDOW - this.#window;
    this.#window = FULL_WINDOW;
  }

  async read(): Promise<Uint8Array | null> {
    for (;;) {
      if (this.#isDestroyed) throw this.#ended;
      const data = this.#unread.shift();
      if (data !== undefined) {
        this.#owed += data.length + MESSAGE_COST;
        if (this.#peerNeedsQuickAck || this.#owed >= this.#window / 4) {
          this.#send(NOTHING);
        }
        return data;
      }
      if (this.#ended !== undefined) return null;
      await new Promise<void>((resolve) => this.#wakeReader = resolve);
    }
  }

  async write(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length;) {
      while (this.#mustWait()) await this.#writable();
      if (this.#ended !== undefined) break;
      const limit = at === 0 && this.#flags === QUICK_ACK
        ? UNDELAYED_BYTES
        : MAX_DATA_BYTES;
      const most = Math.min(limit, this.#credit - MESSAGE_COST);
      const data = bytes.subarray(at, at + most);
      at += data.length;
      this.#credit -= data.length + MESSAGE_COST;
      this.#send(data);
    }
    if (this.#ended === undefined) return;
    throw new Error("Cannot write: the WebSocket is closed");
  }

  end(): Promise<void> {
    this.#end();
    return Promise.resolve();
  }

  destroy(): void {
    this.#isDestroyed = true;
    this.#unread = [];
    if (this.#ended !== undefined) return;
    this.#end();
    // An unknown peer could keep its socket by ignoring the close frame.
    if (this.#isUnknownPeer) this.#socket.terminate?.();
  }

  #mustWait(): boolean {
    return this.#ended === undefined &&
      (this.#credit <= MESSAGE_COST || this.#socket.readyState === CONNECTING);
  }

  #writable(): Promise<void> {
    return new Promise((resolve) => this.#wakeWriter = resolve);
  }

  #send(data: Uint8Array): void {
    if (this.#ended !== undefined) return;
    if ((this.#socket.bufferedAmount ?? 0) > 2 * FULL_WINDOW) {
      return this.#refuse("malformedFrame", "it grants credit for unsent data");
    }
    const message = new Uint8Array(HEADER_BYTES + data.length);
    new DataView(message.buffer).setUint32(0, this.#flags + this.#owed);
    message.set(data, HEADER_BYTES);
    this.#peerCredit += this.#owed;
    this.#owed = 0;
    try {
      this.#socket.send(message);
    } catch {
      // Some sockets throw if the connection has ended but "close" has not
      // fired yet.
      this.#end();
    }
  }

  #receive(content: unknown): void {
    if (this.#ended !== undefined) return;
    const message = toBytes(content);
    if (message === undefined || message.length < HEADER_BYTES) {
      return this.#refuse("malformedFrame", "it is text or has no header");
    }
    const data = message.subarray(HEADER_BYTES);
    const header = readLength(message, 0);
    const grant = header % QUICK_ACK;
    this.#peerNeedsQuickAck = header >= QUICK_ACK;
    const isUseless = data.length === 0 && grant < MESSAGE_COST;
    if (isUseless || this.#credit + grant > FULL_WINDOW) {
      return this.#refuse(
        "malformedFrame",
        `it grants an invalid credit of ${grant}`,
      );
    }
    if (data.length > 0) {
      const most = Math.min(MAX_DATA_BYTES, this.#peerCredit - MESSAGE_COST);
      if (data.length > most) {
        return this.#refuse(
          "frameTooLarge",
          `it has ${data.length} bytes, expected at most ${Math.max(0, most)}`,
        );
      }
      this.#peerCredit -= data.length + MESSAGE_COST;
      this.#unread.push(data);
      this.#wakeReader?.();
    }
    this.#credit += grant;
    this.#wakeWriter?.();
  }

  #refuse(code: "malformedFrame" | "frameTooLarge", why: string): void {
    this.#end(new RaftError(code, `Cannot read a WebSocket message: ${why}`));
    this.destroy();
    this.#socket.terminate?.();
  }

  #end(reason?: Error): void {
    if (this.#ended !== undefined) return;
    this.#ended = reason ?? new Error("The WebSocket is closed");
    // Close even if the peer closed first: Workers may leave the reply to the
    // program, and a half-closed socket keeps a Durable Object awake.
    this.#closeSocket();
    this.#wakeReader?.();
    this.#wakeWriter?.();
  }

  #closeSocket(): void {
    try {
      this.#socket.close(NORMAL_CLOSURE);
    } catch {
      // Workers throw if the socket is closed already.
    }
  }
}

/**
 * Deno's client cannot turn off Nagle's algorithm, so it holds back a message
 * until TCP has acknowledged the previous one. The peer's operating system delays
 * this by 40 ms, unless the peer sends something.
 */
function usesNagle(socket: WebSocketLike): boolean {
  return "Deno" in globalThis && socket instanceof WebSocket;
}

function toBytes(content: unknown): Uint8Array | undefined {
  if (isInstance(content, ArrayBuffer)) return new Uint8Array(content);
  if (!ArrayBuffer.isView(content)) return undefined;
  return new Uint8Array(content.buffer, content.byteOffset, content.byteLength);
}

/**
 * Sets `refused` only for a TCP-level refusal, which Bun and `ws` expose but
 * Deno and Workers do not. A 502 does not count, because a proxy may send it
 * while the peer is alive.
 */
function toDialError(event: object): Error {
  const { error, message } = event as { error?: unknown; message?: unknown };
  const reason = withoutToken(String(message || "the WebSocket failed"));
  if (/ 403\b/.test(reason)) {
    return new HandshakeError(
      `the peer has another secret, or a proxy denies access: ${reason}`,
    );
  }
  const refused = isObject(error) && error.code === "ECONNREFUSED";
  const advice = / 404\b|invalid HTTP|Parse Error/.test(reason)
    ? ". Check the port and the path in `members`: the peer accepts no WebSockets there"
    : "";
  return new DialError(reason + advice, { refused });
}
