/**
 * The listener of the admin server. It runs on `node:http` everywhere, because
 * the servers of Deno and Bun give no access to their connections.
 *
 * @module
 */
import {
  createServer,
  type IncomingMessage,
  type Server,
  type ServerOptions,
  type ServerResponse,
} from "node:http";
import { Server as TcpServer, type Socket } from "node:net";
import { finished } from "node:stream/promises";
import { setImmediate } from "node:timers/promises";
import { getRequestListener, type HttpBindings } from "@hono/node-server";
import { allowKeepAlive } from "../../../../transports/node/deno_bugs.ts";
import { listenOn } from "../../../../transports/node/sockets.ts";
import { messageOf } from "../../../contracts/errors.ts";
import { limitChunks } from "../../../http/body_reader.ts";
import { ReadPause } from "../../../util/read_pause.ts";
import { sleep } from "../../../util/timers.ts";
import { badRequest, describeFailure, NOT_CACHED } from "../../http_error.ts";
import type { Connections } from "./connections.ts";

/**
 * Handles requests. Must not throw. `request.signal` aborts when the client
 * hangs up.
 */
export type FetchHandler = (
  request: Request,
  bindings: HttpBindings,
) => Response | Promise<Response>;

/** A listening server. */
export interface HttpServer {
  /** The address, with the actual port. */
  readonly address: { readonly host: string; readonly port: number };
  /**
   * Stops accepting connections and waits up to `graceMs` for running requests.
   * Then it closes the remaining connections.
   */
  close(graceMs: number): Promise<void>;
}

/** Options for the server that accepts the connections. */
export const SOCKET_OPTIONS = {
  noDelay: true,
  // Detects clients that disappear while they wait for a response.
  keepAlive: true,
  keepAliveInitialDelay: 60_000,
} as const;
/** How often the server checks its time limits. */
const SWEEP_MS = 1_000;
/** How often a closing server looks for idle connections. */
const CLOSING_SWEEP_MS = 20;
/**
 * A closing server closes a connection only after it has been idle for this
 * long, because a request may be on its way.
 */
const LAST_REQUEST_MS = 500;
/** How long a closing server keeps accepting from its listen backlog. */
const LAST_CONNECTIONS_MS = 100;
/** How long a refused client may keep sending its body. */
const LINGER_MS = 30_000;
/** A `Host` header with an IPv6 address. */
const IPV6_HOST = /^\[[\da-f:.]+\](:\d+)?$/i;

/** Serves HTTP/1.1. Rejects if it cannot listen on the address. */
export async function startListener(
  where: HttpServer["address"],
  fetch: FetchHandler,
  connections: Connections,
): Promise<HttpServer> {
  const http = createHttpServer(fetch, connections);
  http.on("connection", (socket: Socket) => connections.add(socket));
  allowKeepAlive(http);
  // In a worker of `node:cluster`, Bun's `node:http` always shares its port.
  const listener = new TcpServer(
    SOCKET_OPTIONS,
    (socket) => http.emit("connection", socket),
  );
  const { address, close } = await runListener(listener, where, connections);
  return {
    address,
    async close(graceMs) {
      await close(graceMs);
      http.close();
    },
  };
}

/**
 * Listens, and enforces the time limits of the `connections` that the caller
 * adds. Rejects if it cannot listen on the address.
 */
export async function runListener(
  listener: TcpServer,
  where: Parameters<typeof listenOn>[1],
  connections: Connections,
): Promise<HttpServer> {
  await listenOn(listener, where);
  const { headMs, idleMs, responseMs } = connections.limits;
  const sweepMs = Math.min(SWEEP_MS, headMs, idleMs, responseMs);
  const timer = setInterval(() => connections.sweep(), sweepMs);
  const bound = listener.address();
  const { port } = typeof bound === "object" && bound !== null ? bound : where;
  return {
    address: { host: where.host, port },
    async close(graceMs) {
      await closeGracefully(listener, connections, graceMs);
      clearInterval(timer);
    },
  };
}

async function closeGracefully(
  listener: TcpServer,
  connections: Connections,
  graceMs: number,
): Promise<void> {
  const start = performance.now();
  const isWithin = (ms: number) => performance.now() - start < ms;
  connections.drain();
  let acceptedCount = 0;
  listener.on("connection", () => acceptedCount += 1);
  // Drain the listen backlog first, or the OS would reset those
  // connections.
  for (let seen = -1; seen < acceptedCount; await nextTurn(1)) {
    if (!isWithin(Math.min(graceMs, LAST_CONNECTIONS_MS))) break;
    seen = acceptedCount;
  }
  // Only stop accepting. The `close` of `node:http` also cuts idle
  // connections, whose clients have not been told yet.
  TcpServer.prototype.close.call(listener);
  while (connections.open > 0 && isWithin(graceMs)) {
    connections.sweep(LAST_REQUEST_MS);
    await nextTurn(CLOSING_SWEEP_MS);
  }
  connections.closeAll();
}

/** Creates a server for the requests of `connections`. It does not listen. */
export function createHttpServer(
  fetch: FetchHandler,
  connections: Connections,
  options: ServerOptions = {},
): Server {
  const respond = getRequestListener(
    async (request, bindings) => {
      const { incoming, outgoing } = bindings as HttpBindings;
      const response = await fetch(request, { incoming, outgoing });
      if (incoming.complete) return response;
      outgoing.once("close", () => discard(incoming));
      return lingering(response, incoming);
    },
    {
      // HTTP/1.0 allows requests without a Host header.
      hostname: "localhost",
      autoCleanupIncoming: false,
      overrideGlobalObjects: false,
      errorHandler: refuseMalformed,
    },
  );
  const pause = new ReadPause(nextTurn);
  const serve = (incoming: IncomingMessage, outgoing: ServerResponse) => {
    // Bun still reads the sockets that were ready when the pause began.
    const isPipelinedInPause = pause.isActive && outgoing.socket === null;
    if (isPipelinedInPause || !connections.beginRequest(outgoing)) {
      incoming.socket.destroy();
      // Otherwise, `node:http` destroys it later with a costly stack trace.
      incoming.destroy();
      void pause.begin();
      return;
    }
    normalize(incoming);
    limitChunks(incoming);
    // A client may pipeline requests. Each request runs after the response to
    // the previous one (RFC 9112, section 9.3.2).
    const run = () =>
      takeTurn(incoming.socket, () => respond(incoming, outgoing));
    if (outgoing.socket === null) outgoing.once("socket", run);
    else run();
  };
  // Disable the built-in timeouts: `Connections` times headers, and evicts a
  // client whose body stalls when it needs the room.
  const times = { keepAliveTimeout: 0, requestTimeout: 0 };
  const server = createServer(
    { ...SOCKET_OPTIONS, ...times, ...options },
    serve,
  );
  server.on("connection", (socket: Socket) => pause.add(socket));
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
  return server;
}

const servedInTurn = new Set<Socket>();

/**
 * Runs one request per connection and turn of the event loop. Otherwise, a whole
 * pipeline would run before any other socket is read.
 */
function takeTurn(socket: Socket, respond: () => void): void {
  if (socket.destroyed) return;
  if (servedInTurn.has(socket)) {
    void setImmediate().then(() => takeTurn(socket, respond));
    return;
  }
  if (servedInTurn.size === 0) {
    void setImmediate().then(() => servedInTurn.clear());
  }
  servedInTurn.add(socket);
  respond();
}

/** Rewrites the valid forms of a request that `@hono/node-server` refuses. */
function normalize(incoming: IncomingMessage): void {
  const { headers, url = "" } = incoming;
  // `OPTIONS *` is about the whole server, but a URL needs a path.
  incoming.url = url === "*" ? "/*" : url.replace(/%2e/gi, ".");
  const origin = `http://${headers.host}`;
  if (IPV6_HOST.test(headers.host ?? "") && URL.canParse(origin)) {
    headers.host = new URL(origin).host;
  }
}

/**
 * Sends the content of a refusal immediately, but ends the response only after
 * the client has sent its whole request body. Many clients do not read the
 * response before that, and would lose it if the connection closed earlier (RFC
 * 9112, section 9.6).
 */
function lingering(response: Response, incoming: IncomingMessage): Response {
  const { "content-length": length = "0", ...others } = incoming.headers;
  const isBody = length !== "0" || others["transfer-encoding"] !== undefined;
  if (!isBody || response.ok || response.body === null) return response;
  const { status, headers, body } = response;
  headers.set("connection", "close");
  const ending = new TransformStream<Uint8Array, Uint8Array>({
    async flush() {
      discard(incoming);
      const signal = AbortSignal.timeout(LINGER_MS);
      await finished(incoming, { signal }).catch(() => {});
    },
  });
  return new Response(body.pipeThrough(ending), { status, headers });
}

/**
 * Reads the rest of a body without keeping it in the stream of the `Request`,
 * and without asking for it with "100 Continue".
 */
function discard(incoming: IncomingMessage): void {
  incoming.removeAllListeners("data").removeAllListeners("resume").resume();
}

function refuseMalformed(error: unknown): Response {
  const failure = badRequest(messageOf(error));
  const { body, status } = describeFailure(failure, "GET");
  const headers = { "cache-control": NOT_CACHED };
  return Response.json(body, { status, headers });
}

/** Waits for `ms` and then until pending input has been read. */
async function nextTurn(ms: number): Promise<void> {
  await sleep(ms);
  await setImmediate();
}
