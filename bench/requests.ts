/**
 * Connections to the key-value example for the load generator. They send
 * prepared bytes and parse only the necessary parts of a response.
 *
 * @module
 */

/** A request. `stale` is a read that asks only the connected member. */
export type Kind = "write" | "read" | "stale";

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

/**
 * An HTTP/1.1 connection with one request in flight. It uses Deno's sockets,
 * which leave more CPU time to the servers than `node:net` does.
 */
export class Connection {
  readonly #socket: Deno.TcpConn;
  readonly #templates: Templates;
  readonly #buffer: Uint8Array;

  constructor(socket: Deno.TcpConn, valueBytes: number) {
    socket.setNoDelay();
    this.#socket = socket;
    this.#templates = kvTemplates("v".repeat(valueBytes));
    this.#buffer = new Uint8Array(MAX_HEAD_BYTES + valueBytes);
  }

  /** Resolves with false if the server refused the request. */
  async send(kind: Kind, key: string): Promise<boolean> {
    const { bytes, keyAt } = this.#templates[kind];
    encoder.encodeInto(key, bytes.subarray(keyAt));
    for (let sent = 0; sent < bytes.length;) {
      sent += await this.#socket.write(bytes.subarray(sent));
    }
    for (let received = 0;;) {
      const count = await this.#socket.read(this.#buffer.subarray(received));
      if (!count) throw new Error("Cannot read a response: it is incomplete");
      received += count;
      const head = headOf(this.#buffer.subarray(0, received));
      if (head !== undefined && received >= head.length + contentLength(head)) {
        return head.startsWith("HTTP/1.1 200");
      }
    }
  }
}

const MAX_HEAD_BYTES = 16_384;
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
  throw new Error("Cannot read a response: it has no content-length");
}

/** Placeholder in the templates. */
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
