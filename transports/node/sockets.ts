/**
 * Opens connections and listens with the sockets of Node, which exist on all
 * runtimes.
 *
 * @module
 */
import type { Server, Socket } from "node:net";
import { formatHostPort } from "../../src/codec/kinds/address.ts";
import { keepAccepting } from "./deno_bugs.ts";
import {
  DialError,
  HandshakeError,
  type HostPort,
  type Listening,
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
    // Otherwise, the workers of `node:cluster` would all share the address.
    server.listen({ ...at, exclusive: true }, () => {
      server.off("error", reject);
      // A failed accept affects only one peer, which retries.
      server.on("error", () => {});
      keepAccepting(server, at.backlog);
      resolve({ close });
    });
  });
}

/** Returns the peer's address as `host:port`. */
export function remoteOf(socket: Socket): string {
  const { remoteAddress: host = "unknown", remotePort: port = 0 } = socket;
  return formatHostPort({ host, port });
}
