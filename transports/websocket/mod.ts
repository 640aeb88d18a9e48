/**
 * A transport over WebSockets. It uses only web standards, and shares the port
 * of your HTTP server, also behind a proxy. Addresses are URLs, such as
 * `wss://a.example/raft`.
 *
 * @example
 * ```ts
 * import { WebSocketTransport } from "@balsa/raft/transports/websocket";
 *
 * const secret = crypto.randomUUID(); // the same on all hosts
 * const transport = new WebSocketTransport({ secret });
 * const server = Deno.serve({ port: 0 }, (request) => {
 *   if (!transport.isAuthorized(request.url)) {
 *     return new Response(null, { status: 403 });
 *   }
 *   const { socket, response } = Deno.upgradeWebSocket(request);
 *   transport.accept(socket);
 *   return response;
 * });
 * await server.shutdown();
 * ```
 *
 * @module
 */
export type { LinkOptions } from "../link/options.ts";
export { MAX_MESSAGE_BYTES, type WebSocketLike } from "./channel.ts";
export {
  type BunHandler,
  bunHandler,
  type HonoEvents,
  honoHandler,
  type ServerSocket,
} from "./mounts.ts";
export type { ConnectWebSocket } from "./sockets.ts";
export {
  type AcceptOptions,
  WebSocketTransport,
  type WebSocketTransportOptions,
} from "./transport.ts";
