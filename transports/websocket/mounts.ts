/**
 * Adapters for servers that call handlers instead of providing a standard
 * `WebSocket`.
 *
 * @module
 */
import { MAX_MESSAGE_BYTES, type WebSocketLike } from "./channel.ts";
import type { AcceptOptions, WebSocketTransport } from "./transport.ts";

/** An open socket of Bun or Hono, which has no events of its own. */
export interface ServerSocket
  extends Pick<WebSocketLike, "send" | "close" | "terminate"> {
  /** Bun: the `data` that was passed to `server.upgrade`. */
  readonly data?: unknown;
  /** Bun: the IP address of the peer. */
  readonly remoteAddress?: string;
  /** Bun: returns the number of bytes that wait to be sent. */
  getBufferedAmount?(): number;
  /** Hono: the socket of the runtime. */
  readonly raw?: unknown;
}

/** The option `websocket` of `Bun.serve`. */
export interface BunHandler {
  /** Makes Bun refuse larger messages before it buffers them. */
  readonly maxPayloadLength: number;
  /** Passes a socket to the transport. */
  open(socket: ServerSocket): void;
  /** Passes a message to the transport. */
  message(socket: ServerSocket, data: unknown): void;
  /** Tells the transport that a socket has closed. */
  close(socket: ServerSocket): void;
}

/** The handlers of one socket for Hono's `upgradeWebSocket`. */
export interface HonoEvents {
  /** Passes the socket to the transport. */
  onOpen(event: unknown, socket: ServerSocket): void;
  /** Passes a message to the transport. */
  onMessage(event: { readonly data: unknown }): void;
  /** Tells the transport that the socket has closed. */
  onClose(): void;
}

/**
 * Returns the option `websocket` of `Bun.serve`. To pass
 * {@linkcode AcceptOptions}, use them as `data` of `server.upgrade`.
 *
 * @example
 * ```js
 * import {
 *   bunHandler,
 *   WebSocketTransport,
 * } from "@balsa/raft/transports/websocket";
 *
 * const transport = new WebSocketTransport({ secret: crypto.randomUUID() });
 * const options = {
 *   fetch: (request, server) =>
 *     transport.isAuthorized(request.url) && server.upgrade(request)
 *       ? undefined
 *       : new Response(null, { status: 403 }),
 *   websocket: bunHandler(transport),
 * };
 * // Bun.serve(options);
 * ```
 */
export function bunHandler(transport: WebSocketTransport): BunHandler {
  const adapters = new WeakMap<ServerSocket, Adapter>();
  return {
    maxPayloadLength: MAX_MESSAGE_BYTES,
    open(socket) {
      const adapter = new Adapter(socket);
      adapters.set(socket, adapter);
      const options = socket.data as AcceptOptions | undefined;
      transport.accept(adapter, { remote: socket.remoteAddress, ...options });
    },
    message: (socket, data) => adapters.get(socket)?.emit("message", { data }),
    close: (socket) => adapters.get(socket)?.emit("close", {}),
  };
}

/**
 * Returns a Hono handler that passes WebSockets to the transport. It responds with
 * 403 to peers without the secret.
 *
 * @param upgradeWebSocket The function of Hono's adapter for Deno, Bun or Node.
 *
 * @example
 * ```ts
 * import { honoHandler, WebSocketTransport } from "@balsa/raft/transports/websocket";
 * import { upgradeWebSocket } from "@hono/node-server";
 * import { Hono } from "hono";
 *
 * const transport = new WebSocketTransport({ secret: crypto.randomUUID() });
 * const app = new Hono().get("/raft", honoHandler(transport, upgradeWebSocket));
 * ```
 */
export function honoHandler<
  Context extends {
    readonly req: {
      readonly url: string;
      header(name: string): string | undefined;
    };
  },
>(
  transport: WebSocketTransport,
  upgradeWebSocket: (context: Context, events: HonoEvents) => Promise<Response>,
): (context: Context) => Response | Promise<Response> {
  return (context) => {
    const { req } = context;
    if (!transport.isAuthorized(req.url)) {
      return new Response(null, { status: 403 });
    }
    if (req.header("upgrade")?.toLowerCase() !== "websocket") {
      return new Response(null, { status: 426 });
    }
    const origin = req.header("origin");
    let adapter: Adapter | undefined;
    return upgradeWebSocket(context, {
      onOpen(_event, { raw }) {
        // Hono's wrapper hides the size of the send buffer.
        const socket = raw as WebSocketLike | ServerSocket;
        if ("addEventListener" in socket) {
          return transport.accept(socket, { origin });
        }
        adapter = new Adapter(socket);
        transport.accept(adapter, { origin, remote: socket.remoteAddress });
      },
      onMessage: (event) => adapter?.emit("message", event),
      onClose: () => adapter?.emit("close", {}),
    });
  };
}

/** Adapts Bun's handlers to `addEventListener`, one listener per event. */
class Adapter implements WebSocketLike {
  readonly readyState = 1;
  readonly #socket: ServerSocket;
  readonly #listeners = new Map<string, (event: object) => void>();

  constructor(socket: ServerSocket) {
    this.#socket = socket;
  }

  get bufferedAmount(): number {
    return this.#socket.getBufferedAmount?.() ?? 0;
  }

  send(data: Uint8Array<ArrayBuffer>): void {
    // Beyond its `backpressureLimit`, Bun drops a message and stays open. The
    // stream must not continue after such a gap.
    const status: unknown = this.#socket.send(data);
    if (status === 0) throw new Error("Cannot send: the message was dropped");
  }

  close(code?: number): void {
    this.#socket.close(code);
  }

  terminate(): void {
    this.#socket.terminate?.();
  }

  addEventListener(type: string, listener: (event: object) => void): void {
    this.#listeners.set(type, listener);
  }

  emit(type: "message" | "close", event: object): void {
    this.#listeners.get(type)?.(event);
  }
}
