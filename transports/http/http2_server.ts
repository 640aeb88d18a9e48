/**
 * A server for HTTP/2 with prior knowledge or with mutual TLS. It serves frame
 * streams itself and passes all other requests to the routes. Clients may also
 * send single requests with HTTP/1.1, because `fetch` uses it on most runtimes.
 *
 * @module
 */
import { createServer, type Socket } from "node:net";
import {
  type CallHandler,
  type Http2Call,
  Http2Connection,
} from "./http2/connection.ts";
import { ERROR, Http2Error } from "./http2/frames.ts";
import { encodeHeaders, type Headers } from "./http2/hpack.ts";
import {
  formatAddress,
  type HostPort,
  type ListenEvents,
  type Listening,
  type RefusalCode,
} from "../link/channel.ts";
import { type HandshakeLimits, Handshakes, listenOn } from "../node/sockets.ts";
import { listenTls, type TlsSource } from "../node/tls.ts";
import { type Answer, serveHttp1 } from "./http1_connection.ts";
import { CONNECTION_HEADER, type Sender } from "./posts.ts";
import { requestOf } from "./requests.ts";
import {
  channelOf,
  CONTENT_TYPE,
  encodeGoaway,
  STATUS_OF,
  WINDOW_BYTES,
} from "./streams.ts";

/**
 * Options of the server. The limits for handshakes apply to connections without a
 * frame stream, and to TLS handshakes.
 */
export interface Http2ServerOptions extends HandshakeLimits {
  /** Path for frame streams. */
  readonly path: string;
  /** Credentials for mutual TLS. Without them, the server does not use TLS. */
  readonly tls: TlsSource | undefined;
  /** Maximum number of connections. */
  readonly maxConnections: number;
  /** Handles all requests that are not frame streams. */
  readonly respond: (request: Request, sender: Sender) => Promise<Response>;
}

/** Limits of a connection. A frame stream gets more after its handshake. */
const LIMITS = {
  // One call carries the frames of a host. The other calls are for `respond`.
  maxCalls: 8,
  window: 65_535,
  maxReceived: 1 << 20,
  // Hosts need less than 500 bytes, but proxies can add certificates.
  maxHeaderBytes: 16_384,
} as const;
/**
 * Maximum number of consecutive calls on a connection that do not come from a
 * host.
 */
const MAX_STRANGE_CALLS = 16;

/** Number of bytes that show which version of HTTP a client uses. */
const START_BYTES = 4;
/** The first bytes of a client that uses HTTP/1.1. */
const HTTP1_START = /^(?:GET |HEAD|POST|PUT |DELE|CONN|OPTI|TRAC|PATC)$/;
const NOTHING = new Uint8Array(0);

/** Starts the server. Rejects if the port is not available. */
export async function listenHttp2(
  at: HostPort,
  options: Http2ServerOptions,
  events: ListenEvents,
): Promise<Listening> {
  const { maxHalfOpen, tls } = options;
  const connections = new Connections(options, events);
  const accept = (socket: Socket) => connections.add(socket);
  let close: () => Promise<void>;
  if (tls === undefined) {
    const server = createServer(accept);
    await listenOn(server, { ...at, backlog: maxHalfOpen });
    close = () => new Promise((resolve) => server.close(() => resolve()));
  } else {
    const listening = await listenTls(at, {
      ...options,
      tls,
      alpn: ["h2", "http/1.1"],
      refusal: ({ code, message }) => encodeGoaway(`${code}: ${message}`),
    }, { accept, refused: events.refused });
    close = () => listening.close();
  }
  return {
    close: () => {
      const closed = close();
      connections.close();
      return closed;
    },
  };
}

/** An open connection. */
interface Connection extends Sender {
  readonly socket: Socket;
  /** The open frame streams. Some proxies use one connection for several hosts. */
  readonly frameStreams: Set<Http2Call>;
  /** True if the peer has sent a successful single request. */
  hasRequests: boolean;
  /** True if the peer has sent the hello of a host. */
  isHost: boolean;
  /**
   * Number of calls from clients that are not hosts, since the last call from
   * a host. If `isHost` is true, the count restarts every second.
   */
  strangeCalls: number;
  /** When the current second of `strangeCalls` began. */
  countedSinceMs: number;
}

/**
 * The open connections of a server. Limits their number, and closes connections
 * that do not open a frame stream in time.
 */
class Connections {
  readonly #options: Http2ServerOptions;
  readonly #events: ListenEvents;
  readonly #open = new Set<Connection>();
  /** The connections without a frame stream. */
  readonly #silent: Handshakes<Connection>;

  constructor(options: Http2ServerOptions, events: ListenEvents) {
    this.#options = options;
    this.#events = events;
    this.#silent = new Handshakes(options, (connection, code) => {
      // After the last request, some clients keep the connection open for a while.
      const isIdle = connection.hasRequests && code === "handshakeTimeout";
      if (isIdle) connection.socket.destroy();
      else this.#drop(connection, code);
    }, ({ isHost }) => isHost);
  }

  add(socket: Socket): void {
    const { remoteAddress = "unknown", remotePort = 0 } = socket;
    const remote = formatAddress({ host: remoteAddress, port: remotePort });
    const { tls } = this.#options;
    const connection: Connection = {
      socket,
      remote,
      checkPeer: (address) =>
        tls === undefined ? null : tls.distrustOf(socket, address),
      greeted() {
        connection.isHost = true;
        connection.strangeCalls = 0;
      },
      frameStreams: new Set(),
      hasRequests: false,
      isHost: false,
      strangeCalls: 0,
      countedSinceMs: 0,
    };
    socket.setNoDelay(true);
    socket.on("error", () => {});
    socket.once("close", () => {
      this.#silent.finish(connection);
      this.#open.delete(connection);
    });
    this.#open.add(connection);
    if (this.#open.size > this.#options.maxConnections) {
      return this.#drop(connection, "tooManyConnections");
    }
    this.#silent.start(connection);
    peek(socket, (start) => {
      if (HTTP1_START.test(start)) this.#serveHttp1(connection);
      else this.#serveHttp2(connection);
    });
  }

  #serveHttp2(connection: Connection): void {
    new Http2Connection(connection.socket, {
      ...LIMITS,
      open: (call, headers) => this.#serve(call, headers, connection),
      // The connection closes the socket itself.
      failed: () => {
        if (!this.#silent.finish(connection)) return;
        this.#report(connection, "malformedFrame");
      },
    });
  }

  #serveHttp1(connection: Connection): void {
    const { handshakeTimeoutMs } = this.#options;
    serveHttp1(connection.socket, {
      idleMs: handshakeTimeoutMs,
      answer: (headers, request) =>
        isFrameStream(headers, this.#options)
          ? Promise.resolve({ status: 505, headers: {}, body: NOTHING })
          : this.#answer(request, connection),
    });
  }

  close(): void {
    for (const { socket } of this.#open) socket.destroy();
  }

  #serve(
    call: Http2Call,
    headers: Headers,
    connection: Connection,
  ): CallHandler {
    const now = performance.now();
    // A proxy may use the connection for several hosts, some of which are
    // refused again and again.
    if (connection.isHost && now - connection.countedSinceMs >= 1_000) {
      connection.strangeCalls = 0;
      connection.countedSinceMs = now;
    }
    connection.strangeCalls += 1;
    if (connection.strangeCalls > MAX_STRANGE_CALLS) {
      if (!connection.isHost) {
        throw new Http2Error(ERROR.calm, "Too many requests without a hello");
      }
      call.cancel(ERROR.calm);
      return { data() {}, end() {}, close() {} };
    }
    if (isFrameStream(headers, this.#options)) {
      // The handshake of the stream has its own time limit.
      this.#silent.finish(connection);
      return this.#openFrames(call, connection);
    }
    // Creating a `Request` is slow, so handle other routes without one.
    const isKnown = headers.get(":path") === this.#options.path;
    if (!isKnown || headers.get(":method") !== "POST") {
      sendHeaders(call, isKnown ? 405 : 404, { allow: "POST" });
      call.end();
      return { data() {}, end() {}, close() {} };
    }
    const { request, handler } = requestOf(headers);
    this.#answer(request, connection).then(({ body, headers, status }) => {
      sendHeaders(call, status, headers);
      void call.sendData(body);
      call.end();
    });
    return handler;
  }

  /**
   * Passes a request to the routes. Each successful request of a host restarts
   * the timer of the connection. A request must never stop the timer. Otherwise,
   * a client could keep a connection open forever with one request.
   */
  async #answer(
    request: Request | undefined,
    connection: Connection,
  ): Promise<Answer> {
    const { respond } = this.#options;
    const response = request === undefined
      ? new Response(null, { status: 400 })
      : await respond(request, connection)
        .catch(() => new Response(null, { status: 500 }));
    const body = new Uint8Array(await response.arrayBuffer());
    const { headers, status } = response;
    if (status === 200) {
      connection.hasRequests = true;
      const isTimed = connection.isHost && this.#silent.finish(connection);
      if (isTimed) this.#silent.start(connection);
    }
    return { status, headers: Object.fromEntries(headers), body };
  }

  #openFrames(call: Http2Call, connection: Connection): CallHandler {
    const { checkPeer, frameStreams, remote, socket } = connection;
    frameStreams.add(call);
    const { channel, handler } = channelOf(call, {
      remote,
      destroy: () => {
        if (call.cancel()) return void socket.destroy();
        const isLast = frameStreams.delete(call) && frameStreams.size === 0;
        if (isLast) this.#silent.start(connection);
      },
    });
    this.#events.accept(Object.assign(channel, {
      async answer(
        frame: Uint8Array,
        refusal: RefusalCode | null,
      ): Promise<void> {
        const status = refusal === null ? 200 : STATUS_OF[refusal];
        // Before the handshake, the peer may send at most 64 KiB more than this
        // host has read.
        if (refusal === null) {
          call.widen(WINDOW_BYTES);
          connection.isHost = true;
          connection.strangeCalls = 0;
        }
        sendHeaders(call, status, { "content-type": CONTENT_TYPE });
        await channel.write(frame);
        if (refusal !== null) await channel.end();
      },
      checkPeer,
    }));
    return handler;
  }

  #drop(connection: Connection, code: RefusalCode): void {
    this.#report(connection, code);
    connection.socket.destroy();
  }

  #report({ remote }: Connection, code: RefusalCode): void {
    const reason = `Cannot accept a connection: ${REASONS[code] ?? code}`;
    this.#events.refused(remote, code, reason);
  }
}

/**
 * Waits for the first bytes of a connection. The socket delivers them again
 * when `use` returns.
 */
function peek(socket: Socket, use: (start: string) => void): void {
  let start = "";
  const chunks: Uint8Array[] = [];
  const look = (chunk: Uint8Array) => {
    chunks.push(chunk);
    start += String.fromCharCode(...chunk.subarray(0, START_BYTES));
    if (start.length < START_BYTES) return;
    socket.off("data", look);
    socket.pause();
    for (const chunk of chunks.reverse()) socket.unshift(chunk);
    // On Deno, `node:http` loses data if it gets the socket in this event.
    setTimeout(() => {
      if (socket.destroyed) return;
      use(start.slice(0, START_BYTES));
      socket.resume();
    }, 0);
  };
  socket.on("data", look);
}

const REASONS: Partial<Readonly<Record<RefusalCode, string>>> = {
  malformedFrame: "the peer does not use HTTP correctly",
  handshakeTimeout: "the peer opened no frame stream in time",
  tooManyConnections: "too many connections are open",
};

/**
 * Returns true if a call is a frame stream, and not a single request, a request
 * for another route, or a request of a web page.
 */
function isFrameStream(
  headers: Headers,
  { path }: Http2ServerOptions,
): boolean {
  return headers.get(":path") === path && headers.get(":method") === "POST" &&
    !headers.has(CONNECTION_HEADER) && !headers.has("origin");
}

function sendHeaders(
  call: Http2Call,
  status: number,
  headers: Readonly<Record<string, string>>,
): void {
  const encoded = encodeHeaders({ ":status": `${status}`, ...headers });
  call.sendHeaders(encoded, false);
}
