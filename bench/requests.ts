/**
 * Connections to the key-value servers for the load generator. They send
 * prepared bytes and parse only the necessary parts of a response.
 *
 * @module
 */
import { concat, connect, fail, type Socket } from "./sockets.ts";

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
  port: number,
  valueBytes: number,
): Promise<Connection> {
  const connection = new HttpConnection("v".repeat(valueBytes));
  const socket = await connect(port, (bytes) => connection.receive(bytes));
  connection.start(socket);
  return connection;
}

/** An HTTP/1.1 connection with one request in flight. */
class HttpConnection implements Connection {
  readonly #templates: Templates;
  #socket: Socket | undefined;
  #done: (isOk: boolean) => void = () => {};
  /** The received part of an incomplete head. */
  #head = new Uint8Array();
  /** Number of bytes that are missing in the current response. */
  #missing = 0;
  #isOk = false;

  constructor(value: string) {
    this.#templates = kvTemplates(value);
  }

  start(socket: Socket): void {
    this.#socket = socket;
  }

  send(kind: Kind, key: string): Promise<boolean> {
    const { bytes, keyAt } = this.#templates[kind];
    encoder.encodeInto(key, bytes.subarray(keyAt));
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
    httpTemplate(`${method} /kv/${KEY}${query}`, body);
  return {
    write: template("PUT", "", value),
    read: template("GET", "", ""),
    stale: template("GET", "?consistency=stale", ""),
  };
}

function httpTemplate(start: string, body: string): Template {
  const length = body === "" ? "" : `content-length: ${body.length}\r\n`;
  const text = `${start} HTTP/1.1\r\nhost: 127.0.0.1\r\n${length}\r\n${body}`;
  return { bytes: encoder.encode(text), keyAt: text.indexOf(KEY) };
}
