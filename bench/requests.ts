/**
 * Connections to the key-value servers for the load generator. They send
 * prepared bytes and parse only the necessary parts of a response.
 *
 * @module
 */
import { encodeFrame } from "../examples/kv/etcd/protobuf.ts";
import { concat, connect, fail, type Socket } from "./sockets.ts";

/**
 * The protocols: `/kv/{key}` of the key-value server, and the API of etcd with
 * gRPC or with its JSON gateway.
 */
export type Api = "kv" | "grpc" | "json";

/** A request. `stale` is a read that asks only the connected member. */
export type Kind = "write" | "read" | "stale";

/** A connection to one member. */
export interface Connection {
  /** Sends a request. Resolves with false if the server refused it. */
  send(kind: Kind, key: string): Promise<boolean>;
}

/** Number of characters of each key. */
export const KEY_LENGTH = 17;

/** A request without its key. */
interface Template {
  readonly bytes: Uint8Array;
  readonly keyAt: number;
}
type Templates = Readonly<Record<Kind, Template>>;

const encoder = new TextEncoder();
/** Decodes each byte as one character. */
const decoder = new TextDecoder("latin1");

/** Opens a connection for requests with values of `valueBytes` bytes. */
export async function openConnection(
  api: Api,
  port: number,
  valueBytes: number,
): Promise<Connection> {
  const value = "v".repeat(valueBytes);
  const connection = api === "grpc"
    ? new GrpcConnection(value)
    : new HttpConnection(api, value);
  const socket = await connect(port, (bytes) => connection.receive(bytes));
  connection.start(socket);
  return connection;
}

/** An HTTP/1.1 connection with one request in flight. */
class HttpConnection implements Connection {
  readonly #templates: Templates;
  readonly #encodeKey: (key: string) => string;
  #socket: Socket | undefined;
  #done: (isOk: boolean) => void = () => {};
  /** The received part of an incomplete head. */
  #head = new Uint8Array();
  /** Number of bytes that are missing in the current response. */
  #missing = 0;
  #isOk = false;

  constructor(api: "kv" | "json", value: string) {
    this.#templates = api === "kv" ? kvTemplates(value) : jsonTemplates(value);
    this.#encodeKey = api === "kv" ? (key) => key : btoa;
  }

  start(socket: Socket): void {
    this.#socket = socket;
  }

  send(kind: Kind, key: string): Promise<boolean> {
    const { bytes, keyAt } = this.#templates[kind];
    encoder.encodeInto(this.#encodeKey(key), bytes.subarray(keyAt));
    return new Promise((done) => {
      this.#done = done;
      this.#socket?.write(bytes);
    });
  }

  receive(bytes: Uint8Array): void {
    if (this.#missing > 0) this.#missing -= bytes.length;
    else {
      const received = joined(this.#head, bytes);
      const head = headOf(received);
      if (head === undefined) {
        this.#head = received.slice();
        return;
      }
      this.#head = new Uint8Array();
      this.#isOk = head.startsWith("HTTP/1.1 200");
      this.#missing = head.length + contentLength(head) - received.length;
    }
    if (this.#missing === 0) this.#done(this.#isOk);
  }
}

/** Returns `rest` and `bytes` together. Copies them only if there is a rest. */
function joined(rest: Uint8Array, bytes: Uint8Array): Uint8Array {
  return rest.length === 0 ? bytes : concat([rest, bytes]);
}

const CR = 13;

/** Returns the head of a response with the empty line, if it is complete. */
function headOf(bytes: Uint8Array): string | undefined {
  for (let at = 0; at + 4 <= bytes.length; at++) {
    if (bytes[at] === CR && bytes[at + 2] === CR) {
      return decoder.decode(bytes.subarray(0, at + 4));
    }
  }
  return undefined;
}

function contentLength(head: string): number {
  const field = /content-length: *(\d+)/i.exec(head);
  if (field !== null) return Number(field[1]);
  return fail(new Error("Cannot read a response: it has no content-length"));
}

/** Stands for the key while a template is prepared. */
const KEY = "K".repeat(KEY_LENGTH);

function kvTemplates(value: string): Templates {
  const template = (method: string, query: string, body: string) =>
    httpTemplate(`${method} /kv/${KEY}${query}`, body, KEY);
  return {
    write: template("PUT", "", value),
    read: template("GET", "", ""),
    stale: template("GET", "?consistency=stale", ""),
  };
}

function jsonTemplates(value: string): Templates {
  const key = btoa(KEY);
  const template = (method: string, body: object) =>
    httpTemplate(`POST /v3/kv/${method}`, JSON.stringify(body), key);
  return {
    write: template("put", { key, value: btoa(value) }),
    read: template("range", { key }),
    stale: template("range", { key, serializable: true }),
  };
}

function httpTemplate(start: string, body: string, key: string): Template {
  const length = body === "" ? "" : `content-length: ${body.length}\r\n`;
  const text = `${start} HTTP/1.1\r\nhost: 127.0.0.1\r\n${length}\r\n${body}`;
  return { bytes: encoder.encode(text), keyAt: text.indexOf(key) };
}

/** Types of HTTP/2 frames. */
const DATA = 0;
const HEADERS = 1;
const RST_STREAM = 3;
const SETTINGS = 4;
const PING = 6;
const GOAWAY = 7;
const WINDOW_UPDATE = 8;
/** Flags of HTTP/2 frames. */
const END_STREAM = 1;
const ACK = 1;
const END_HEADERS = 4;
const FRAME_HEAD = 9;
/** Position of the stream's id in a frame. */
const STREAM_AT = 5;
const MAX_WINDOW = 2 ** 31 - 1;
const DEFAULT_WINDOW = 65_535;

interface GrpcCall {
  readonly done: (isOk: boolean) => void;
  /** True if the response has a message. A refusal has none. */
  hasMessage: boolean;
}

/**
 * An HTTP/2 connection for gRPC. It can have many calls in flight if their
 * requests are small: it does not wait for the server's flow control.
 */
class GrpcConnection implements Connection {
  readonly #templates: Templates;
  readonly #calls = new Map<number, GrpcCall>();
  #socket: Socket | undefined;
  #stream = -1;
  /** The received part of an incomplete frame. */
  #rest = new Uint8Array();

  constructor(value: string) {
    const key = encoder.encode(KEY);
    const read = { key };
    const stale = { key, serializable: true };
    this.#templates = {
      write: grpcTemplate(
        "Put",
        encodeFrame("PutRequest", { key, value: encoder.encode(value) }),
      ),
      read: grpcTemplate("Range", encodeFrame("RangeRequest", read)),
      stale: grpcTemplate("Range", encodeFrame("RangeRequest", stale)),
    };
  }

  start(socket: Socket): void {
    this.#socket = socket;
    const initialWindow = new Uint8Array([0, 4, ...uint32(MAX_WINDOW)]);
    const more = uint32(MAX_WINDOW - DEFAULT_WINDOW);
    socket.write(concat([
      encoder.encode("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
      frame(SETTINGS, 0, initialWindow),
      frame(WINDOW_UPDATE, 0, more),
    ]));
  }

  send(kind: Kind, key: string): Promise<boolean> {
    const { bytes, keyAt } = this.#templates[kind];
    const request = bytes.slice();
    encoder.encodeInto(key, request.subarray(keyAt));
    const stream = this.#stream += 2;
    const view = new DataView(request.buffer);
    view.setUint32(STREAM_AT, stream);
    const dataAt = FRAME_HEAD + (view.getUint32(0) >>> 8);
    view.setUint32(dataAt + STREAM_AT, stream);
    return new Promise((done) => {
      this.#calls.set(stream, { done, hasMessage: false });
      this.#socket?.write(request);
    });
  }

  receive(bytes: Uint8Array): void {
    const received = joined(this.#rest, bytes);
    const view = new DataView(received.buffer, received.byteOffset);
    let at = 0;
    while (at + FRAME_HEAD <= received.length) {
      const end = at + FRAME_HEAD + (view.getUint32(at) >>> 8);
      if (end > received.length) break;
      const [type = 0, flags = 0] = received.subarray(at + 3);
      const content = received.subarray(at + FRAME_HEAD, end);
      this.#handle(type, flags, view.getUint32(at + STREAM_AT), content);
      at = end;
    }
    this.#rest = received.slice(at);
  }

  #handle(type: number, flags: number, id: number, content: Uint8Array): void {
    const call = this.#calls.get(id);
    if (call !== undefined) {
      call.hasMessage ||= type === DATA && content.length > 0;
      const isOver = (flags & END_STREAM) !== 0 &&
        (type === DATA || type === HEADERS);
      if (!isOver && type !== RST_STREAM) return;
      this.#calls.delete(id);
      call.done(isOver && call.hasMessage);
    } else if (type === GOAWAY) {
      fail(new Error("Cannot measure: the server closes the connection"));
    } else if ((type === SETTINGS || type === PING) && (flags & ACK) === 0) {
      const answer = type === PING ? content.slice() : new Uint8Array();
      this.#socket?.write(frame(type, ACK, answer));
    }
  }
}

function grpcTemplate(method: string, message: Uint8Array): Template {
  const fields = Object.entries({
    ":method": "POST",
    ":scheme": "http",
    ":path": `/etcdserverpb.KV/${method}`,
    ":authority": "127.0.0.1",
    "content-type": "application/grpc",
    "te": "trailers",
  });
  // Send each header as plain text, without the header table of HTTP/2.
  const text = fields.map((field) =>
    `\0${field.map((part) => String.fromCharCode(part.length) + part).join("")}`
  ).join("");
  const bytes = concat([
    frame(HEADERS, END_HEADERS, encoder.encode(text)),
    frame(DATA, END_STREAM, message),
  ]);
  return { bytes, keyAt: decoder.decode(bytes).indexOf(KEY) };
}

/** Returns a frame that belongs to the connection, not to one call. */
function frame(type: number, flags: number, content: Uint8Array): Uint8Array {
  const [, ...length] = uint32(content.length);
  return concat([
    new Uint8Array([...length, type, flags, ...uint32(0)]),
    content,
  ]);
}

function uint32(value: number): Uint8Array {
  const bytes = new Uint8Array(4);
  new DataView(bytes.buffer).setUint32(0, value);
  return bytes;
}
