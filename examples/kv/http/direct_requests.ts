/**
 * Handles the most common requests directly on their connections. For a small
 * request, `node:http` needs several times as much processor time.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { STATUS_CODES } from "node:http";
import type { Socket } from "node:net";
import type { Connections, OutgoingResponse } from "./connections.ts";
import {
  badRequest,
  type Content,
  contentOf,
  isContent,
  type Reply,
} from "./replies.ts";

/** Options of {@linkcode DirectRequests}. */
export interface DirectRequestsOptions {
  readonly connections: Connections;
  /** Milliseconds after which an idle connection is closed. */
  readonly idleMs: number;
  /** Handles a request, like a `FetchHandler`. */
  fetch(request: Request, env: DirectEnv): Reply | Promise<Reply>;
  /**
   * Takes over a connection for good. Its next "data" event contains the
   * beginning of the first request that has no response yet.
   */
  takeOver(socket: Socket): unknown;
}

/** Everything but the method of a request. It is a `RequestEnv`. */
export interface DirectEnv {
  readonly incoming: {
    readonly url: string;
    readonly headers: Readonly<Record<string, string>>;
    readonly socket: Socket;
  };
  readonly body: Uint8Array;
  reserve(bytes: number): boolean;
}

/** A request that has arrived completely. */
interface DirectRequest {
  /** Only its method is valid; see {@linkcode REQUESTS}. */
  readonly request: Request;
  readonly url: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array;
  /** Length of the request with its head, in bytes. */
  readonly length: number;
}

/** The headers of a request. */
interface Fields {
  readonly headers: Readonly<Record<string, string>>;
  /** Length of the body, in bytes. */
  readonly bodyBytes: number;
}

/**
 * The start line of a request for one key, a transaction or a batch. These
 * requests and their responses are short.
 */
const START =
  /^(GET|PUT|POST|DELETE) ((?:\/groups\/\d+)?\/(?:kv\/|txn|batch)[!"$-[\]-~]*) HTTP\/1\.1\r\n/;
const NAME = /^[\w!#$%&'*+.^`|~-]+$/;
const VALUE = /^[\t -~]*$/;
const HOST = /^[\w.:[\]-]+$/;
const LENGTH = /^\d{1,6}$/;
/** `node:http` must handle these headers. Browsers send the last two. */
const UNUSUAL: ReadonlySet<string> = new Set([
  "expect",
  "trailer",
  "transfer-encoding",
  "upgrade",
  "origin",
  "sec-fetch-site",
]);
/**
 * A standard request for each method. The handlers get everything else from the
 * {@linkcode DirectEnv}.
 */
const REQUESTS: ReadonlyMap<string, Request> = new Map(
  ["GET", "PUT", "POST", "DELETE"].map((method) => [
    method,
    new Request("http://localhost/", { method }),
  ]),
);
/** Maximum length of a start line with its headers. */
const MAX_HEAD_BYTES = 8 << 10;
/** Maximum length of a body. */
const MAX_BODY_BYTES = 64 << 10;
/**
 * Maximum number of bytes that a connection may buffer for pipelined requests.
 * Above this limit, the server closes the connection. Only Bun reaches the
 * limit, because it reads more data each time the socket resumes. Deno and Node
 * stop reading much earlier.
 */
const MAX_PIPELINED_BYTES = 4 << 20;
/**
 * A request body is a view into a read buffer, and keeps that buffer in memory.
 * So the server copies the body if the buffer is longer than
 * `2 * body.length + SLACK_BYTES`.
 */
const SLACK_BYTES = Buffer.poolSize;
/** Maximum length of all incomplete requests together. */
const MAX_HELD_BYTES = 16 << 20;
/** Maximum number of entries in `recent`. */
const MAX_RECENT = 256;
/** How long a connection may wait for a complete request. */
const WAIT_MS = 1_000;
const NO_BYTES = Buffer.alloc(0);
const LINE_END = "\r\n";
const HEAD_END = "\r\n\r\n";
/** The first line of a response, for each status. */
const STATUS_LINES: ReadonlyMap<number, string> = new Map(
  Object.entries(STATUS_CODES).map((
    [status, text],
  ) => [Number(status), `HTTP/1.1 ${status} ${text}${LINE_END}`]),
);
/** The final header lines of a response that closes the connection. */
const CLOSING_END = `connection: close${HEAD_END}`;

/**
 * Handles short requests that use only the common parts of HTTP/1.1. Each
 * connection begins here. When a request of another kind arrives, `takeOver`
 * gets the connection.
 */
export class DirectRequests {
  readonly options: DirectRequestsOptions;
  /** The final header lines of a response that keeps the connection open. */
  readonly keepingEnd: string;
  /** Length of all incomplete requests. */
  heldBytes = 0;

  /** Creates an instance without connections. */
  constructor(options: DirectRequestsOptions) {
    this.options = options;
    const seconds = Math.floor(options.idleMs / 1_000);
    this.keepingEnd =
      `connection: keep-alive${LINE_END}keep-alive: timeout=${seconds}${HEAD_END}`;
  }

  /** Serves a new connection. */
  accept(socket: Socket): void {
    new DirectConnection(this, socket);
  }
}

/** A connection, with the state of its current response. */
class DirectConnection implements OutgoingResponse {
  readonly req: { readonly socket: Socket; readonly complete: true };
  headersSent = false;
  readonly #shared: DirectRequests;
  readonly #socket: Socket;
  /** The parts of an incomplete request. */
  #held: Buffer[] = [];
  #heldBytes = 0;
  /** Number of bytes to wait for before the request is parsed again. */
  #wantedBytes = 0;
  /** Limits the wait for the first request, or for the rest of a request. */
  #timer: ReturnType<typeof setTimeout> | undefined;
  #isRunning = false;
  /** True if the connection closes after the response. */
  #isLast = false;

  constructor(shared: DirectRequests, socket: Socket) {
    this.#shared = shared;
    this.#socket = socket;
    this.req = { socket, complete: true };
    this.#timer = setTimeout(this.#leave, WAIT_MS);
    socket.on("data", this.#receive);
    socket.on("end", this.#end);
    socket.once("close", () => {
      this.#release();
      this.#stopTimer();
    });
    // A "close" event follows each error.
    socket.on("error", () => {});
  }

  /** The response is written as a whole. */
  get writableEnded(): boolean {
    return this.headersSent;
  }

  setHeader(_name: "connection", _value: "close"): void {
    this.#isLast = true;
  }

  readonly #receive = (chunk: Buffer): void => {
    // The client has sent another request before it got the response.
    if (this.#isRunning) return this.#putBack(chunk);
    // The connection is closing.
    if (this.#isLast) return;
    if (this.#heldBytes + chunk.length < this.#wantedBytes) {
      this.#hold(chunk);
      return this.#wait();
    }
    const received = this.#release(chunk);
    const request = readRequest(received);
    if (typeof request === "object") {
      this.#stopTimer();
      this.#wantedBytes = 0;
      if (received.length > request.length) {
        this.#putBack(received.subarray(request.length));
      }
      void this.#respond(request);
      return;
    }
    this.#hold(received);
    if (request === undefined) return this.#leave();
    this.#wantedBytes = request;
    this.#wait();
  };

  async #respond(
    { body, headers, request, url }: DirectRequest,
  ): Promise<void> {
    const { connections, fetch } = this.#shared.options;
    this.#isRunning = true;
    this.headersSent = false;
    if (!connections.begin(this)) return;
    let content: Content;
    try {
      const reply = await fetch(request, {
        incoming: { url, headers, socket: this.#socket },
        body,
        reserve: this.#reserve,
      });
      content = isContent(reply) ? reply : await contentOf(reply);
    } catch (error) {
      content = badRequest(error);
    }
    this.#send(content);
  }

  readonly #reserve = (bytes: number): boolean =>
    this.#shared.options.connections.reserve(this, bytes);

  #send({ body, headers, status }: Content): void {
    let head = STATUS_LINES.get(status) ?? `HTTP/1.1 ${status} \r\n`;
    for (const name of Object.keys(headers)) {
      head += `${name}: ${headers[name]}\r\n`;
    }
    head += dateLine(Date.now());
    head += this.#isLast ? CLOSING_END : this.#shared.keepingEnd;
    this.headersSent = true;
    if (body instanceof Uint8Array) {
      this.#socket.write(joined(head, body), this.#sent);
    } else {
      const text = body ?? "";
      // For ASCII text, Latin-1 gives the same bytes as UTF-8 and is faster.
      // The body is ASCII if it has as many bytes as characters. Only the
      // `location` header of a redirect can contain other characters.
      const isAscii = headers["content-length"] === `${text.length}` &&
        headers.location === undefined;
      this.#socket.write(head + text, isAscii ? "latin1" : "utf8", this.#sent);
    }
  }

  readonly #sent = (): void => {
    this.#isRunning = false;
    this.#shared.options.connections.end(this);
    if (this.#isLast) this.#socket.destroySoon();
    else if (this.#socket.isPaused()) this.#socket.resume();
  };

  /** Returns bytes to the stream until the current response is sent. */
  #putBack(bytes: Buffer): void {
    this.#socket.pause();
    this.#socket.unshift(bytes);
    if (this.#socket.readableLength > MAX_PIPELINED_BYTES) {
      this.#socket.destroy();
    }
  }

  /** Waits for the rest of a request. */
  #wait(): void {
    const { heldBytes, options } = this.#shared;
    options.connections.keep(this.#socket);
    if (heldBytes > MAX_HELD_BYTES) this.#leave();
    else this.#timer ??= setTimeout(this.#leave, WAIT_MS);
  }

  #hold(bytes: Buffer): void {
    this.#held.push(bytes);
    this.#heldBytes += bytes.length;
    this.#shared.heldBytes += bytes.length;
  }

  /** Empties `#held`. Returns its parts and then `last` as one buffer. */
  #release(last: Buffer = NO_BYTES): Buffer {
    if (this.#heldBytes === 0) return last;
    const bytes = Buffer.concat([...this.#held, last]);
    this.#shared.heldBytes -= this.#heldBytes;
    this.#held = [];
    this.#heldBytes = 0;
    return bytes;
  }

  #stopTimer(): void {
    if (this.#timer === undefined) return;
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  /** The client sends nothing more. */
  readonly #end = (): void => {
    if (this.#isRunning) this.#isLast = true;
    else this.#socket.destroySoon();
  };

  readonly #leave = (): void => {
    const received = this.#release();
    this.#stopTimer();
    this.#socket.off("data", this.#receive);
    this.#socket.off("end", this.#end);
    this.#shared.options.takeOver(this.#socket);
    // Pass the bytes on directly. If `unshift` returned them to the stream, the
    // parser of `node:http` could receive later bytes first on Deno.
    if (received.length > 0) this.#socket.emit("data", received);
  };
}

/** Copies the head and the body of a response into one buffer. */
function joined(head: string, body: Uint8Array): Buffer {
  const bytes = Buffer.allocUnsafe(head.length + body.length);
  // The head is ASCII. On Deno, `Buffer.write` is faster for UTF-8 than for
  // Latin-1.
  bytes.write(head, "utf8");
  bytes.set(body, head.length);
  return bytes;
}

/**
 * The parsed headers of recent requests. The key is the text of the headers,
 * because most clients send the same headers with each request.
 */
const recent = new Map<string, Fields>();

/**
 * Reads the request at the beginning of `bytes`. If the request is incomplete,
 * returns the number of bytes that it needs at least. If `node:http` must
 * handle the request, returns `undefined`.
 */
function readRequest(bytes: Buffer): DirectRequest | number | undefined {
  const text = bytes.toString("latin1", 0, MAX_HEAD_BYTES + HEAD_END.length);
  const headEnd = text.indexOf(HEAD_END);
  if (headEnd < 0) {
    return bytes.length > MAX_HEAD_BYTES ? undefined : bytes.length + 1;
  }
  const start = START.exec(text);
  const request = REQUESTS.get(start?.[1] ?? "");
  if (start === null || request === undefined) return undefined;
  const fields = recent.get(text.slice(start[0].length, headEnd)) ??
    // Decode the headers again. Otherwise, they would keep `text` in memory.
    readFields(bytes.toString("latin1", start[0].length, headEnd));
  if (fields === undefined) return undefined;
  const bodyStart = headEnd + HEAD_END.length;
  const length = bodyStart + fields.bodyBytes;
  if (length > bytes.length) return length;
  const body = bodyOf(bytes, bodyStart, fields.bodyBytes);
  const url = start[2] ?? "";
  return { request, url, headers: fields.headers, body, length };
}

/** Returns the request body: `length` bytes, starting at offset `start`. */
function bodyOf(bytes: Buffer, start: number, length: number): Uint8Array {
  if (length === 0) return NO_BYTES;
  const { buffer, byteOffset } = bytes;
  const body = new Uint8Array(buffer, byteOffset + start, length);
  // Copy a small body. Otherwise, the body would keep a much larger buffer in
  // memory.
  return buffer.byteLength > 2 * length + SLACK_BYTES ? body.slice() : body;
}

/** Parses headers. Returns `undefined` if there is an unusual one. */
function readFields(text: string): Fields | undefined {
  const headers: Record<string, string> = {};
  for (const field of text.split(LINE_END)) {
    const colon = field.indexOf(":");
    const name = field.slice(0, Math.max(colon, 0)).toLowerCase();
    const value = field.slice(colon + 1);
    const isUsual = NAME.test(name) && VALUE.test(value) &&
      !UNUSUAL.has(name) && !(name in headers);
    if (!isUsual) return undefined;
    headers[name] = value.trim();
  }
  const { connection = "keep-alive", host = "" } = headers;
  const bodyBytes = headers["content-length"] ?? "0";
  const isUsual = LENGTH.test(bodyBytes) &&
    Number(bodyBytes) <= MAX_BODY_BYTES && isUsualHost(host) &&
    connection.toLowerCase() === "keep-alive";
  if (!isUsual) return undefined;
  const fields = { headers, bodyBytes: Number(bodyBytes) };
  if (recent.size === MAX_RECENT) recent.clear();
  recent.set(text, fields);
  return fields;
}

/** Returns true for a valid `Host` header in its usual form. */
function isUsualHost(host: string): boolean {
  const url = `http://${host}`;
  return HOST.test(host) && URL.canParse(url) &&
    new URL(url).hostname === host.toLowerCase().replace(/:\d+$/, "");
}

let date = "";
let dateSecond = 0;

/** Returns the header `Date`. Formats the time only once per second. */
function dateLine(now: number): string {
  const second = Math.floor(now / 1_000);
  if (second !== dateSecond) date = `date: ${new Date(now).toUTCString()}\r\n`;
  dateSecond = second;
  return date;
}
