/**
 * Drains and closes a server of `node:http`.
 *
 * @module
 */
import { isObject } from "../util/is_object.ts";
import { sleep } from "../util/timers.ts";

/** Interval for closing idle connections. */
const IDLE_MS = 100;

/** A server of `node:http`, `node:https` or `node:http2`. */
export interface NodeServer {
  once(event: "close", listener: () => void): void;
  prependListener(
    event: "request",
    listener: (request: DrainedRequest, response: NodeResponse) => void,
  ): void;
  close(): unknown;
  closeIdleConnections?(): void;
}

interface DrainedRequest {
  readonly httpVersionMajor: number;
  readonly socket: { once(event: "close", listener: () => void): void };
}

interface NodeResponse {
  readonly headersSent: boolean;
  setHeader(name: string, value: string): void;
}

export function isNodeServer(value: unknown): value is NodeServer {
  return isObject(value) && "listening" in value && "prependListener" in value;
}

/**
 * Sends `Connection: close` before the server closes. Closing a keep-alive
 * connection without notice would fail any request that is in flight.
 */
export class ServerDrain {
  readonly #server: NodeServer;
  /**
   * The latest response of each connection. It may still be pending when the
   * drain begins, and then needs the header too.
   */
  readonly #responses = new Map<object, NodeResponse>();
  #hasBegun = false;

  constructor(server: NodeServer) {
    this.#server = server;
    server.prependListener("request", (request, response) => {
      if (request.httpVersionMajor !== 1) return;
      if (this.#hasBegun) return announceClose(response);
      if (!this.#responses.has(request.socket)) this.#watch(request.socket);
      this.#responses.set(request.socket, response);
    });
  }

  /** Adds `Connection: close` to the running responses and all later ones. */
  begin(): void {
    this.#hasBegun = true;
    this.#responses.forEach(announceClose);
  }

  /** Waits for the last connection after the server's `close` was called. */
  async closed(signal: AbortSignal): Promise<void> {
    this.begin();
    const isClosed = new Promise<void>((resolve) =>
      this.#server.once("close", resolve)
    ).then(() => true);
    while (!await Promise.race([isClosed, sleep(IDLE_MS, { signal })])) {
      if (signal.aborted) return;
      this.#server.closeIdleConnections?.();
    }
  }

  #watch(socket: DrainedRequest["socket"]): void {
    socket.once("close", () => this.#responses.delete(socket));
  }
}

function announceClose(response: NodeResponse): void {
  if (!response.headersSent) response.setHeader("connection", "close");
}
