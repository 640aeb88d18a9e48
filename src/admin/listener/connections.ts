/**
 * Limits the connections of a port, and closes them without interrupting
 * requests. `node:http` cannot do this on its own: its connection limit lets
 * idle clients lock out new ones, and its timeouts cover neither TLS handshakes
 * nor responses.
 *
 * @module
 */
import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";

/** A connection whose response is unread for this long may be evicted. */
const STALLED_MS = 1_000;
/** Maximum number of connections that are reserved for health checks. */
const MAX_RESERVED = 16;
const HEALTH_CHECK = /^(\/groups\/\d+)?\/(livez|readyz)(\?|$)/;
/** Smaller responses do not count towards `maxUnreadBytes`. */
const LARGE_BYTES = 16 << 10;

/** Limits for the clients of a port. */
export interface ConnectionLimits {
  readonly maxConnections: number;
  /**
   * Whether health checks get a response even if clients use all connections,
   * and even without a client certificate.
   */
  readonly admitsHealthChecks: boolean;
  /**
   * Maximum number of pipelined requests across all connections. They are cheap
   * for a client to send, but take memory on the server.
   */
  readonly maxPipelined: number;
  /**
   * Time limit for a TLS handshake, and then for the headers of the first
   * request, in milliseconds.
   */
  readonly headMs: number;
  /** Time limit for the headers of each further request, in milliseconds. */
  readonly idleMs: number;
  /**
   * How long a client may take to read a response after the server has written
   * it, in milliseconds.
   */
  readonly responseMs: number;
  /**
   * Maximum size of all large responses that clients have not read, in bytes.
   */
  readonly maxUnreadBytes: number;
}

interface Connection {
  /** Unfinished responses. Only the first one is being handled. */
  readonly responses: ServerResponse[];
  /** Number of running calls, if the client uses HTTP/2. */
  calls: number;
  /** Time at which the connection opened, or a request last began or ended. */
  since: number;
  maxIdleMs: number;
  /** Time at which a check first found the response written but not read. */
  unreadSince: number;
  /** Sends an HTTP/2 GOAWAY frame. */
  goAway?: () => void;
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
  readonly #limits: ConnectionLimits;
  readonly #open = new Map<Socket, Connection>();
  /** Open connections that may only be used for a health check. */
  readonly #reserved = new Set<Socket>();
  readonly #maxReserved: number;
  /**
   * Large responses that clients have not read completely, the oldest first.
   */
  readonly #unread = new Map<Socket, { bytes: number; since: number }>();
  #unreadBytes = 0;
  #pipelined = 0;
  #evictedCount = 0;
  #isDraining = false;

  constructor(limits: ConnectionLimits) {
    const { admitsHealthChecks, maxConnections } = this.#limits = limits;
    this.#maxReserved = admitsHealthChecks
      ? Math.min(Math.floor(maxConnections / 4), MAX_RESERVED)
      : 0;
  }

  /** Number of open connections. */
  get open(): number {
    return this.#open.size;
  }

  /** Number of HTTP/1.1 requests without a complete response. */
  get running(): number {
    return [...this.#open.values()]
      .reduce((sum, { responses }) => sum + responses.length, 0);
  }

  /** Size of all large responses that clients have not read, in bytes. */
  get unreadBytes(): number {
    return this.#unreadBytes;
  }

  /** Number of connections that were closed to stay within the limits. */
  get evictedCount(): number {
    return this.#evictedCount;
  }

  /**
   * Registers a new connection. Closes it or another one if there are too many.
   */
  add(socket: Socket): void {
    if (!this.#makeRoom()) {
      if (this.#maxReserved === 0) return this.#evict(socket);
      const [oldest] = this.#reserved;
      const isFull = this.#reserved.size >= this.#maxReserved;
      if (isFull && oldest !== undefined) this.#evict(oldest);
      this.#reserved.add(socket);
    }
    socket.once("close", () => this.forget(socket));
    this.#open.set(socket, {
      responses: [],
      calls: 0,
      since: performance.now(),
      maxIdleMs: this.#limits.headMs,
      unreadSince: Infinity,
    });
  }

  /** Returns true if a connection is open and has no unfinished request. */
  isIdle(socket: Socket): boolean {
    const connection = this.#open.get(socket);
    return connection !== undefined && isIdle(connection);
  }

  /** Stops counting a connection and its responses. */
  forget(socket: Socket): void {
    const { length = 0 } = this.#open.get(socket)?.responses ?? {};
    this.#pipelined -= Math.max(length - 1, 0);
    this.#open.delete(socket);
    this.#reserved.delete(socket);
    this.#release(socket);
  }

  /**
   * Registers an HTTP/1.1 request until its response has been sent.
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
      this.#pipelined < this.#limits.maxPipelined;
    if (!hasRoom || !this.#admit(response)) {
      this.#evict(socket);
      return false;
    }
    if (responses.push(response) > 1) this.#pipelined += 1;
    else connection.since = performance.now();
    if (this.#isDraining || this.#reserved.has(socket)) {
      response.setHeader("connection", "close");
    }
    response.once("close", () => {
      if (!this.#open.has(socket)) return;
      responses.shift();
      if (responses.length > 0) this.#pipelined -= 1;
      this.#release(socket);
      connection.since = performance.now();
      connection.maxIdleMs = this.#limits.idleMs;
      connection.unreadSince = Infinity;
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

  /**
   * Marks an HTTP/2 connection. It has no idle limit, because gRPC clients keep
   * one connection for their whole life.
   */
  useHttp2(socket: Socket, goAway: () => void): void {
    const connection = this.#open.get(socket);
    if (connection === undefined) return;
    connection.maxIdleMs = Infinity;
    connection.goAway = goAway;
    if (this.#isDraining) goAway();
  }

  /** Registers an HTTP/2 call. Call the returned function when it has ended. */
  beginCall(socket: Socket): () => void {
    const connection = this.#open.get(socket);
    if (connection === undefined) return () => {};
    connection.calls += 1;
    return () => {
      connection.calls -= 1;
      connection.since = performance.now();
    };
  }

  /**
   * Reserves memory for all or part of a large response until the client has
   * read it, evicting stalled readers if necessary.
   *
   * @returns False if there is no room, and the response must not be sent.
   */
  reserve(response: ServerResponse, bytes: number): boolean {
    if (bytes < LARGE_BYTES) return true;
    const now = performance.now();
    // A single response may exceed the limit, or it could never be sent.
    const maxBytes = Math.max(this.#limits.maxUnreadBytes - bytes, 0);
    for (const [socket, { since }] of this.#unread) {
      if (this.#unreadBytes <= maxBytes || now - since < STALLED_MS) break;
      this.#evict(socket);
    }
    if (this.#unreadBytes > maxBytes) return false;
    const { socket } = response.req;
    // A client that is gone does not get the response.
    if (this.#open.get(socket)?.responses[0] !== response) return true;
    const earlier = this.#unread.get(socket)?.bytes ?? 0;
    this.#unread.set(socket, { bytes: earlier + bytes, since: now });
    this.#unreadBytes += bytes;
    return true;
  }

  /**
   * Tells each current and future client in its next response that the
   * connection will close. Idle connections stay open, because a request may be
   * on its way.
   */
  drain(): void {
    if (this.#isDraining) return;
    this.#isDraining = true;
    for (const connection of this.#open.values()) {
      connection.goAway?.();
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
      if (connection.responses[0]?.writableEnded === true) {
        connection.unreadSince = Math.min(connection.unreadSince, now);
      }
      const isLate = isIdle(connection)
        ? now - connection.since >= Math.min(connection.maxIdleMs, idleMs)
        : now - connection.unreadSince >= this.#limits.responseMs;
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
    const most = this.#limits.maxConnections - this.#maxReserved;
    if (this.#open.size - this.#reserved.size < most) return true;
    const now = performance.now();
    let found: Socket | undefined;
    let first = Infinity;
    for (const [socket, connection] of this.#open) {
      const { since } = connection;
      if (since >= first || this.#reserved.has(socket)) continue;
      if (!isIdle(connection) && !isStalled(connection, now)) continue;
      found = socket;
      first = since;
    }
    if (found !== undefined) this.#evict(found);
    return found !== undefined;
  }

  #release(socket: Socket): void {
    this.#unreadBytes -= this.#unread.get(socket)?.bytes ?? 0;
    this.#unread.delete(socket);
  }

  #evict(socket: Socket): void {
    this.#evictedCount += 1;
    this.#close(socket);
  }

  #close(socket: Socket): void {
    // Free the slot now, because the "close" event fires later.
    this.forget(socket);
    socket.destroy();
  }
}

function isIdle({ calls, responses }: Connection): boolean {
  return calls === 0 && responses.length === 0;
}

/**
 * Returns true if the client has not sent its whole request, or does not read
 * its response. A bidirectional stream is not stalled.
 */
function isStalled({ responses, unreadSince }: Connection, now: number) {
  const [response] = responses;
  if (response === undefined) return false;
  const isStream = response.headersSent && response.statusCode === 200;
  return !response.req.complete && !isStream || now - unreadSince >= STALLED_MS;
}
