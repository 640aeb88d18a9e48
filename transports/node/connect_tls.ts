/**
 * Opens all outgoing TLS connections, except those of the global `fetch` and
 * `WebSocket`. The architecture test enforces this, because Deno's `node:tls`,
 * and with it `node:https` and `ws`, does not authenticate servers by itself.
 *
 * `Deno.connectTls` is no replacement: it trusts the public CAs in addition to
 * `ca`, and does not reveal the server's certificate.
 *
 * @module
 */
import { Agent, type RequestOptions } from "node:https";
import { connect, type ConnectionOptions, type TLSSocket } from "node:tls";
import {
  formatAddress,
  type HostPort,
  RejectedError,
} from "../link/channel.ts";
import { trustOptions } from "./certificates.ts";
import { PeerTrust } from "./peer_trust.ts";
import { connected } from "./sockets.ts";

/** PEM texts. Without `ca`, the authorities of the system are trusted. */
type ClientCredentials = {
  readonly [Name in "ca" | "cert" | "key"]?: string | undefined;
};

/**
 * Connects to a server. Only `open` gets the socket, so nothing can be sent
 * before the server is authenticated.
 *
 * @throws {DialError} If the server cannot be reached.
 * @throws {RejectedError} If it is not trusted.
 */
export async function connectTls<T>(
  options: ConnectionOptions & HostPort & ClientCredentials,
  signal: AbortSignal,
  open: (socket: TLSSocket) => T,
): Promise<T> {
  const { ca } = options;
  const socket = connect({
    ...options,
    ...ca !== undefined && trustOptions(ca),
    // Deno is strict with the system's authorities, unless the program replaces
    // them. With `ca`, `PeerTrust` decides, and describes what it refuses.
    rejectUnauthorized: ca === undefined,
  });
  return await connected(socket, {
    event: "secureConnect",
    signal,
    open() {
      const distrust = ca === undefined
        ? null
        : new PeerTrust().distrustOf(socket, ca, formatAddress(options));
      if (distrust === null) return open(socket);
      const error = new RejectedError(`Cannot connect: ${distrust}`);
      throw Object.assign(error, { cause: new Error(distrust) });
    },
  });
}

/** Node does not pass a request's `signal` on to its agent. */
type Dial = ClientCredentials & { readonly dialSignal: AbortSignal };

function createConnection(
  { dialSignal, ...options }: HostPort & Dial,
  done: (error: unknown, socket?: TLSSocket) => void,
): void {
  connectTls(options, dialSignal, (socket) => done(null, socket))
    // HTTP clients expect the socket's own error, with its `code`.
    .catch((error) => done(error?.cause ?? error));
}

/**
 * Pools connections per set of credentials. The idle timeout is four seconds,
 * because many servers use five.
 */
const agent = Object.assign(new Agent({ keepAlive: true, timeout: 4_000 }), {
  createConnection,
});

/** Returns the options that make `node:https` or `ws` use `connectTls`. */
export function httpsOptions(
  { ca, cert, key }: ClientCredentials,
  dialSignal: AbortSignal = new AbortController().signal,
): Dial & Pick<RequestOptions, "agent"> {
  return { agent, ca, cert, key, dialSignal };
}
