import type { Duplex } from "node:stream";
import { HeldData } from "@balsa/raft/internal";

/** Maximum memory for requests that have not arrived completely. */
const MAX_UNFINISHED_BYTES = 64 * 1024 * 1024;
/**
 * Time limit for receiving a request. The requests of streams have no time
 * limit.
 */
const REQUEST_MS = 60_000;
/**
 * Time limit for clients that do not read, or do not complete a frame. Snapshots
 * have the same limit.
 */
const WAITING_MS = 30_000;

/** Memory that an unfinished request needs besides its content. */
export const REQUEST_BYTES = 1_024;

/** Settings of {@linkcode Clients}. */
export interface ClientLimits {
  /** Maximum number of connections. */
  readonly maxConnections?: number | undefined;
  readonly held?: HeldData;
  readonly unfinished?: HeldData;
  readonly waiting?: HeldData;
}

interface Connection {
  /** The socket to close. */
  readonly raw: Duplex;
  /** Number of open streams and of other calls whose requests are complete. */
  calls: number;
  /** End of the last call, on the clock of `performance.now()`. */
  idleSince: number;
}

/** Limits the connections and the memory of all clients of a server. */
export class Clients {
  /**
   * Limits the memory for responses that clients do not read. Also limits the
   * memory for requests of streams, while a request is incomplete or waits for
   * an earlier request.
   */
  readonly held: HeldData;
  /** Limits the other requests that have not arrived completely. */
  readonly unfinished: HeldData;
  /** Data that waits for the network, on all connections with gRPC. */
  readonly waiting: HeldData;
  readonly #maxConnections: number;
  readonly #connections = new Map<Duplex, Connection>();

  /** Creates an object without clients. */
  constructor(
    {
      held = new HeldData(),
      maxConnections = 10_000,
      unfinished = new HeldData(MAX_UNFINISHED_BYTES, REQUEST_MS),
      waiting = new HeldData(undefined, WAITING_MS),
    }: ClientLimits = {},
  ) {
    this.#maxConnections = maxConnections;
    this.held = held;
    this.unfinished = unfinished;
    this.waiting = waiting;
  }

  /**
   * Adds a connection. If there are too many, closes the one that has had no
   * calls for the longest time.
   *
   * @param socket The socket without encryption.
   * @param raw The socket to close.
   */
  add(socket: Duplex, raw: Duplex): void {
    if (this.#connections.size >= this.#maxConnections) {
      const idle = this.#longestIdle();
      if (idle === undefined) return void raw.destroy();
      this.#connections.get(idle)?.raw.destroy();
      this.#connections.delete(idle);
    }
    const idleSince = performance.now();
    this.#connections.set(socket, { raw, calls: 0, idleSince });
    raw.once("close", () => this.#connections.delete(socket));
  }

  #longestIdle(): Duplex | undefined {
    let found: Duplex | undefined;
    let first = Infinity;
    for (const [socket, { calls, idleSince }] of this.#connections) {
      if (calls > 0 || idleSince >= first) continue;
      found = socket;
      first = idleSince;
    }
    return found;
  }

  /**
   * Call this method when a stream begins, or when the request of another call
   * is complete. Call the returned function when the call ends.
   */
  begin(socket: Duplex): () => void {
    const connection = this.#connections.get(socket);
    if (connection === undefined) return () => {};
    connection.calls += 1;
    return () => {
      connection.calls -= 1;
      connection.idleSince = performance.now();
    };
  }

  /** Closes all connections. */
  close(): void {
    for (const { raw } of this.#connections.values()) raw.destroy();
  }
}
