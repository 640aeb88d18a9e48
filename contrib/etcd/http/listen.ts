/**
 * A port for clients: the library's admin listener, with TLS, HTTP/2 and
 * WebSockets in front of it.
 *
 * @module
 */
import type { Server } from "node:http";
import { Server as TcpServer, type Socket } from "node:net";
import {
  allowKeepAlive,
  createHttpServer,
  isHealthCheck,
  runListener,
  SOCKET_OPTIONS,
} from "../internal.ts";
import { ClientConnections, type ClientLimits } from "./connections.ts";
import { detectHttpVersion } from "./http_version.ts";
import { type PortTlsOptions, TlsHandshakes } from "./tls.ts";
import {
  handleUpgrades,
  type UpgradeHandler,
  wantsWebSocket,
} from "./upgrades.ts";

/** What the server passes to the handler besides the `Request`. */
export interface RequestEnv {
  /**
   * Reserves memory for a response of this size. Returns false if clients leave
   * too many responses unread. The response must not be sent then.
   */
  readonly reserve?: ((bytes: number) => boolean) | undefined;
  /** Closes the connection immediately. */
  readonly disconnect?: (() => void) | undefined;
}

/**
 * Handles requests. Must not throw. `request.signal` aborts when the client
 * hangs up.
 */
export type FetchHandler = (
  request: Request,
  env: RequestEnv,
) => Response | Promise<Response>;

/** Options of {@linkcode listen}. */
export interface HttpOptions
  extends PortTlsOptions, Partial<Omit<ClientLimits, "maxReserved">> {
  /**
   * Whether health checks get a response even if clients use all connections,
   * and even without a client certificate. @default {true}
   */
  readonly admitsHealthChecks?: boolean | undefined;
  /**
   * The listen backlog. Clients beyond it retry after a second. @default {511}
   */
  readonly maxWaiting?: number | undefined;
  /** New connections are closed while this returns false. */
  readonly isReady?: (() => boolean) | undefined;
  /**
   * Takes over an HTTP/2 connection. Default: the port serves only HTTP/1.1.
   *
   * @param beginCall See {@linkcode ClientConnections.beginCall}.
   */
  readonly serveHttp2?:
    | ((socket: Socket, beginCall: () => () => void) => { close(): void })
    | undefined;
  /**
   * Takes over WebSocket upgrades. Their connections no longer count as
   * clients, and stay open after `close`. Default: the port ignores `Upgrade`.
   */
  readonly serveWebSocket?: UpgradeHandler | undefined;
}

/** A listening server. */
export interface HttpServer extends Awaited<ReturnType<typeof runListener>> {
  readonly connections: ClientConnections;
}

/** How often the certificates of open connections are checked. */
const REVIEW_MS = 1_000;

/**
 * Starts a server. Rejects if it cannot listen on the address, or cannot use
 * the TLS settings.
 */
export async function listen(
  where: HttpServer["address"],
  fetch: FetchHandler,
  options: HttpOptions = {},
): Promise<HttpServer> {
  const { clientCa, isReady, serveHttp2, tls } = options;
  const { admitsHealthChecks = true, maxWaiting: backlog = 511 } = options;
  if (clientCa !== undefined && tls === undefined) {
    throw new RangeError(
      "Cannot check client certificates: `clientCa` requires a server certificate in `tls`",
    );
  }
  const handshakes = tls && new TlsHandshakes(tls, clientCa);
  const connections = new ClientConnections(
    admitsHealthChecks ? options : { ...options, maxReserved: 0 },
  );
  const http = createHttp1Server(fetch, connections, options);
  const serve = (socket: Socket) => {
    if (serveHttp2 === undefined) return void http.emit("connection", socket);
    detectHttpVersion(socket, (version) => {
      if (version === 1) return void http.emit("connection", socket);
      const session = serveHttp2(socket, () => connections.beginCall(socket));
      connections.useHttp2(socket, () => session.close());
    });
  };
  const add = (socket: Socket) => {
    connections.add(socket);
    return !socket.destroyed;
  };
  // TLS and HTTP/2 have to see a connection before `node:http` gets it, and a
  // refused upgrade passes it to `node:http` a second time.
  const listener = new TcpServer(SOCKET_OPTIONS, (socket) => {
    if (isReady?.() === false) return void socket.destroy();
    if (!add(socket)) return;
    if (handshakes === undefined) return serve(socket);
    handshakes.start(socket, (secure, distrust) => {
      secure.once("close", () => socket.destroy());
      connections.forget(socket);
      if (!add(secure)) return;
      if (distrust === null) return serve(secure);
      if (!admitsHealthChecks) {
        options.onRefused?.(`${socket.remoteAddress}`, distrust);
        return void secure.destroy();
      }
      connections.distrusts.set(secure, distrust);
      http.emit("connection", secure);
    });
  });
  const server = await runListener(
    listener,
    { ...where, backlog },
    connections,
  );
  const timer = setInterval(() => handshakes?.review(), REVIEW_MS);
  return {
    address: server.address,
    connections,
    async close(graceMs) {
      await server.close(graceMs);
      clearInterval(timer);
    },
  };
}

/** Creates a server that gets its sockets through the event "connection". */
function createHttp1Server(
  fetch: FetchHandler,
  connections: ClientConnections,
  { serveWebSocket }: HttpOptions,
): Server {
  const upgrades = serveWebSocket &&
    { shouldUpgradeCallback: wantsWebSocket };
  const http = createHttpServer(
    (request, { incoming: { socket }, outgoing }) => {
      const distrust = connections.distrusts.get(socket);
      if (distrust !== undefined) {
        outgoing.setHeader("connection", "close");
        if (!isHealthCheck(outgoing)) return unauthorized(request, distrust);
      }
      return fetch(request, {
        reserve: (bytes) => connections.reserve(outgoing, bytes),
        disconnect: () => socket.destroy(),
      });
    },
    connections,
    upgrades,
  );
  allowKeepAlive(http);
  if (serveWebSocket !== undefined) {
    handleUpgrades(http, serveWebSocket, connections);
  }
  return http;
}

/** Returns an error in the format of the admin app. */
function unauthorized({ method }: Request, distrust: string): Response {
  const isRead = ["GET", "HEAD", "OPTIONS"].includes(method);
  const error = {
    code: "unauthorized",
    message: `Cannot accept the request: ${distrust}`,
    outcome: isRead ? undefined : "notAppended",
  };
  const headers = { "cache-control": "no-store" };
  return Response.json({ error }, { status: 401, headers });
}
