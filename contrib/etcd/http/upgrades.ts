/**
 * WebSocket upgrades on a port for HTTP/1.1.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import type { IncomingMessage, Server } from "node:http";
import type { Socket } from "node:net";
import type { ClientConnections } from "./connections.ts";

/** Takes over a connection. `head` has the bytes that followed the request. */
export type UpgradeHandler = (
  request: IncomingMessage,
  socket: Socket,
  head: Buffer,
) => void;

/** Hands WebSockets to `serveWebSocket`, and refuses other upgrades. */
export function handleUpgrades(
  http: Server,
  serveWebSocket: UpgradeHandler,
  connections: ClientConnections,
): void {
  http.on("upgrade", (request: IncomingMessage, socket: Socket, head) => {
    // The upgrade must not overtake the responses to pipelined requests.
    if (!connections.isIdle(socket) || connections.distrusts.has(socket)) {
      return void socket.destroy();
    }
    if (wantsWebSocket(request)) {
      connections.forget(socket);
      return serveWebSocket(request, socket, head);
    }
    socket.unshift(Buffer.concat([withoutUpgrade(request), head]));
    http.emit("connection", socket);
  });
}

export function wantsWebSocket({ headers }: IncomingMessage): boolean {
  return headers.upgrade?.toLowerCase() === "websocket";
}

/**
 * Encodes the head of a request without its offer to upgrade. Clients such as
 * Java's offer HTTP/2 in ordinary requests, and Node 20 has no
 * `shouldUpgradeCallback` to refuse that.
 */
function withoutUpgrade(request: IncomingMessage): Buffer {
  const { httpVersion, method, rawHeaders, url } = request;
  const lines = rawHeaders.flatMap((name, at) =>
    at % 2 === 1 || name.toLowerCase() === "upgrade"
      ? []
      : `${name}: ${rawHeaders[at + 1]}\r\n`
  );
  const start = `${method} ${url} HTTP/${httpVersion}\r\n`;
  // `Connection: close` keeps a client from repeating the upgrade on this
  // socket.
  return Buffer.from(
    `${start}${lines.join("")}Connection: close\r\n\r\n`,
    "latin1",
  );
}
