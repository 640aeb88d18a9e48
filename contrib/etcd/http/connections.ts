/**
 * Extends the limits of the admin listener to HTTP/2 and to large responses.
 *
 * @module
 */
import type { ServerResponse } from "node:http";
import type { Socket } from "node:net";
import { type ConnectionLimits, Connections, STALLED_MS } from "../internal.ts";

/** Smaller responses do not count towards `maxUnreadBytes`. */
const LARGE_BYTES = 16 << 10;
const MAX_UNREAD_BYTES = 128 << 20;

/** Limits for the clients of a port. `headMs` also limits a TLS handshake. */
export interface ClientLimits extends ConnectionLimits {
  /**
   * Maximum size of all large responses that clients have not read, in bytes.
   */
  readonly maxUnreadBytes: number;
}

interface Http2Session {
  /** Number of running calls. */
  calls: number;
  /** Sends a GOAWAY frame. */
  readonly goAway: () => void;
}

/** The open connections of a port. */
export class ClientConnections extends Connections {
  /** Why the certificate of a connection is refused. */
  readonly distrusts: WeakMap<Socket, string> = new WeakMap();
  readonly #maxUnreadBytes: number;
  readonly #sessions = new Map<Socket, Http2Session>();
  /**
   * Large responses that clients have not read completely, the oldest first.
   */
  readonly #unread = new Map<Socket, { bytes: number; since: number }>();
  #unreadBytes = 0;
  #evictedCount = 0;

  constructor(limits: Partial<ClientLimits>) {
    super(limits);
    this.#maxUnreadBytes = limits.maxUnreadBytes ?? MAX_UNREAD_BYTES;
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
   * Marks an HTTP/2 connection. It has no idle limit, because gRPC clients keep
   * one connection for their whole life.
   */
  useHttp2(socket: Socket, goAway: () => void): void {
    if (socket.destroyed) return;
    this.#sessions.set(socket, { calls: 0, goAway });
    this.touch(socket, Infinity);
    if (this.isDraining) goAway();
  }

  /** Registers an HTTP/2 call. Call the returned function when it has ended. */
  beginCall(socket: Socket): () => void {
    const session = this.#sessions.get(socket);
    if (session === undefined) return () => {};
    session.calls += 1;
    return () => {
      session.calls -= 1;
      this.touch(socket, Infinity);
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
    const maxBytes = Math.max(this.#maxUnreadBytes - bytes, 0);
    for (const [socket, { since }] of this.#unread) {
      if (this.#unreadBytes <= maxBytes || now - since < STALLED_MS) break;
      this.evict(socket);
    }
    if (this.#unreadBytes > maxBytes) return false;
    const { socket } = response.req;
    // A client that is gone does not get the response.
    if (socket.destroyed || this.isIdle(socket)) return true;
    const earlier = this.#unread.get(socket)?.bytes ?? 0;
    if (earlier === 0) response.once("close", () => this.#release(socket));
    this.#unread.set(socket, { bytes: earlier + bytes, since: now });
    this.#unreadBytes += bytes;
    return true;
  }

  override isIdle(socket: Socket): boolean {
    const { calls = 0 } = this.#sessions.get(socket) ?? {};
    return calls === 0 && super.isIdle(socket);
  }

  override forget(socket: Socket): void {
    super.forget(socket);
    this.#sessions.delete(socket);
    this.#release(socket);
  }

  override drain(): void {
    if (this.isDraining) return;
    super.drain();
    for (const { goAway } of this.#sessions.values()) goAway();
  }

  protected override evict(socket: Socket): void {
    this.#evictedCount += 1;
    super.evict(socket);
  }

  #release(socket: Socket): void {
    this.#unreadBytes -= this.#unread.get(socket)?.bytes ?? 0;
    this.#unread.delete(socket);
  }
}
