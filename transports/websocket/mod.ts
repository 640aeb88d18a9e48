/**
 * A transport over WebSockets. It uses only web standards, and shares the port
 * of your HTTP server, also behind a proxy. Addresses are URLs, such as
 * `wss://a.example/raft`.
 *
 * @example
 * ```ts
 * import { honoHandler, WebSocketTransport } from "@balsa/raft/transports/websocket";
 * import { upgradeWebSocket } from "@hono/node-server"; // or the adapter for Deno or Bun
 * import { Hono } from "hono";
 * import assert from "node:assert/strict";
 *
 * const secret = crypto.randomUUID(); // the same on all hosts
 * const transport = new WebSocketTransport({ secret });
 * const app = new Hono().get("/raft", honoHandler(transport, upgradeWebSocket));
 *
 * // Only a peer that knows the secret is admitted.
 * assert.equal((await app.request("/raft")).status, 403);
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
