/**
 * Connects the members over WebSockets on their admin ports. The package `ws`
 * works with `node:http` on every runtime, and limits the size of messages.
 *
 * @module
 */
import {
  MAX_MESSAGE_BYTES,
  type WebSocketLike,
  WebSocketTransport,
  type WebSocketTransportOptions,
} from "@balsa/raft/transports/websocket";
// @ts-types="@types/ws"
import { WebSocket, WebSocketServer } from "ws";
import type { UpgradeHandler } from "../http/upgrades.ts";
import { dropExpired, formatHostPort, httpsOptions } from "../internal.ts";

const SOCKET_OPTIONS = {
  maxPayload: MAX_MESSAGE_BYTES,
  // Each fragment has a memory overhead.
  maxFragments: 1_024,
  maxBufferedChunks: 1_024,
  perMessageDeflate: false,
  // No limit covers sockets that are closing, so keep the close timeout short.
  closeTimeout: 1_000,
};
/** How often an open connection checks whether the CAs have changed. */
const REVIEW_MS = 1_000;

/**
 * Creates the transport, and the handler that the admin port needs for it.
 *
 * @param ca Returns the CAs for `wss:` URLs. Default: those of the system.
 */
export function webSocketTransport(
  options: WebSocketTransportOptions,
  ca: (() => string) | undefined,
): { transport: WebSocketTransport; serveWebSocket: UpgradeHandler } {
  const transport = new WebSocketTransport({
    ...options,
    connect: (url) =>
      new URL(url).protocol === "wss:"
        ? connectWhileTrusted(url, ca)
        : new WebSocket(url, SOCKET_OPTIONS),
  });
  const server = new WebSocketServer({
    ...SOCKET_OPTIONS,
    noServer: true,
    verifyClient: ({ req }, done) =>
      done(transport.isAuthorized(req.url ?? ""), 403),
    clientTracking: false,
  });
  return {
    transport,
    // Accept any path, because a proxy may rewrite it. The peer's handshake
    // names the address that it dialled.
    serveWebSocket(request, socket, head) {
      const { remoteAddress: host = "unknown", remotePort: port = 0 } = socket;
      server.handleUpgrade(request, socket, head, (accepted) => {
        transport.accept(accepted, {
          origin: request.headers.origin,
          remote: formatHostPort({ host, port }),
        });
      });
    },
  };
}

/** Opens a `wss:` URL. The socket closes when a CA is replaced or expires. */
function connectWhileTrusted(
  url: string,
  readCa: (() => string) | undefined,
): WebSocketLike {
  if (readCa === undefined) return connectTls(url, undefined);
  const ca = dropExpired(readCa());
  if (ca === "") throw new Error("Cannot connect: every CA has expired");
  const socket = connectTls(url, ca);
  const timer = setInterval(() => {
    if (dropExpired(readCa()) !== ca) socket.terminate();
  }, REVIEW_MS);
  timer.unref();
  socket.addEventListener("close", () => clearInterval(timer));
  return socket;
}

function connectTls(url: string, ca: string | undefined): WebSocket {
  return new WebSocket(url, { ...SOCKET_OPTIONS, ...httpsOptions({ ca }) });
}
