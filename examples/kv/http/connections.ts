/**
 * Manages client connections. It limits their number and closes them without
 * interrupting requests.
 *
 * @module
 */
import type { Server, Socket } from "node:net";
import { setImmediate } from "node:timers";
import { sleep } from "@balsa/raft/internal";

/** How often a closing server checks for idle connections. */
const SWEEP_MS = 20;
/**
 * A closing server closes a connection only after it has been idle for this
 * long, because a request may be on its way.
 */
const LAST_REQUEST_MS = 500;
/**
 * How long a closing server waits for connections that the operating system has
 * accepted but not yet passed on.
 */
const LAST_CONNECTIONS_MS = 100;
/** How often the server checks for responses that clients do not read. */
const CHECK_MS = 1_000;
/**
 * Maximum number of requests that a client may send before it reads the
 * responses. Each of these requests takes memory on the server, but costs the
 * client very little.
 */
const MAX_PIPELINED_REQUESTS = 1_000;
/**
 * Maximum number of requests without a complete response, for all clients
 * together. At this limit, the server closes a connection if its client sends
 * another request before the previous response is complete.
 */
const MAX_REQUESTS = 20_000;
/**
 * If a client does not read its response for this time, its connection may be
 * closed to make room for a new client.
 */
const STALLED_MS = 1_000;
/**
 * Maximum number of connections that are reserved for health checks. So health
 * checks work even if clients use all other connections. If the server allows
 * only few connections, it reserves a quarter of them.
 */
const MAX_RESERVED = 16;
const HEALTH_CHECK = /^(\/groups\/\d+)?\/(healthz|readyz)(\?|$)/;
/** Smaller responses do not count towards `maxUnreadBytes`. */
const LARGE_BYTES = 16 << 10;

/** A response. `ServerResponse` of `node:http` is one. */
export interface OutgoingResponse {
  readonly req: {
    readonly socket: Socket;
    /** True if the whole request has arrived. */
    readonly complete: boolean;
    readonly url?: string | undefined;
  };
  readonly headersSent: boolean;
  /** True after the server has written the whole response. */
  readonly writableEnded: boolean;
  /** Sets a header. */
  setHeader(name: "connection", value: "close"): unknown;
}

/** State of a connection. */
interface Connection {
  readonly socket: Socket;
  /** Unfinished responses, the oldest first. */
  readonly responses: OutgoingResponse[];
  /** Time at which the last response ended or the connection was opened. */
  idleSince: number;
  /** True if responses tell the client that the connection will close. */
  isEnding: boolean;
  /** The neighbours in the {@linkcode ConnectionList} of this connection. */
  previous: Connection | undefined;
  next: Connection | undefined;
}

/**
 * A linked list of connections. Each request moves its connection from the idle
 * list to the busy list and back. With a `Set`, these moves would allocate
 * memory that only a full garbage collection frees.
 */
class ConnectionList {
  #first: Connection | undefined;
  #last: Connection | undefined;

  /** Appends a connection that is in no list. */
  push(connection: Connection): void {
    connection.previous = this.#last;
    connection.next = undefined;
    if (this.#last === undefined) this.#first = connection;
    else this.#last.next = connection;
    this.#last = connection;
  }

  /** Removes a connection that is in this list. */
  remove({ next, previous }: Connection): void {
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
  }

  /**
   * Yields the connections in order. The caller may remove the connection that
   * it has just received.
   */
  *[Symbol.iterator](): Generator<Connection, void> {
    for (let one = this.#first; one !== undefined; one = one.next) yield one;
  }
}

/** Limits of {@linkcode Connections}. */
export interface ConnectionLimits {
  /**
   * Maximum number of connections. Some of them are reserved for health checks.
   */
  readonly maxConnections: number;
  /** Milliseconds after which an idle connection is closed. */
  readonly idleMs: number;
  /**
   * Milliseconds after which a connection is closed if its client has not read
   * a whole response. They begin when the server has written the response.
   */
  readonly responseMs: number;
  /** Maximum size of all large responses that clients have not read, in bytes. */
  readonly maxUnreadBytes: number;
}

/** A large response that its client has not read completely. */
interface UnreadResponse {
  readonly bytes: number;
  /** Time at which the server began to write it. */
  readonly since: number;
}

/** Returns how many of these connections are reserved for health checks. */
export function reservedOf(maxConnections: number): number {
  return Math.min(Math.floor(maxConnections / 4), MAX_RESERVED);
}

/**
 * Limits the number of connections. When a new connection exceeds the limit,
 * the connection with the longest idle time is closed. So idle clients cannot
 * block new ones. If all connections are busy, only health checks get a
 * response.
 */
export class Connections {
  readonly #listener: Server;
  readonly #limits: ConnectionLimits;
  readonly #open = new Map<Socket, Connection>();
  /** Connections without a running request, in the order they became idle. */
  readonly #idle = new ConnectionList();
  /** All other open connections, in the order they became busy. */
  readonly #busy = new ConnectionList();
  /** Open connections that may only be used for a health check. */
  readonly #reserved = new Set<Socket>();
  readonly #maxReserved: number;
  /** Number of unfinished responses. */
  #running = 0;
  /**
   * Responses that the server has written but the client has not read. The map
   * stores the time at which a check first found each response unread.
   */
  readonly #written = new Map<OutgoingResponse, number>();
  /**
   * Large responses that clients have not read completely, the oldest first.
   */
  readonly #unread = new Map<OutgoingResponse, UnreadResponse>();
  /** Sum of `bytes` over `#unread`. */
  #unreadBytes = 0;
  #timer: ReturnType<typeof setInterval> | undefined;
  /** Number of connections since the start. */
  #count = 0;
  #evictedCount = 0;

  /** Creates an instance for the connections that `listener` accepts. */
  constructor(listener: Server, limits: ConnectionLimits) {
    this.#limits = limits;
    this.#maxReserved = reservedOf(limits.maxConnections);
    this.#listener = listener;
    listener.once("listening", () => {
      const checkMs = Math.min(limits.responseMs, CHECK_MS);
      this.#timer = setInterval(() => {
        this.#checkResponses();
        this.#closeIdle(limits.idleMs);
      }, checkMs);
    });
  }

  /** Number of open connections. */
  get open(): number {
    return this.#open.size;
  }

  /** Number of requests without a complete response. */
  get running(): number {
    return this.#running;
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
   * Registers a request. Call this before the request is handled.
   *
   * @returns False if the server is too busy for the request. The connection is
   *   closed then.
   */
  begin(response: OutgoingResponse): boolean {
    const { socket, url = "" } = response.req;
    const connection = this.#open.get(socket);
    if (connection === undefined) return true;
    if (this.#reserved.has(socket)) {
      if (HEALTH_CHECK.test(url)) response.setHeader("connection", "close");
      else if (this.#makeRoom()) this.#reserved.delete(socket);
      else {
        this.#evict(socket);
        return false;
      }
    }
    const { responses } = connection;
    if (responses.length === 0) {
      this.#idle.remove(connection);
      this.#busy.push(connection);
    } else if (
      responses.length >= MAX_PIPELINED_REQUESTS ||
      this.#running >= MAX_REQUESTS
    ) {
      this.#evict(socket);
      return false;
    }
    responses.push(response);
    this.#running += 1;
    if (connection.isEnding) response.setHeader("connection", "close");
    return true;
  }

  /**
   * Keeps a connection open as if it had just become idle. Call this when a part
   * of a request arrives.
   */
  keep(socket: Socket): void {
    const connection = this.#open.get(socket);
    if (connection?.responses.length !== 0) return;
    this.#idle.remove(connection);
    this.#markIdle(connection);
  }

  /** Closes an idle connection if no request begins within `ms`. */
  expect(socket: Socket, ms: number): void {
    const since = this.#open.get(socket)?.idleSince;
    const timer = setTimeout(() => {
      const connection = this.#open.get(socket);
      const isIdle = connection?.responses.length === 0;
      if (isIdle && connection.idleSince === since) this.#close(socket);
    }, ms);
    socket.once("close", () => clearTimeout(timer));
  }

  /** Call this when a response has been sent or its connection has closed. */
  end(response: OutgoingResponse): void {
    const connection = this.#open.get(response.req.socket);
    const at = connection?.responses.indexOf(response) ?? -1;
    if (connection === undefined || at < 0) return;
    const { responses } = connection;
    // `pop` is much faster than `splice`, and most clients do not pipeline.
    if (at === responses.length - 1) responses.pop();
    else responses.splice(at, 1);
    this.#forget(response);
    if (responses.length > 0) return;
    this.#busy.remove(connection);
    this.#markIdle(connection);
  }

  /**
   * Reserves memory for a large response until its client has read it. If there
   * is not enough, closes the connections whose clients have not read a large
   * response for some time. You can call this method for each part of a
   * response.
   *
   * @returns False if all clients together leave too many bytes unread. The
   *   response must not be sent then.
   */
  reserve(response: OutgoingResponse, bytes: number): boolean {
    // A client that has disconnected does not get the response.
    if (bytes < LARGE_BYTES || !this.#isRunning(response)) return true;
    const now = performance.now();
    const mostBytes = this.#limits.maxUnreadBytes - bytes;
    for (const [{ req: { socket } }, { since }] of this.#unread) {
      if (this.#unreadBytes <= mostBytes || now - since < STALLED_MS) break;
      this.#evict(socket);
    }
    if (this.#unreadBytes > mostBytes) return false;
    // To free memory, the loop above may have closed this response's own
    // connection. The response then needs no memory.
    if (!this.#isRunning(response)) return true;
    const earlier = this.#unread.get(response)?.bytes ?? 0;
    this.#unread.set(response, { bytes: earlier + bytes, since: now });
    this.#unreadBytes += bytes;
    return true;
  }

  /**
   * Tells each client in its next response that the connection will close. Idle
   * connections stay open, because a request may be on its way.
   */
  drain(): void {
    for (const connection of this.#open.values()) {
      connection.isEnding = true;
      for (const response of connection.responses) {
        if (!response.headersSent) response.setHeader("connection", "close");
      }
    }
  }

  /**
   * Stops accepting connections, and closes the open ones once they are idle.
   * Connections that are still busy after `graceMs` are closed too.
   */
  async close(graceMs: number): Promise<void> {
    const deadline = performance.now() + graceMs;
    if (graceMs > 0) await this.#takeLast();
    this.#listener.close();
    this.drain();
    while (this.#open.size > 0 && performance.now() < deadline) {
      this.#closeIdle(LAST_REQUEST_MS);
      await nextTurn(SWEEP_MS);
    }
    for (const socket of this.#open.keys()) socket.destroy();
    clearInterval(this.#timer);
  }

  /**
   * Waits until the server has taken over all connections that the operating
   * system has accepted. Otherwise, the operating system would reset them when
   * the server closes.
   */
  async #takeLast(): Promise<void> {
    const deadline = performance.now() + LAST_CONNECTIONS_MS;
    let count: number;
    do {
      count = this.#count;
      await nextTurn(1);
    } while (count < this.#count && performance.now() < deadline);
  }

  /** Registers a new connection. Closes another one if there are too many. */
  add(socket: Socket): void {
    const responses: OutgoingResponse[] = [];
    socket.once("close", () => this.#remove(socket));
    // The client has closed its sending side. If a request is incomplete, close
    // the connection. Otherwise, Deno would wait for data that never arrives.
    socket.once("end", () => {
      for (const { req } of responses) if (!req.complete) socket.destroy();
    });
    this.#count += 1;
    if (!this.#makeRoom()) {
      if (this.#maxReserved === 0) return this.#evict(socket);
      const [oldest] = this.#reserved;
      const isFull = this.#reserved.size >= this.#maxReserved;
      if (isFull && oldest !== undefined) this.#evict(oldest);
      this.#reserved.add(socket);
    }
    const connection: Connection = {
      socket,
      responses,
      idleSince: 0,
      isEnding: !this.#listener.listening,
      previous: undefined,
      next: undefined,
    };
    this.#open.set(socket, connection);
    this.#markIdle(connection);
  }

  /** Adds a connection that is in no list to the idle list. */
  #markIdle(connection: Connection): void {
    connection.idleSince = performance.now();
    this.#idle.push(connection);
  }

  /** True if clients use all connections that are not reserved. */
  get #isFull(): boolean {
    return this.#open.size - this.#reserved.size >=
      this.#limits.maxConnections - this.#maxReserved;
  }

  /**
   * Closes a connection if clients use all of them. Returns false if all are
   * busy.
   */
  #makeRoom(): boolean {
    if (!this.#isFull) return true;
    const least = this.#leastNeeded();
    if (least !== undefined) this.#evict(least);
    return least !== undefined;
  }

  /**
   * Returns the connection to close for a new client: the connection that has
   * been idle for the longest time. If no connection is idle, returns a
   * connection whose client has not sent its whole request or does not read its
   * response.
   */
  #leastNeeded(): Socket | undefined {
    for (const { socket } of this.#idle) {
      if (!this.#reserved.has(socket)) return socket;
    }
    const latest = performance.now() - STALLED_MS;
    const isStalled = (response: OutgoingResponse) =>
      !response.req.complete ||
      (this.#written.get(response) ?? Infinity) <= latest;
    for (const { responses, socket } of this.#busy) {
      if (responses.some(isStalled) && !this.#reserved.has(socket)) {
        return socket;
      }
    }
    return undefined;
  }

  #isRunning(response: OutgoingResponse): boolean {
    return this.#open.get(response.req.socket)?.responses.includes(response) ===
      true;
  }

  /** Stops counting a response. */
  #forget(response: OutgoingResponse): void {
    this.#running -= 1;
    if (this.#written.size > 0) this.#written.delete(response);
    if (this.#unread.size === 0) return;
    this.#unreadBytes -= this.#unread.get(response)?.bytes ?? 0;
    this.#unread.delete(response);
  }

  /** Closes connections whose clients do not read their responses. */
  #checkResponses(): void {
    const now = performance.now();
    for (const { responses, socket } of this.#busy) {
      for (const response of responses) {
        if (!response.writableEnded) continue;
        const since = this.#written.get(response);
        if (since === undefined) this.#written.set(response, now);
        else if (now - since >= this.#limits.responseMs) socket.destroy();
      }
    }
  }

  /** Closes the connections that have been idle for `idleMs`. */
  #closeIdle(idleMs: number): void {
    const latest = performance.now() - idleMs;
    for (const { idleSince, socket } of this.#idle) {
      if (idleSince > latest) return;
      this.#close(socket);
    }
  }

  /** Closes a connection because there are too many. */
  #evict(socket: Socket): void {
    this.#evictedCount += 1;
    this.#close(socket);
  }

  /**
   * Closes a connection. Stops counting it immediately, because its "close"
   * event comes later.
   */
  #close(socket: Socket): void {
    this.#remove(socket);
    socket.destroy();
  }

  /** Stops counting a connection and its responses. */
  #remove(socket: Socket): void {
    const connection = this.#open.get(socket);
    if (connection === undefined) return;
    const { responses } = connection;
    (responses.length === 0 ? this.#idle : this.#busy).remove(connection);
    this.#open.delete(socket);
    this.#reserved.delete(socket);
    // Node emits no "close" event for a response that waits for an earlier
    // response.
    for (const response of responses) this.#forget(response);
  }
}

/** Waits for `ms` and then until pending input has been read. */
async function nextTurn(ms: number): Promise<void> {
  await sleep(ms);
  await new Promise((resolve) => setImmediate(resolve));
}
