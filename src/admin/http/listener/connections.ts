/**
 * Limits the connections of a port, and closes them without interrupting
 * requests. `node:http` cannot do this on its own: its connection limit lets
 * idle clients lock out new ones, and its timeouts do not cover responses.
 *
 * @module
 */
import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";

/** A connection whose response is unread for this long may be evicted. */
export const STALLED_MS = 1_000;
const HEALTH_CHECK = /^(\/groups\/\d+)?\/(livez|readyz)(\?|$)/;

/** Limits for the clients of a port. */
export interface ConnectionLimits {
  readonly maxConnections: number;
  /**
   * Number of connections reserved for health checks. Capped at a quarter of
   * `maxConnections`.
   */
  readonly maxReserved: number;
  /**
   * Maximum number of pipelined requests across all connections. They are cheap
   * for a client to send, but cost the server memory to queue and time to abort.
   */
  readonly maxPipelined: number;
  /** Time limit for the headers of the first request, in milliseconds. */
  readonly headMs: number;
  /** Time limit for the headers of each further request, in milliseconds. */
  readonly idleMs: number;
  /** How long a client may leave written data unread, in milliseconds. */
  readonly responseMs: number;
}

const DEFAULT_LIMITS: ConnectionLimits = {
  maxConnections: 10_000,
  maxReserved: 16,
  maxPipelined: 100,
  headMs: 10_000,
  idleMs: 75_000,
  responseMs: 30_000,
};

interface ClientConnection {
  /** Unfinished responses. Only the first one is being handled. */
  readonly responses: ServerResponse[];
  /** Time at which the connection opened, or a request last began or ended. */
  since: number;
  maxIdleMs: number;
  /** Time at which a check first found the response waiting for the client. */
  unreadSince: number;
}

/** Returns true for the requests of load balancers and other probes. */
export function isHealthCheck({ req }: ServerResponse): boolean {
  return HEALTH_CHECK.test(req.url ?? "");
}

/**
 * The open connections of a port. When a new connection exceeds the limit, the
 * connection with the longest idle time is closed. If all connections are busy,
 * only health checks get a response.
 */
export class Connections {
  readonly limits: ConnectionLimits;
  protected isDraining = false;
  readonly #open = new Map<Socket, ClientConnection>();
  /** Open connections that may only be used for a health check. */
  readonly #reserved = new Set<Socket>();
  readonly #maxReserved: number;
  #pipelined = 0;

  constructor(limits: Partial<ConnectionLimits> = {}) {
    this.limits = { ...DEFAULT_LIMITS, ...limits };
    const { maxConnections, maxReserved } = this.limits;
    this.#maxReserved = Math.min(Math.floor(maxConnections / 4), maxReserved);
  }

  /** Number of open connections. */
  get open(): number {
    return this.#open.size;
  }

  /** Number of requests without a complete response. */
  get running(): number {
    return [...this.#open.values()]
      .reduce((sum, { responses }) => sum + responses.length, 0);
  }

  /**
   * Registers a new connection. Closes it or another one if there are too many.
   */
  add(socket: Socket): void {
    socket.on("error", () => socket.destroy());
    if (!this.#makeRoom()) {
      if (this.#maxReserved === 0) return this.evict(socket);
      const [oldest] = this.#reserved;
      const isFull = this.#reserved.size >= this.#maxReserved;
      if (isFull && oldest !== undefined) this.evict(oldest);
      this.#reserved.add(socket);
    }
    socket.once("close", () => this.forget(socket));
    this.#open.set(socket, {
      responses: [],
      since: performance.now(),
      maxIdleMs: this.limits.headMs,
      unreadSince: Infinity,
    });
  }

  /** Returns true if a connection is open and has no unfinished request. */
  isIdle(socket: Socket): boolean {
    return this.#open.get(socket)?.responses.length === 0;
  }

  /** Stops counting a connection and its responses. */
  forget(socket: Socket): void {
    const { length = 0 } = this.#open.get(socket)?.responses ?? {};
    this.#pipelined -= Math.max(length - 1, 0);
    this.#open.delete(socket);
    this.#reserved.delete(socket);
  }

  /**
   * Registers a request until its response has been sent.
   *
   * @returns False if the server is too busy for the request. Its connection
   *   has then been closed.
   */
  beginRequest(response: ServerResponse): boolean {
    const { socket } = response.req;
    const connection = this.#open.get(socket);
    if (connection === undefined) return false;
    const { responses } = connection;
    const hasRoom = responses.length === 0 ||
      this.#pipelined < this.limits.maxPipelined;
    if (!hasRoom || !this.#admit(response)) {
      this.evict(socket);
      return false;
    }
    if (responses.push(response) > 1) this.#pipelined += 1;
    else connection.since = performance.now();
    if (this.isDraining || this.#reserved.has(socket)) {
      response.setHeader("connection", "close");
    }
    response.on("drain", () => connection.unreadSince = Infinity);
    response.once("close", () => {
      if (!this.#open.has(socket)) return;
      responses.shift();
      if (responses.length > 0) this.#pipelined -= 1;
      this.touch(socket, this.limits.idleMs);
    });
    return true;
  }

  /** Returns false if the request is not allowed on a reserved connection. */
  #admit(response: ServerResponse): boolean {
    const { socket } = response.req;
    if (!this.#reserved.has(socket)) return true;
    if (isHealthCheck(response)) return true;
    return this.#makeRoom() && this.#reserved.delete(socket);
  }

  /** Restarts the idle time of a connection, with a new limit. */
  protected touch(socket: Socket, maxIdleMs: number): void {
    const connection = this.#open.get(socket);
    if (connection === undefined) return;
    connection.since = performance.now();
    connection.maxIdleMs = maxIdleMs;
    connection.unreadSince = Infinity;
  }

  /**
   * Tells each current and future client in its next response that the
   * connection will close. Idle connections stay open, because a request may be
   * on its way.
   */
  drain(): void {
    if (this.isDraining) return;
    this.isDraining = true;
    for (const connection of this.#open.values()) {
      for (const response of connection.responses) {
        if (!response.headersSent) response.setHeader("connection", "close");
      }
    }
  }

  /**
   * Closes the connections that have exceeded a time limit.
   *
   * @param idleMs A lower limit for idle connections than the usual one.
   */
  sweep(idleMs: number = Infinity): void {
    const now = performance.now();
    for (const [socket, connection] of this.#open) {
      // A body that comes in chunks does not end while its client is stalled.
      const [response] = connection.responses;
      if (response?.writableEnded || response?.writableNeedDrain) {
        connection.unreadSince = Math.min(connection.unreadSince, now);
      }
      const isLate = this.isIdle(socket)
        ? now - connection.since >= Math.min(connection.maxIdleMs, idleMs)
        : now - connection.unreadSince >= this.limits.responseMs;
      if (isLate) this.#close(socket);
    }
  }

  /** Closes all connections, even the busy ones. */
  closeAll(): void {
    for (const socket of this.#open.keys()) this.#close(socket);
  }

  /**
   * If all unreserved connections are taken, evicts the one that has been idle
   * or stalled longest. Preferring idle ones would let slow clients displace each
   * new connection before its request arrives. Returns false if all are busy.
   */
  #makeRoom(): boolean {
    const most = this.limits.maxConnections - this.#maxReserved;
    if (this.#open.size - this.#reserved.size < most) return true;
    const now = performance.now();
    let found: Socket | undefined;
    let first = Infinity;
    for (const [socket, connection] of this.#open) {
      const { since } = connection;
      if (since >= first || this.#reserved.has(socket)) continue;
      if (!this.isIdle(socket) && !isStalled(connection, now)) continue;
      found = socket;
      first = since;
    }
    if (found !== undefined) this.evict(found);
    return found !== undefined;
  }

  /** Closes a connection to stay within the limits. */
  protected evict(socket: Socket): void {
    this.#close(socket);
  }

  #close(socket: Socket): void {
    // Free the slot now, because the "close" event fires later.
    this.forget(socket);
    socket.destroy();
  }
}

/**
 * Returns true if the client has not sent its whole request, or does not read
 * its response. A bidirectional stream is not stalled.
 */
function isStalled({ responses, unreadSince }: ClientConnection, now: number) {
  const [response] = responses;
  if (response === undefined) return false;
  const isStream = response.headersSent && response.statusCode === 200;
  return !response.req.complete && !isStream || now - unreadSince >= STALLED_MS;
}
