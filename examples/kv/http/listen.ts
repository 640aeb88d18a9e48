/**
 * The HTTP server. Deno's own server can neither limit connections nor close idle
 * ones.
 *
 * @module
 */
import {
  createServer,
  type IncomingMessage,
  type Server,
  type ServerResponse,
} from "node:http";
import { createServer as createListener, type Socket } from "node:net";
import type { Readable } from "node:stream";
import { finished } from "node:stream/promises";
import { type SecureContext, TLSSocket } from "node:tls";
import { keepAccepting, messageOf } from "@balsa/raft/internal";
import { getRequestListener } from "@hono/node-server";
import { EXIT, ExitError } from "@balsa/raft/internal/cli";
import { Connections } from "./connections.ts";
import { formatHostPort, type HostPort } from "../config/config.ts";
import { badRequest, responseOf } from "./replies.ts";

/** What the server passes to the handler besides the `Request`. */
export interface RequestEnv {
  /**
   * The request target as the client sent it. The URL of the `Request` has lost
   * its dot segments, which may be part of a key.
   */
  readonly target?: string | undefined;
  /**
   * Reserves memory for a response of this size. Returns false if clients leave
   * too many responses unread. The response must not be sent then.
   */
  readonly reserve?: ((bytes: number) => boolean) | undefined;
}

/**
 * Handles requests. Must not throw. `request.signal` aborts when the client
 * hangs up.
 */
export type FetchHandler = (
  request: Request,
  env: RequestEnv,
) => Response | Promise<Response>;

/** Options of an HTTP server. */
export interface HttpOptions {
  /**
   * Returns the certificate for a new connection. Default: none, so the server
   * uses no TLS.
   */
  readonly tls?: (() => SecureContext) | undefined;
  /** Maximum number of connections. @default {10_000} */
  readonly maxConnections?: number | undefined;
  /**
   * Maximum number of connections that wait in the operating system until the
   * server accepts them. Further clients retry after a second. @default {511}
   */
  readonly maxWaiting?: number | undefined;
  /**
   * Milliseconds after which an idle connection is closed. @default {75_000}
   */
  readonly idleMs?: number | undefined;
  /**
   * Time limit for the headers of a request, in milliseconds. For the first
   * request it starts with the connection. It is also the time limit for a TLS
   * handshake. @default {10_000}
   */
  readonly headMs?: number | undefined;
  /**
   * How long a client may take to read a response after the server has written
   * it, in milliseconds. @default {30_000}
   */
  readonly responseMs?: number | undefined;
  /**
   * Maximum size of all large responses that clients have not read, in bytes.
   * @default {134_217_728}
   */
  readonly maxUnreadBytes?: number | undefined;
}

/** A listening HTTP server. */
export interface HttpServer {
  /** The address, with the actual port. */
  readonly address: HostPort;
  readonly connections: Connections;
  /**
   * Stops accepting connections and waits up to `graceMs` for running requests.
   * Then it closes the remaining connections.
   */
  close(graceMs: number): Promise<void>;
}

/** How often the server checks for incomplete requests. */
const CHECK_MS = 1_000;
/** Time limit for a whole request, including its body. */
const REQUEST_MS = 60_000;
/** How long a refused client may keep sending its body. */
const LINGER_MS = 30_000;
/** A `Host` header with an IPv6 address. */
const IPV6_HOST = /^\[[\da-f:.]+\](:\d+)?$/i;

/**
 * Starts the server.
 *
 * @throws {ExitError} Code 4, if the server cannot listen on the address.
 */
export function listen(
  where: HostPort,
  fetch: FetchHandler,
  options: HttpOptions = {},
): Promise<HttpServer> {
  const {
    maxConnections = 10_000,
    maxWaiting = 511,
    idleMs = 75_000,
    headMs = 10_000,
    responseMs = 30_000,
    maxUnreadBytes = 128 << 20,
    tls,
  } = options;
  const listener = createListener({
    allowHalfOpen: true,
    noDelay: true,
  });
  const connections = new Connections(listener, {
    maxConnections,
    idleMs,
    responseMs,
    maxUnreadBytes,
  });
  const respond = createResponder(fetch, connections);
  const server = createHttpServer(respond, connections, { idleMs, headMs });
  const accept = (socket: Socket) => {
    server.emit("connection", socket);
    // Bun ignores `headersTimeout` for this connection.
    if ("Bun" in globalThis) connections.expect(socket, headMs);
  };
  listener.on("connection", (socket: Socket) => {
    if (tls === undefined) {
      connections.add(socket);
      return accept(socket);
    }
    const secure = secured(socket, tls(), headMs);
    connections.add(secure);
    secure.once("secure", () => accept(secure));
  });
  return new Promise((resolve, reject) => {
    // `reject` has no effect after the start. Each later error affects
    // only one connection, and the client notices it.
    listener.on("error", (error) => reject(cannotListen(where, error)));
    listener.listen(where.port, where.host, maxWaiting, () => {
      keepAccepting(listener, maxWaiting);
      const bound = listener.address();
      const port = bound !== null && typeof bound === "object"
        ? bound.port
        : where.port;
      resolve({
        address: { host: where.host, port },
        connections,
        close: async (graceMs) => {
          await connections.close(graceMs);
          server.close();
        },
      });
    });
  });
}

/** Returns a function that handles requests of `node:http`. */
function createResponder(
  fetch: FetchHandler,
  connections: Connections,
): ReturnType<typeof getRequestListener> {
  const respond = getRequestListener(
    async (request, { incoming, outgoing }) => {
      const response = await fetch(request, {
        target: incoming.url,
        reserve: (bytes) => connections.reserve(outgoing, bytes),
      });
      // After a disconnect, nothing reads the response body, so cancel it here.
      if (outgoing.destroyed) void response.body?.cancel();
      return incoming.complete ? response : lingering(response, incoming);
    },
    {
      // HTTP/1.0 allows requests without a Host header.
      hostname: "localhost",
      autoCleanupIncoming: false,
      errorHandler: (error) => responseOf(badRequest(error)),
    },
  );
  return (incoming, outgoing) => {
    const { headers } = incoming;
    if (headers.host !== undefined) headers.host = shortestHost(headers.host);
    return respond(incoming, outgoing);
  };
}

/**
 * Writes a `Host` header in lower case, and an IPv6 address in its shortest form.
 * Hono refuses other forms.
 */
function shortestHost(host: string): string {
  const url = `http://${host}`;
  return IPV6_HOST.test(host) && URL.canParse(url)
    ? new URL(url).host
    : host.toLowerCase();
}

/**
 * Creates a server that does not listen. It serves the sockets of its
 * "connection" events.
 */
function createHttpServer(
  respond: ReturnType<typeof getRequestListener>,
  connections: Connections,
  { headMs, idleMs }: { readonly headMs: number; readonly idleMs: number },
): Server {
  const serve = (incoming: IncomingMessage, outgoing: ServerResponse) => {
    if (!connections.begin(outgoing)) return;
    outgoing.once("close", () => connections.end(outgoing));
    // `OPTIONS *` is about the whole server, but a URL needs a path.
    if (incoming.url === "*") incoming.url = "/*";
    // A client may pipeline requests. Each request runs after the response to
    // the previous one (RFC 9112, section 9.3.2).
    if (outgoing.socket === null) {
      outgoing.once("socket", () => respond(incoming, outgoing));
    } else respond(incoming, outgoing);
  };
  const server = createServer({
    keepAliveTimeout: idleMs,
    headersTimeout: headMs,
    requestTimeout: REQUEST_MS,
    connectionsCheckingInterval: Math.min(headMs, CHECK_MS),
  }, serve);
  // Send "100 Continue" only when a handler reads the body. If the request is
  // refused before that, the client does not send its body.
  server.on("checkContinue", (incoming, outgoing) => {
    incoming.once("resume", () => {
      if (!outgoing.headersSent) outgoing.writeContinue();
    });
    serve(incoming, outgoing);
  });
  // Without this listener, Node responds to an unknown Expect header with an
  // empty 417 response.
  server.on("checkExpectation", serve);
  // Deno closes the connection after each response if the server does not
  // listen.
  Object.defineProperty(server, "listening", { value: true });
  // The server checks its time limits only after this event.
  server.emit("listening");
  return server;
}

/**
 * Begins a TLS handshake on a new connection. Closes the connection if the
 * handshake fails or takes longer than `limitMs`.
 *
 * This does not use the HTTPS server of `node:https`, because that server cannot
 * exchange its certificate on Bun.
 */
function secured(
  socket: Socket,
  secureContext: SecureContext,
  limitMs: number,
): TLSSocket {
  const secure = new TLSSocket(socket, { isServer: true, secureContext });
  const close = () => {
    secure.destroy();
    socket.destroy();
  };
  const timer = setTimeout(close, limitMs);
  secure.once("secure", () => clearTimeout(timer));
  secure.once("close", () => clearTimeout(timer));
  secure.on("error", close);
  socket.on("error", close);
  return secure;
}

/**
 * Sends the content of a response immediately, but ends the response only after
 * the client has sent its whole request body. Many clients do not read the
 * response before that, and would lose it if the connection closed earlier (RFC
 * 9112, section 9.6).
 */
function lingering(
  response: Response,
  incoming: Readable & Pick<IncomingMessage, "headers">,
): Response {
  const { headers: { "content-length": length = "0", ...others } } = incoming;
  const isBody = length !== "0" || others["transfer-encoding"] !== undefined;
  // After a body timeout, the client will not send the rest.
  const isOver = !isBody || response.status === 408;
  if (isOver || response.body === null) return response;
  const { status, headers, body } = response;
  headers.set("connection", "close");
  const ending = new TransformStream<Uint8Array, Uint8Array>({
    async flush() {
      incoming.resume();
      const signal = AbortSignal.timeout(LINGER_MS);
      await finished(incoming, { signal }).catch(() => {});
    },
  });
  return new Response(body.pipeThrough(ending), { status, headers });
}

function cannotListen(where: HostPort, error: unknown): ExitError {
  return new ExitError(
    EXIT.address,
    `Cannot listen on ${formatHostPort(where)} for HTTP: ${messageOf(error)}`,
    error,
  );
}
