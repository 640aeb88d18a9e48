/**
 * Sockets and an HTTP server for the baselines. They use the fastest API of
 * each runtime, so that a slow API does not make the baselines slower than the
 * library.
 *
 * @module
 */
import * as net from "node:net";
import * as tls from "node:tls";
import { serve } from "@hono/node-server";
import { joinBytes } from "../src/util/bytes.ts";

/** One end of a connection. */
export interface Socket {
  /**
   * Queues bytes. Bytes that wait for an earlier write are combined into one
   * write.
   */
  write(bytes: Uint8Array): void;
}

/** Receives data. The bytes are only valid until the function returns. */
export type Receiver = (bytes: Uint8Array) => void;

/** Responds to requests. */
export type Fetch = (request: Request) => Response | Promise<Response>;

const HOST = "127.0.0.1";
const READ_BYTES = 256 * 1024;

const onDeno = typeof Deno !== "undefined";

/**
 * Connects to a port on this host, with TLS if `credentials` are given. If
 * the other end closes the connection, the process ends with an error.
 */
export function connect(
  port: number,
  receive: Receiver,
  credentials?: tls.ConnectionOptions,
): Promise<Socket> {
  return onDeno && credentials === undefined
    ? connectDeno(port, receive)
    : connectNode(port, receive, credentials);
}

/**
 * Listens on a free port of this host, with TLS if `credentials` are given.
 * Returns the port.
 */
export function listen(
  accept: (socket: Socket) => Receiver,
  credentials?: tls.TlsOptions,
): Promise<number> {
  return onDeno && credentials === undefined
    ? Promise.resolve(listenDeno(accept))
    : listenNode(accept, credentials);
}

/** Serves HTTP on a free port of this host and returns the port. */
export function serveHttp(fetch: Fetch): Promise<number> {
  if (onDeno) {
    return new Promise((resolve) => {
      const onListen = (at: { port: number }) => resolve(at.port);
      Deno.serve({ hostname: HOST, port: 0, onListen }, fetch);
    });
  }
  return new Promise((resolve) => {
    serve({ fetch, hostname: HOST, port: 0 }, (at) => resolve(at.port));
  });
}

async function connectDeno(port: number, receive: Receiver): Promise<Socket> {
  const connection = await Deno.connect({ hostname: HOST, port });
  const socket = new DenoSocket(connection);
  readAll(connection, receive).then(closed).catch(fail);
  return socket;
}

function listenDeno(accept: (socket: Socket) => Receiver): number {
  const listener = Deno.listen({ hostname: HOST, port: 0 });
  const acceptAll = async () => {
    for await (const connection of listener) {
      readAll(connection, accept(new DenoSocket(connection))).catch(fail);
    }
  };
  acceptAll().catch(fail);
  return listener.addr.port;
}

/** Resolves when the other end has closed the connection. */
async function readAll(
  connection: Deno.TcpConn,
  receive: Receiver,
): Promise<void> {
  const buffer = new Uint8Array(READ_BYTES);
  for (;;) {
    const length = await connection.read(buffer);
    if (length === null) return;
    receive(buffer.subarray(0, length));
  }
}

class DenoSocket implements Socket {
  readonly #connection: Deno.TcpConn;
  #waiting: Uint8Array[] = [];
  #writing = false;

  constructor(connection: Deno.TcpConn) {
    connection.setNoDelay();
    this.#connection = connection;
  }

  write(bytes: Uint8Array): void {
    this.#waiting.push(bytes);
    if (this.#writing) return;
    this.#writing = true;
    this.#drain().catch(fail);
  }

  async #drain(): Promise<void> {
    while (this.#waiting.length > 0) {
      const joined = concat(this.#waiting);
      this.#waiting = [];
      let written = 0;
      while (written < joined.length) {
        written += await this.#connection.write(joined.subarray(written));
      }
    }
    this.#writing = false;
  }
}

function connectNode(
  port: number,
  receive: Receiver,
  credentials?: tls.ConnectionOptions,
): Promise<Socket> {
  return new Promise((resolve, reject) => {
    const at = { host: HOST, port };
    const socket = credentials === undefined
      ? net.connect(at)
      : tls.connect({ ...credentials, ...at });
    socket.setNoDelay();
    socket.once("error", reject);
    socket.on("data", receive);
    const connected = credentials === undefined ? "connect" : "secureConnect";
    socket.once(connected, () => {
      socket.once("close", closed);
      resolve(new NodeSocket(socket));
    });
  });
}

function listenNode(
  accept: (socket: Socket) => Receiver,
  credentials?: tls.TlsOptions,
): Promise<number> {
  return new Promise((resolve, reject) => {
    const serve = (socket: net.Socket) => {
      socket.setNoDelay();
      socket.on("data", accept(new NodeSocket(socket)));
      socket.on("error", () => socket.destroy());
    };
    const server = credentials === undefined
      ? net.createServer(serve)
      : tls.createServer(credentials, serve);
    server.once("error", reject);
    server.listen(0, HOST, () => {
      const at = server.address();
      if (at === null || typeof at === "string") {
        reject(
          new Error(
            `Cannot listen: the address is ${at}, expected a host and a port`,
          ),
        );
      } else resolve(at.port);
    });
  });
}

class NodeSocket implements Socket {
  readonly #socket: net.Socket;
  #waiting: Uint8Array[] = [];
  #writing = false;

  constructor(socket: net.Socket) {
    this.#socket = socket;
  }

  write(bytes: Uint8Array): void {
    this.#waiting.push(bytes);
    if (!this.#writing) this.#drain();
  }

  #drain(): void {
    this.#writing = this.#waiting.length > 0;
    if (!this.#writing) return;
    const joined = concat(this.#waiting);
    this.#waiting = [];
    this.#socket.write(joined, () => this.#drain());
  }
}

/** Concatenates byte arrays. A single array is returned without a copy. */
export function concat(parts: readonly Uint8Array[]): Uint8Array {
  const [first] = parts;
  if (first !== undefined && parts.length === 1) return first;
  return joinBytes(parts);
}

function closed(): never {
  return fail(new Error("Cannot measure: the server closed a connection"));
}

/**
 * Ends the process with an unhandled error, because the results are no longer
 * reliable.
 */
export function fail(error: unknown): never {
  throw error;
}
