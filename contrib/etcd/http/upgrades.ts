/**
 * WebSocket upgrades on a port for HTTP/1.1.
 *
 * @module
 */
import type { Buffer } from "node:buffer";
import type { IncomingMessage, Server } from "node:http";
import type { Socket } from "node:net";
import type { ClientConnections } from "./connections.ts";

/** Takes over a connection. `head` has the bytes that followed the request. */
export type UpgradeHandler = (
  request: IncomingMessage,
  socket: Socket,
  head: Buffer,
) => void;

/** Hands the upgrades that {@linkcode wantsWebSocket} accepts to `serveWebSocket`. */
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
    connections.forget(socket);
    serveWebSocket(request, socket, head);
  });
}

/** Clients such as Java's offer HTTP/2 in ordinary requests, which is ignored. */
export function wantsWebSocket({ headers }: IncomingMessage): boolean {
  return headers.upgrade?.toLowerCase() === "websocket";
}
