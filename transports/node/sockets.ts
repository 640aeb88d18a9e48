/**
 * Opens connections and listens with the sockets of Node, which exist on all
 * runtimes.
 *
 * @module
 */
import type { Server, Socket } from "node:net";
import { keepAccepting } from "./deno_bugs.ts";
import {
  DialError,
  formatAddress,
  HandshakeError,
  type HostPort,
  type Listening,
  type RefusalCode,
} from "../link/channel.ts";

/**
 * Waits until a socket is connected, and then resolves with the result of
 * `open`. If `signal` is aborted, destroys the socket and rejects.
 *
 * @param event The event that shows that the socket is connected.
 * @throws {DialError} If the connection fails.
 * @throws {HandshakeError} If the TLS handshake fails.
 */
export function connected<S extends Socket, T>(
  socket: S,
  { event, signal, open }: {
    readonly event: "connect" | "secureConnect";
    readonly signal: AbortSignal;
    readonly open: (socket: S) => T;
  },
): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = () => {
      socket.destroy();
      reject(signal.reason);
    };
    const fail = (error: Error) => {
      signal.removeEventListener("abort", abort);
      socket.destroy();
      reject(Object.assign(dialError(error), { cause: error }));
    };
    // Keep the listener. A socket error without a listener would end the
    // process.
    socket.on("error", fail);
    socket.once(event, () => {
      signal.removeEventListener("abort", abort);
      try {
        resolve(open(socket));
      } catch (error) {
        socket.destroy();
        reject(error);
      }
    });
    signal.addEventListener("abort", abort);
    if (signal.aborted) abort();
  });
}

/** Describes why a socket could not connect. */
function dialError(
  { code = "", message }: Error & { code?: string },
): DialError | HandshakeError {
  if (code === "ERR_SSL_WRONG_VERSION_NUMBER") {
    return new HandshakeError("the peer does not use TLS");
  }
  if (code.startsWith("ERR_SSL_")) {
    // Show only the code: the message is cluttered with OpenSSL source paths.
    return new HandshakeError(
      `the TLS handshake failed: ${code}`,
    );
  }
  const what = message || code || "the peer closed the connection";
  const refused = code === "ECONNREFUSED";
  return new DialError(what, { refused });
}

/**
 * Starts listening. Rejects if the port is not available.
 *
 * @param at The address. Keep `backlog` short if file descriptors are scarce,
 *   because Deno accepts the whole backlog at once and could run out of them.
 */
export function listenOn(
  server: Server,
  at: HostPort & { readonly backlog?: number },
): Promise<Listening> {
  const close = () => new Promise<void>((done) => server.close(() => done()));
  return new Promise((resolve, reject) => {
    server.once("error", reject);
    server.listen({ ...at }, () => {
      server.off("error", reject);
      // A failed accept affects only one peer, which retries.
      server.on("error", () => {});
      keepAccepting(server, at.backlog);
      resolve({ close });
    });
  });
}

/** Limits for connections that have not completed a handshake. */
export interface HandshakeLimits {
  /** Time limit for a handshake, in milliseconds. */
  readonly handshakeTimeoutMs: number;
  /** Maximum number of connections that have not completed it. */
  readonly maxHalfOpen: number;
  /** Returns uniform random numbers in `[0, 1)`. */
  readonly random: () => number;
}

/**
 * Limits the number and duration of handshakes, so that silent connections
 * cannot lock out legitimate peers.
 */
export class Handshakes<T> {
  readonly #limits: HandshakeLimits;
  readonly #drop: (connection: T, code: RefusalCode) => void;
  /** The timer of each connection. */
  readonly #timers = new Map<T, ReturnType<typeof setTimeout>>();

  /** Calls `drop` for each connection that exceeds a limit. */
  constructor(
    limits: HandshakeLimits,
    drop: (connection: T, code: RefusalCode) => void,
  ) {
    this.#limits = limits;
    this.#drop = drop;
  }

  /**
   * Adds a connection. If there are too many, drops one at random. Dropping the
   * oldest one instead would always hit distant peers, whose handshakes take
   * longer.
   */
  start(connection: T): void {
    const { handshakeTimeoutMs, maxHalfOpen, random } = this.#limits;
    const running = this.running();
    if (running.length >= maxHalfOpen) {
      const victim = running[Math.floor(random() * running.length)];
      if (victim !== undefined) this.#end(victim, "tooManyConnections");
    }
    const timer = setTimeout(
      () => this.#end(connection, "handshakeTimeout"),
      handshakeTimeoutMs,
    );
    this.#timers.set(connection, timer);
  }

  /**
   * Removes a connection. Returns `false` if its handshake has already ended.
   */
  finish(connection: T): boolean {
    clearTimeout(this.#timers.get(connection));
    return this.#timers.delete(connection);
  }

  /** Returns the connections that have not completed their handshake. */
  running(): T[] {
    return [...this.#timers.keys()];
  }

  #end(connection: T, code: RefusalCode): void {
    this.finish(connection);
    this.#drop(connection, code);
  }
}

/** Returns the peer's address as `host:port`. */
export function remoteOf(socket: Socket): string {
  const { remoteAddress: host = "unknown", remotePort: port = 0 } = socket;
  return formatAddress({ host, port });
}
