/**
 * A transport over HTTP/2. For each peer, it opens one long `POST` request, and
 * sends the frames of the TCP transport in its body. The options `tls` and
 * `secret` each turn on encryption and authentication.
 *
 * The stream is a route of a Hono app. By default, the transport serves this app
 * on the address of the host. It can also share a server with an API. That
 * server must support HTTP/2 and stream the request bodies. Pass its requests to
 * {@linkcode HttpTransport.fetch}.
 *
 * For servers, proxies and runtimes without HTTP/2, such as Workers, use
 * `@balsa/raft/transports/websocket`.
 *
 * If a handshake is refused, the HTTP status shows the reason: 403 for a wrong
 * deployment, a wrong secret or a request from a web page, 409 for an
 * unsupported protocol version, 421 for a wrong target, 400 for a damaged frame
 * and 413 for a frame that is too large. If the hosts use a shared secret, the
 * status can be 200, and only the body contains the reason.
 *
 * @example
 * ```ts
 * import { HttpTransport } from "@balsa/raft/transports/http";
 *
 * const transport = new HttpTransport({ path: "/cluster/frames" });
 * ```
 *
 * @module
 */
import type { Hono } from "hono";
import * as z from "zod/mini";
import { type OptionShape, parseOptions } from "../../src/codec/options.ts";
import type { Transport } from "../../src/contracts/transport.ts";
import { refuseUnsafeDeno } from "../../src/util/runtime.ts";
import { LinkTransport } from "../link/link_transport.ts";
import {
  CONFIGURING,
  LINK_OPTIONS,
  type LinkConfig,
  type LinkOptions,
} from "../link/options.ts";
import {
  type ExposureOptions,
  isLocalOnly,
  refuseExposed,
  resolveLocalOptions,
} from "../node/exposure.ts";
import { MEMBER_NAMES } from "../node/member_names.ts";
import { findIps } from "../node/names.ts";
import { type TlsOptions, TlsSource } from "../node/tls.ts";
import { dialHttp2 } from "./http2_client.ts";
import { type Http2ServerOptions, listenHttp2 } from "./http2_server.ts";
import { createApp, type RouteEnv } from "./routes.ts";
import { DEFAULT_PATH } from "./streams.ts";
import {
  type ByteChannel,
  type ListenEvents,
  type Listening,
  parseAddress,
  type SocketFactory,
} from "../link/channel.ts";

export {
  type TlsCredentials,
  TlsCredentialsError,
} from "../node/credentials.ts";
export type { LinkOptions } from "../link/options.ts";
export type { TlsOptions } from "../node/tls.ts";
export type { ExposureOptions } from "../node/exposure.ts";

/** Options of an {@linkcode HttpTransport}. All have defaults. */
export interface HttpTransportOptions
  extends LinkOptions, TlsOptions, ExposureOptions {
  /**
   * Path of the frame stream. All hosts must use the same path.
   *
   * @default {"/balsa/v1/frames"}
   */
  readonly path?: string | undefined;
  /**
   * Whether another server listens on the host's address and passes its
   * requests to `fetch`. Cannot be combined with `tls`, because a request does
   * not contain the certificate of its sender. Needs `secret` or `insecure`,
   * because the clients of that server can reach the transport. No middleware may
   * read the body of these requests: it never ends, so every handshake would time out.
   *
   * @default {false}
   */
  readonly mounted?: boolean | undefined;
}

const OPTIONS = z.strictObject(
  {
    ...LINK_OPTIONS,
    insecure: z._default(z.boolean(), false),
    // `TlsSource` checks the credentials, and never shows the key in a message.
    tls: z.optional(z.custom<TlsOptions["tls"]>()),
    memberNames: MEMBER_NAMES,
    // Hono would read `*` and `:` as a pattern, and sees only normalized paths.
    path: z._default(
      z.string().check(
        z.refine(
          (path) =>
            !/[*:%]/.test(path) &&
            URL.parse(`http://a${path}`)?.pathname === path,
          "an absolute path that needs no escaping",
        ),
      ),
      DEFAULT_PATH,
    ),
    mounted: z._default(z.boolean(), false),
  } satisfies OptionShape<HttpTransportOptions>,
);

/** Sends messages between hosts over HTTP/2. */
export class HttpTransport extends LinkTransport {
  /** Finds the hosts behind a DNS name. */
  declare readonly resolve: NonNullable<Transport["resolve"]>;

  readonly #sockets: HttpSockets;

  /**
   * Creates a transport. It does not listen before `start`.
   *
   * @throws {TypeError} If an option is unknown or of the wrong type.
   * @throws {RangeError} If an option is out of range.
   */
  constructor(options: HttpTransportOptions = {}) {
    refuseUnsafeDeno();
    const parsed = parseOptions(CONFIGURING, OPTIONS, options);
    const config = resolveLocalOptions(parsed);
    const sockets = new HttpSockets(parsed, config);
    super(sockets, config, findIps);
    this.#sockets = sockets;
  }

  /**
   * Handles a request from the server on which this transport is mounted.
   * Responds with 404 for other paths, and 503 if the transport uses `tls`.
   */
  async fetch(request: Request): Promise<Response> {
    return await this.#sockets.app.fetch(request, {});
  }
}

/** Provides HTTP/2 streams as channels. */
class HttpSockets implements SocketFactory {
  /** Handles all requests, on the transport's own port or mounted. */
  readonly app: Hono<RouteEnv>;
  readonly #path: string;
  readonly #server: Http2ServerOptions;
  readonly #isMounted: boolean;
  readonly #isLocalOnly: boolean;
  /**
   * Receives the connections from the routes. `undefined` if the transport is
   * not running.
   */
  #events: ListenEvents | undefined;

  constructor(options: z.output<typeof OPTIONS>, config: LinkConfig) {
    this.#isMounted = options.mounted;
    this.#isLocalOnly = isLocalOnly(options);
    const { path, tls } = options;
    if (tls !== undefined && this.#isMounted) {
      throw new RangeError(
        `${CONFIGURING}: \`tls\` cannot be combined with \`mounted\``,
      );
    }
    const accept = (channel: ByteChannel) => this.#accept(channel);
    this.#path = path;
    this.app = createApp({ path, accept });
    this.#server = {
      tls: TlsSource.from(options),
      clock: config.clock,
      handshakeTimeoutMs: config.handshakeTimeoutMs,
      maxConnections: config.maxInbound + config.maxHalfOpen,
      maxHalfOpen: config.maxHalfOpen,
      random: config.random,
      respond: (request, sender) => this.app.fetch(request, { sender }),
    };
  }

  dial(
    address: string,
    signal: AbortSignal,
    isUnnamed?: boolean,
  ): Promise<ByteChannel> {
    const at = { ...parseAddress(address), isUnnamed };
    return dialHttp2(at, { path: this.#path, signal, tls: this.#server.tls });
  }

  get credentials(): TlsSource | undefined {
    return this.#server.tls;
  }

  async checkExposure(address: string): Promise<void> {
    if (!this.#isLocalOnly) return;
    if (!this.#isMounted) return await refuseExposed(address);
    throw new RangeError(
      "Cannot start a mounted transport: every client of its server could change the data. Protect it with the option `secret`. If the server authenticates the members itself, use `insecure: true`",
    );
  }

  async listen(address: string, events: ListenEvents): Promise<Listening> {
    const listening = this.#isMounted
      ? undefined
      : await listenHttp2(parseAddress(address), this.#server, events);
    this.#events = events;
    return {
      close: async (): Promise<void> => {
        this.#events = undefined;
        await listening?.close();
      },
    };
  }

  #accept(channel: ByteChannel): boolean {
    // A request to `fetch` does not contain the certificate of its sender.
    const isUnchecked = channel.checkPeer === undefined;
    if (this.#server.tls !== undefined && isUnchecked) return false;
    this.#events?.accept(channel);
    return this.#events !== undefined;
  }
}
