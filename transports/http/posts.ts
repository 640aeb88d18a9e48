/**
 * Connections for runtimes that can only send complete requests with `fetch`.
 * Each connection consists of single `POST` requests, one at a time.
 *
 * The header `balsa-connection` contains the random id of the connection. The
 * header `balsa-request` contains the number of the request, which starts at 0.
 * The client sends the next request when it has read the previous response. The
 * server can therefore refuse a request that is replayed or out of order. An
 * attacker who does not know the id cannot insert requests. Instead of a
 * number, `end` means that the client has closed the connection.
 *
 * The body of a request contains the next bytes of the client. The server
 * responds when it has processed them, and the response contains the next bytes
 * of the server. If the client has nothing to send but waits for the server, it
 * sends empty requests.
 *
 * The header `balsa-busy` of a response means that the server does not read
 * more data yet. The client then sends only empty requests until a response
 * arrives without this header. The server can respond to an empty request at
 * once, and can send its own data in the response. It could not respond to a
 * request whose data it has not read.
 *
 * @module
 */
import { messageOf } from "../../src/contracts/errors.ts";
import {
  type ByteChannel,
  DialError,
  formatAddress,
  type HostPort,
  type RefusalCode,
} from "../link/channel.ts";
import { systemClock } from "../../src/util/clock.ts";
import type { Tasks } from "../../src/util/tasks.ts";
import { Ticker } from "../../src/util/timers.ts";
import { withDeadline } from "../link/timing.ts";
import type { Sender } from "./sender.ts";
import { CONTENT_TYPE, errorOf, STATUS_OF } from "./streams.ts";

/** Header with the id of a connection that consists of single requests. */
export const CONNECTION_HEADER = "balsa-connection";
const REQUEST_HEADER = "balsa-request";
const BUSY_HEADER = "balsa-busy";

/**
 * If a client waits for bytes and has sent no request for this many
 * milliseconds, it sends an empty request. This time is longer than the default
 * of `keepaliveMs`, because a client that sends pings needs no empty requests.
 */
const POLL_MS = 300;
/**
 * Maximum size of a request body. The server cannot respond to pings during a
 * request, and closes a connection without a complete request for three seconds.
 * So a request must not take longer, even at 50 kB/s.
 */
const MAX_REQUEST_BYTES = 128 << 10;
/** Time limit for telling the server that a connection has ended. */
const END_TIMEOUT_MS = 1_000;
const NOTHING = new Uint8Array(0);

/** Sends a request. The global `fetch` has this type. */
export type Fetch = (url: string, init: RequestInit) => Promise<Response>;

/** Options of {@linkcode PostClient}. */
export interface PostClientOptions {
  readonly fetch: Fetch;
  readonly path: string;
  /** Runs the request that closes a connection, which no caller awaits. */
  readonly tasks: Tasks;
}

/**
 * The client side of a connection. The first `write` rejects with a
 * {@linkcode DialError} if the server cannot be reached.
 */
export class PostClient implements ByteChannel {
  readonly remote: string;
  readonly #options: PostClientOptions;
  readonly #id: string = crypto.randomUUID();
  readonly #responses = new BodyReader();
  readonly #aborter = new AbortController();
  readonly #poller: Ticker;
  /** Number of requests so far. */
  #count = 0;
  /** `#count` at the latest call of `#poll`. */
  #polledCount = 0;
  /** Resolves when the latest response was read. Never rejects. */
  #latest: Promise<void> = Promise.resolve();
  /** Number of requests that wait or whose response was not read. */
  #openCount = 0;
  /** True if the server does not read more data yet. */
  #isBusy = false;
  /** Set when the connection has failed or was destroyed. */
  #failure: Error | undefined;

  /** Creates a connection. It sends no request before the first `write`. */
  constructor(at: HostPort, options: PostClientOptions) {
    this.remote = formatAddress(at);
    this.#options = options;
    this.#poller = new Ticker({
      clock: systemClock(),
      tickMs: POLL_MS,
      onTick: () => this.#poll(),
    }).start();
  }

  read(): Promise<Uint8Array> {
    return this.#responses.read();
  }

  async write(bytes: Uint8Array): Promise<void> {
    let at = 0;
    do {
      await this.#send(bytes.subarray(at, at += MAX_REQUEST_BYTES));
    } while (at < bytes.length);
  }

  async #send(bytes: Uint8Array): Promise<void> {
    const response = this.#latest.then(async () => {
      while (this.#isBusy && bytes.length > 0) {
        const { body } = await this.#next(NOTHING);
        await this.#responses.pass(body);
      }
      return await this.#next(bytes);
    });
    this.#openCount++;
    this.#latest = response.then(({ body }) => this.#responses.pass(body))
      .catch((error) => this.#fail(error))
      .then(() => {
        this.#openCount--;
      });
    await response;
  }

  /** Sends the next request. */
  async #next(bytes: Uint8Array): Promise<Response> {
    if (this.#failure !== undefined) throw this.#failure;
    const { signal } = this.#aborter;
    const response = await this.#post(`${this.#count++}`, bytes, signal);
    this.#isBusy = response.headers.has(BUSY_HEADER);
    return response;
  }

  /**
   * The server has processed all written bytes, so `end` only closes the
   * connection.
   */
  end(): Promise<void> {
    this.destroy();
    return Promise.resolve();
  }

  destroy(): void {
    if (this.#failure !== undefined) return;
    this.#fail(new Error("Cannot use a connection: it was destroyed"));
    if (this.#count > 0) this.#options.tasks.start(this.#sayEnd());
  }

  #fail(error: Error): void {
    this.#failure ??= error;
    this.#poller.stop();
    this.#responses.fail(this.#failure);
    this.#aborter.abort(this.#failure);
  }

  /** Asks for bytes of the server if no request was sent recently. */
  #poll(): void {
    const isQuiet = this.#openCount === 0 && this.#polledCount === this.#count;
    this.#polledCount = this.#count;
    // `#fail` handles the error.
    if (isQuiet && this.#responses.isWaiting) {
      this.write(NOTHING).catch(() => {});
    }
  }

  async #post(
    request: string,
    bytes: Uint8Array,
    signal: AbortSignal,
  ): Promise<Response> {
    // Do not call `fetch` as a method of `#options`. Some runtimes refuse this.
    const { fetch, path } = this.#options;
    const response = await fetch(`http://${this.remote}${path}`, {
      method: "POST",
      headers: {
        "content-type": CONTENT_TYPE,
        [CONNECTION_HEADER]: this.#id,
        [REQUEST_HEADER]: request,
      },
      // The caller may reuse the bytes after an abort, so copy them.
      body: bytes.slice(),
      redirect: "manual",
      signal,
    }).catch((error) => {
      throw this.#failure ?? fetchError(error);
    });
    if (response.headers.get("content-type") === CONTENT_TYPE) return response;
    await response.body?.cancel();
    throw errorOf(response.status);
  }

  /** Without this request, the server would wait for its time limits. */
  async #sayEnd(): Promise<void> {
    const outer = new AbortController().signal;
    const deadline = { clock: systemClock(), ms: END_TIMEOUT_MS, outer };
    await withDeadline(deadline, async (signal) => {
      const { body } = await this.#post("end", NOTHING, signal);
      await body?.cancel();
    });
  }
}

/** Describes why `fetch` has failed. */
function fetchError(error: unknown): DialError {
  const cause = error instanceof Error ? error.cause ?? error : error;
  const code: unknown = Reflect.get(Object(cause), "code");
  const what = messageOf(cause) || `${code}`;
  // Node sets the first code, Bun the second one, and Deno has only a message.
  const refused = code === "ECONNREFUSED" || code === "ConnectionRefused" ||
    what.includes("Connection refused");
  return new DialError(`Cannot connect: ${what}`, { refused });
}

/** Options of {@linkcode PostServer}. */
export interface PostServerOptions {
  /**
   * Takes over a connection. Returns `false` if the transport is not running.
   * Its limits apply to these connections, too.
   */
  readonly accept: (channel: ByteChannel) => boolean;
  /**
   * Milliseconds that the server waits for a request that fetches its bytes.
   * Then it closes the connection.
   */
  readonly fetchTimeoutMs: number;
}

/** The server side of all connections that consist of single requests. */
export class PostServer {
  readonly #options: PostServerOptions;
  /** The open connections by id. */
  readonly #open = new Map<string, PostChannel>();

  /** Creates a server without connections. */
  constructor(options: PostServerOptions) {
    this.#options = options;
  }

  /**
   * Responds to a request with the header {@linkcode CONNECTION_HEADER}.
   *
   * @param sender `undefined` if another server has received the request.
   */
  async respond(
    { headers, body }: Request,
    sender: Sender | undefined,
  ): Promise<Response> {
    const id = headers.get(CONNECTION_HEADER) ?? "";
    const request = headers.get(REQUEST_HEADER) ?? "";
    const channel = this.#open.get(id) ??
      (request === "0" ? this.#create(id, sender) : undefined);
    if (channel?.isNext(request)) return await channel.respond(body, sender);
    await body?.cancel();
    if (request === "end") {
      channel?.destroy();
      return reply(NOTHING, 200);
    }
    return new Response(null, { status: channel === undefined ? 404 : 409 });
  }

  /** Returns `undefined` if the id is not valid. */
  #create(id: string, sender: Sender | undefined): PostChannel | undefined {
    if (!/^[\da-f-]{36}$/.test(id)) return undefined;
    const channel = new PostChannel(sender, {
      fetchTimeoutMs: this.#options.fetchTimeoutMs,
      closed: () => this.#open.delete(id),
    });
    this.#open.set(id, channel);
    if (!this.#options.accept(channel)) channel.destroy();
    return channel;
  }
}

/** Bytes that wait for a request that fetches them. */
interface Outgoing extends Waiter<void> {
  readonly bytes: Uint8Array;
  readonly timer: ReturnType<typeof setTimeout>;
}

/** The server side of one connection that consists of single requests. */
class PostChannel implements ByteChannel {
  /** Address of the first request's sender, or `http` if it is unknown. */
  readonly remote: string;
  /** Checks the sender of the latest request. */
  checkPeer?: (address: string) => string | null;
  readonly #fetchTimeoutMs: number;
  readonly #closed: () => void;
  readonly #requests = new BodyReader();
  /** Number of requests so far. */
  #count = 0;
  /** Responds to the current request. `undefined` if there is none. */
  #respond: ((response: Response) => void) | undefined;
  /** Whether the body of the current request was read completely. */
  #isWhole = false;
  #outgoing: Outgoing | undefined;
  /** Status of the next response. */
  #status = 200;
  #isDestroyed = false;
  /** True if the transport has read a hello and trusts its sender. */
  #isGreeted = false;

  /** `closed` is called once, when the channel is destroyed. */
  constructor(
    sender: Sender | undefined,
    { closed, fetchTimeoutMs }: {
      readonly fetchTimeoutMs: number;
      readonly closed: () => void;
    },
  ) {
    this.remote = sender?.remote ?? "http";
    if (sender !== undefined) this.#checkWith(sender);
    this.#fetchTimeoutMs = fetchTimeoutMs;
    this.#closed = closed;
  }

  /** Returns true if `request` is the number of the next request. */
  isNext(request: string): boolean {
    return this.#respond === undefined && request === `${this.#count}`;
  }

  /** Processes the next request. */
  respond(
    body: ReadableStream<Uint8Array> | null,
    sender: Sender | undefined,
  ): Promise<Response> {
    if (sender !== undefined) this.#checkWith(sender);
    this.#count++;
    this.#isWhole = false;
    return new Promise((resolve) => {
      this.#respond = resolve;
      this.#requests.pass(body).then(() => {
        this.#isWhole = true;
        this.#flush();
      }).catch(() => {
        this.destroy();
        resolve(unavailable());
      });
    });
  }

  #checkWith({ checkPeer, greeted }: Sender): void {
    if (this.#isGreeted) greeted();
    this.checkPeer = (address) => {
      const distrust = checkPeer(address);
      this.#isGreeted = distrust === null;
      if (this.#isGreeted) greeted();
      return distrust;
    };
  }

  read(): Promise<Uint8Array> {
    const bytes = this.#requests.read();
    this.#flush();
    return bytes;
  }

  write(bytes: Uint8Array): Promise<void> {
    if (this.#isDestroyed) return Promise.reject(destroyed());
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => this.destroy(), this.#fetchTimeoutMs);
      this.#outgoing = { bytes, timer, resolve, reject };
      this.#flush();
    });
  }

  async sendVerdict(
    frame: Uint8Array,
    refusal: RefusalCode | null,
  ): Promise<void> {
    if (refusal !== null) this.#status = STATUS_OF[refusal];
    await this.write(frame);
    if (refusal !== null) this.destroy();
  }

  /**
   * The responses contain all written bytes, so `end` only closes the
   * connection.
   */
  end(): Promise<void> {
    this.destroy();
    return Promise.resolve();
  }

  destroy(): void {
    if (this.#isDestroyed) return;
    this.#isDestroyed = true;
    this.#closed();
    this.#requests.fail(destroyed());
    this.#respond?.(unavailable());
    clearTimeout(this.#outgoing?.timer);
    this.#outgoing?.reject(destroyed());
  }

  /**
   * Responds if there are bytes to send, or if the reader has processed the
   * request and waits for more.
   */
  #flush(): void {
    const outgoing = this.#outgoing;
    const isBusy = !this.#requests.isWaiting;
    if (!this.#isWhole || outgoing === undefined && isBusy) return;
    const response = reply(outgoing?.bytes ?? NOTHING, this.#status);
    if (isBusy) response.headers.set(BUSY_HEADER, "1");
    this.#respond?.(response);
    this.#respond = undefined;
    this.#isWhole = false;
    this.#outgoing = undefined;
    clearTimeout(outgoing?.timer);
    outgoing?.resolve();
  }
}

function destroyed(): Error {
  return new Error("Cannot use a connection: it was destroyed");
}

/**
 * The response to a request on a closed connection. The client can open a new
 * connection.
 */
function unavailable(): Response {
  return new Response(null, { status: 503 });
}

function reply(bytes: Uint8Array, status: number): Response {
  const headers = { "content-type": CONTENT_TYPE };
  // The response keeps the bytes until they are sent, so copy them.
  return new Response(bytes.slice(), { status, headers });
}

interface Waiter<T> {
  readonly resolve: (value: T) => void;
  readonly reject: (error: Error) => void;
}

/** Passes the chunks of several bodies to one reader, without a queue. */
class BodyReader {
  #source: ReadableStreamDefaultReader<Uint8Array> | undefined;
  /** A chunk that waits for the reader. */
  #chunk: Uint8Array | undefined;
  /** Called when the reader has taken `#chunk`. */
  #taken: () => void = () => {};
  #reader: Waiter<Uint8Array> | undefined;
  #failure: Error | undefined;

  /** True if the reader has processed all chunks and waits for more. */
  get isWaiting(): boolean {
    return this.#reader !== undefined;
  }

  /** Returns the next chunk. Only one call may be pending. */
  read(): Promise<Uint8Array> {
    const chunk = this.#chunk;
    if (chunk !== undefined) {
      this.#chunk = undefined;
      this.#taken();
      return Promise.resolve(chunk);
    }
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return new Promise((resolve, reject) => {
      this.#reader = { resolve, reject };
    });
  }

  /** Resolves when the reader has taken the whole body. */
  async pass(body: ReadableStream<Uint8Array> | null): Promise<void> {
    if (this.#failure !== undefined) {
      await body?.cancel();
      throw this.#failure;
    }
    if (body === null) return;
    this.#source = body.getReader();
    for (;;) {
      const { done, value } = await this.#source.read();
      if (this.#failure !== undefined) throw this.#failure;
      if (done) return;
      // On Deno, an empty body contains an empty chunk.
      if (value.length > 0) await this.#hand(value);
    }
  }

  /** Ends all calls. The reader still gets a chunk that has arrived. */
  fail(error: Error): void {
    this.#failure ??= error;
    this.#source?.cancel().catch(() => {});
    this.#reader?.reject(this.#failure);
    this.#reader = undefined;
    this.#taken();
  }

  #hand(chunk: Uint8Array): Promise<void> {
    const reader = this.#reader;
    if (reader !== undefined) {
      this.#reader = undefined;
      reader.resolve(chunk);
      return Promise.resolve();
    }
    this.#chunk = chunk;
    return new Promise((resolve) => {
      this.#taken = resolve;
    });
  }
}
