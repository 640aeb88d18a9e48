/**
 * The WebSocket transport and its options.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  callback,
  type OptionShape,
  parseOptions,
} from "../../src/codec/options.ts";
import { messageOf } from "../../src/contracts/errors.ts";
import { refuseProxy } from "../../src/util/proxy.ts";
import { LinkTransport } from "../link/link_transport.ts";
import {
  CONFIGURING,
  LINK_OPTIONS,
  type LinkConfig,
  type LinkOptions,
  requireSecret,
  resolveLinkOptions,
} from "../link/options.ts";
import { WebSocketChannel, type WebSocketLike } from "./channel.ts";
import { type ConnectWebSocket, WebSockets } from "./sockets.ts";
import { authorizedAddress, withToken } from "./token.ts";

/**
 * Options of a {@linkcode WebSocketTransport}. It needs `secret` or `insecure`.
 */
export interface WebSocketTransportOptions extends Omit<LinkOptions, "listen"> {
  /**
   * Opens a socket to a peer. Default: the global `WebSocket`.
   *
   * Deno's `WebSocket` cannot disable Nagle's algorithm, which can delay a
   * message by one round trip. To avoid this, use the `ws` package here, but only
   * for `ws://`: on Deno, `ws` checks a server's name less strictly.
   */
  readonly connect?: ConnectWebSocket | undefined;
  /**
   * Accepts peers without `secret`. Anyone who can reach the URL can then change
   * the data, so use it only in a network that you trust.
   *
   * @default {false}
   */
  readonly insecure?: boolean | undefined;
}

/** What the server knows about the request that opened a socket. */
export interface AcceptOptions {
  /**
   * The `Origin` header, or `null` or `undefined` if the request has none.
   * Browsers let every web page open a WebSocket to any address, even in a
   * private network, so a transport without a secret requires this property,
   * and refuses sockets that have an origin.
   */
  readonly origin?: string | null | undefined;
  /**
   * Network address of the peer, for log messages.
   *
   * @default {"unknown"}
   */
  readonly remote?: string | undefined;
}

const { listen: _listen, ...SHARED_OPTIONS } = LINK_OPTIONS;
const OPTIONS = z.strictObject(
  {
    ...SHARED_OPTIONS,
    connect: z.optional(callback<ConnectWebSocket>()),
    insecure: z.optional(z.boolean()),
  } satisfies OptionShape<WebSocketTransportOptions>,
);

/**
 * Connects members over WebSockets, so that Raft can share your HTTP server's
 * port and pass through proxies. Addresses are `ws://` or `wss://` URLs.
 *
 * The transport opens no port. Your server checks each request for the member's
 * URL with `isAuthorized`, upgrades it, and passes the socket to `accept`.
 *
 * All members need the same `secret` of at least 32 random bytes, which
 * authenticates them and encrypts their traffic. On a trusted network, you can
 * set `insecure` instead.
 *
 * On Deno, an unresponsive peer can keep the process alive after `stop()`.
 * `shutDownOnSignal` exits regardless.
 *
 * See `docs/guides/transports.md`, `honoHandler` for Hono, and `bunHandler` for
 * `Bun.serve`. With `Deno.serve`, respond with 403 unless
 * `isAuthorized(request.url)`, and pass the socket of `Deno.upgradeWebSocket` to
 * `accept`.
 *
 * @example Accept other members with the package `ws`
 * ```js
 * import { MAX_MESSAGE_BYTES, WebSocketTransport } from "@balsa/raft/transports/websocket";
 * import { createServer } from "node:http";
 * import { WebSocketServer } from "ws";
 *
 * // In production, give all members the output of `openssl rand -hex 32`.
 * const secret = crypto.randomUUID();
 * const transport = new WebSocketTransport({ secret }); // For `startMember`
 *
 * new WebSocketServer({
 *   server: createServer(), // Your HTTP server
 *   path: "/raft",
 *   maxPayload: MAX_MESSAGE_BYTES,
 *   verifyClient: ({ req }, done) => done(transport.isAuthorized(req.url), 403),
 * }).on("connection", (socket) => transport.accept(socket));
 * ```
 */
export class WebSocketTransport extends LinkTransport {
  readonly #sockets: WebSockets;
  readonly #secrets: LinkConfig["secrets"];

  /**
   * Creates a transport.
   *
   * @throws {TypeError} If an option is unknown or of the wrong type.
   * @throws {RangeError} If an option is out of range, or if there is neither
   * `secret` nor `insecure`.
   */
  constructor(options: WebSocketTransportOptions) {
    const parsed = parseOptions(CONFIGURING, OPTIONS, options);
    const config = resolveLinkOptions(parsed);
    requireSecret(config, parsed.insecure);
    const connect = parsed.connect ?? connectGlobally;
    const sockets = new WebSockets(
      (address, signal) =>
        connect(withToken(address, config.secrets?.()[0]), signal),
      config.maxHalfOpen,
      // Neither `ws` nor the `WebSocket` of Bun uses the proxy of the environment.
      parsed.connect === undefined && !("Bun" in globalThis),
    );
    super(sockets, config);
    this.#sockets = sockets;
    this.#secrets = config.secrets;
  }

  /**
   * Checks a request before the upgrade. If this returns `false`, respond with 403,
   * so that unknown peers cannot make the runtime buffer their messages. The
   * handshake checks the secret in any case. Always `true` without a secret.
   *
   * @param url The URL or the path of the request, including its query.
   */
  isAuthorized(url: string): boolean {
    if (this.#secrets === undefined) return true;
    try {
      if (authorizedAddress(url, this.#secrets()) !== undefined) return true;
      this.#sockets.report(
        "unknown",
        "its URL has no token for a known secret",
      );
    } catch (error) {
      this.#sockets.report("unknown", messageOf(error));
    }
    return false;
  }

  /**
   * Takes over a socket that your server has accepted. It may be connecting or
   * open. Before `start`, up to `maxHalfOpen` sockets wait. After `close`, the
   * socket is closed.
   *
   * @throws {TypeError} If the transport has no secret and `options` has no
   * `origin`.
   */
  accept(socket: WebSocketLike, options: AcceptOptions = {}): void {
    const channel = new WebSocketChannel(socket, options.remote ?? "unknown");
    if (this.#secrets !== undefined) return this.#sockets.accept(channel);
    if (!("origin" in options)) {
      channel.destroy();
      throw new TypeError(
        "Cannot accept a socket: without a secret, the transport needs the Origin header to refuse web pages. Read it before the upgrade, and call accept(socket, { origin })",
      );
    }
    if ((options.origin ?? null) === null) return this.#sockets.accept(channel);
    channel.destroy();
    this.#sockets.report(
      channel.remote,
      "it comes from a web page, and this host has no shared secret",
    );
  }

  /** Closes all sockets. Your server keeps running. */
  override close(): Promise<void> {
    this.#sockets.close();
    return super.close();
  }
}

function connectGlobally(url: string): WebSocket {
  if (!("Bun" in globalThis)) refuseProxy(new URL(url));
  return new WebSocket(url);
}
