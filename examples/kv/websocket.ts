/** Raft over WebSockets, which pass through HTTP proxies. */
import { once } from "node:events";
import { createServer } from "node:http";
import { parseListenAddress } from "@balsa/raft";
import {
  MAX_MESSAGE_BYTES,
  WebSocketTransport,
  type WebSocketTransportOptions,
} from "@balsa/raft/transports/websocket";
// @ts-types="@types/ws"
import { WebSocketServer } from "ws";

/** This transport has no listener, so a server hands it the accepted sockets. */
export async function listenForWebSockets(
  address: string,
  options: WebSocketTransportOptions,
): Promise<WebSocketTransport> {
  const server = createServer((_, response) => response.writeHead(426).end());
  const { hostname, port } = parseListenAddress(address);
  // Without `exclusive`, two workers of `node:cluster` could be the same member.
  server.listen({ host: hostname, port, exclusive: true });
  await once(server, "listening");

  const transport = new WebSocketTransport(options);
  new WebSocketServer({
    server,
    maxPayload: MAX_MESSAGE_BYTES,
    verifyClient: ({ req }, done) =>
      done(transport.isAuthorized(req.url ?? ""), 403),
  }).on("connection", (socket, { headers: { origin } }) => {
    transport.accept(socket, { origin }); // The origin gives away web pages.
  });
  return transport;
}
