/**
 * Sends requests to one member at a time, and fails over to the next.
 *
 * @module
 */
import * as z from "zod/mini";
import type { ProposalOutcome } from "@balsa/raft";
import {
  brandClass,
  callback,
  checkHeaderValue,
  messageOf,
  type OptionShape,
  parseOptions,
  redactUrls,
  sleep,
  wholeNumber,
} from "../internal/client.ts";

/** An HTTP request of the client. */
export interface KvRequest {
  /** `GET` or `POST`. */
  readonly method: string;
  /** Names in lower case. */
  readonly headers: Readonly<Record<string, string>>;
  /** The body of a `POST`. */
  readonly body?: Uint8Array<ArrayBuffer> | undefined;
  /** Cancels the request and its response. */
  readonly signal: AbortSignal;
}

/** Options of {@linkcode KvClient}. */
export interface KvClientOptions {
  /**
   * URLs of members, for example `http://127.0.0.1:8001`. The client starts
   * with the first and fails over in order. A URL may include a path, for
   * example for a proxy that routes by path.
   */
  readonly endpoints: readonly string[];
  /**
   * The token for clients, if the servers need one. A function is called for
   * every request, so that the token can change while the client is in use.
   *
   * @default {none}
   */
  readonly token?: string | (() => string) | undefined;
  /** Number of the group. @default {1} */
  readonly group?: number | undefined;
  /**
   * Time limit for a call, in milliseconds. If members fail, the client retries
   * the call until then.
   *
   * @default {10_000}
   */
  readonly timeoutMs?: number | undefined;
  /**
   * Rejects calls with `unreachable` as soon as every endpoint has failed to
   * connect, provided that no member has ever responded. This lets a
   * short-lived program report a wrong address without waiting for `timeoutMs`.
   *
   * @default {false}
   */
  readonly failFast?: boolean | undefined;
  /**
   * Sends a request. Use it to trust a private certificate authority, with
   * `fetchWithCa` of `@balsa/raft/tools`.
   *
   * @default {the global fetch}
   */
  readonly fetch?:
    | ((url: string, request: KvRequest) => Promise<Response>)
    | undefined;
}

/** The options of a client with their defaults. */
export interface ClientSettings extends KvClientOptions {
  readonly group: number;
  readonly timeoutMs: number;
}

/** The longest delay that timers support. Longer ones fire immediately. */
const MAX_TIMEOUT_MS = 2 ** 31 - 1;

const OPTIONS = z.strictObject(
  {
    endpoints: z.array(z.string()).check(z.minLength(1)),
    token: z.optional(z.union(
      [z.string(), callback<() => string>()],
      "a string or a function",
    )),
    group: z._default(wholeNumber(), 1),
    timeoutMs: z._default(
      z.number().check(z.positive(), z.maximum(MAX_TIMEOUT_MS)),
      10_000,
    ),
    failFast: z.optional(z.boolean()),
    fetch: z.optional(callback<NonNullable<KvClientOptions["fetch"]>>()),
  } satisfies OptionShape<KvClientOptions>,
);

/** @throws {TypeError | RangeError} If an option is wrong. */
export function parseClientOptions(options: KvClientOptions): ClientSettings {
  return parseOptions("Cannot create a client", OPTIONS, options);
}

/** The parts of a {@linkcode KvError}. */
export type KvErrorParts = Pick<
  KvError,
  "code" | "message" | "outcome" | "retryable"
>;

/** The error of a failed call. */
export class KvError extends Error {
  static {
    brandClass(this, "KvError");
  }

  /**
   * The reason. A code of the HTTP interface, for example `preconditionFailed`,
   * `noSuchLease` or `unauthorized`, or one of these:
   *
   * - `timeout`: no member has responded in time.
   * - `unreachable`: see {@linkcode KvClientOptions.failFast}.
   * - `badResponse`: the response does not come from a member, but for example
   *   from a proxy.
   * - `leaseLost`: the client could not renew a lease or a lock in time, or
   *   the lease was revoked.
   * - `tokenFailed`: the `token` function threw an error.
   * - `overloaded`: too many calls are waiting, in this client or on the
   *   server.
   */
  readonly code: string;
  /**
   * For a write: `notAppended` if it has no effect, and `unknown` if it may
   * still take effect. `undefined` for a read.
   */
  readonly outcome: ProposalOutcome | undefined;
  /** True if the same call can succeed later. */
  readonly retryable: boolean;

  /** Creates an error from its parts. */
  constructor(
    { code, message, outcome, retryable }: KvErrorParts,
    cause?: unknown,
  ) {
    super(message, cause === undefined ? undefined : { cause });
    this.name = "KvError";
    this.code = code;
    this.outcome = outcome;
    this.retryable = retryable;
  }
}

/** Longest pause between two attempts. */
const MAX_PAUSE_MS = 1_000;
/** How much of an unexpected response an error message quotes. */
const MAX_FOREIGN_LENGTH = 200;
/**
 * HTTP statuses after which another member or a later attempt can succeed. A
 * member responds with 500 after an internal error.
 */
const TEMPORARY: ReadonlySet<number> = new Set([408, 429, 500, 502, 503, 504]);

const errorSchema = z.object({
  error: z.object({
    code: z.string(),
    message: z.string(),
    outcome: z.optional(z.enum(["notAppended", "unknown"])),
  }),
});

/** The members that a client can use. */
export class Members {
  readonly #urls: readonly string[];
  readonly #token: KvClientOptions["token"];
  readonly #fetch: NonNullable<KvClientOptions["fetch"]>;
  /** Position of the member that gets the next request. */
  #at = 0;
  #leaving = new AbortController();
  /**
   * With `failFast`, the members yet to fail. Cleared by the first response.
   */
  #untried: Set<string> | undefined;

  /** @throws {TypeError} If an endpoint is not the URL of a member. */
  constructor({ endpoints, failFast, fetch, group, token }: ClientSettings) {
    const prefix = group === 1 ? "" : `/groups/${group}`;
    this.#urls = endpoints.map((endpoint) => toBaseUrl(endpoint) + prefix);
    this.#token = token;
    if (failFast === true) this.#untried = new Set(this.#urls);
    this.#fetch = fetch ?? sendRequest;
  }

  /** URL of the member that gets the next request. */
  get current(): string {
    return this.#urls[this.#at] ?? "";
  }

  /** Aborts when the client switches to the next member. */
  get left(): AbortSignal {
    return this.#leaving.signal;
  }

  /** Number of members. */
  get count(): number {
    return this.#urls.length;
  }

  /**
   * Sends a request to the member at `url` and reads the response. After a
   * temporary error, the next request goes to another member.
   *
   * @param caller Aborts if the caller no longer needs the response. This does
   *   not trigger a failover.
   * @throws {KvError} If the response is an error or does not arrive.
   */
  async request<T>(
    url: string,
    path: string,
    request: KvRequest,
    read: (response: Response) => T | Promise<T>,
    caller?: AbortSignal,
  ): Promise<T> {
    try {
      return await this.ask(url, path, request, read, this.count > 1);
    } catch (error) {
      const isTemporary = error instanceof KvError && error.retryable;
      if (isTemporary && caller?.aborted !== true) this.leave(url);
      throw error;
    }
  }

  /**
   * Like {@linkcode request}, but never fails over.
   *
   * @param canSwitch Whether a proxy's 404 is retryable on another member.
   */
  async ask<T>(
    url: string,
    path: string,
    request: KvRequest,
    read: (response: Response) => T | Promise<T>,
    canSwitch = false,
  ): Promise<T> {
    const outcome = request.method === "GET" ? undefined : "unknown";
    try {
      const token = this.#currentToken(request);
      const headers = token === undefined
        ? request.headers
        : { authorization: `Bearer ${token}`, ...request.headers };
      // Browsers reject `fetch` when it is called as a method of another
      // object.
      const send = this.#fetch;
      const response = await send(url + path, { ...request, headers });
      this.#untried = undefined;
      if (response.ok) return await read(response);
      const { status } = response;
      const error = parseError(status, await response.text(), outcome);
      const isMissing = status === 404 && error.code === "badResponse";
      throw isMissing && canSwitch ? temporary(error) : error;
    } catch (error) {
      if (error instanceof KvError) throw error;
      // After a timeout, the member may just be slow.
      if (!request.signal.aborted) this.#untried?.delete(url);
      // `fetch` puts the actual reason in the error's cause.
      const reason = error instanceof TypeError && error.cause || error;
      throw new KvError({
        code: "unreachable",
        message: `Cannot use the member at ${url}: ${
          messageOf(reason) || messageOf(error)
        }`,
        outcome,
        retryable: this.#untried?.size !== 0,
      }, error);
    }
  }

  #currentToken({ method }: KvRequest): string | undefined {
    try {
      const token = typeof this.#token === "function"
        ? this.#token()
        : this.#token;
      checkHeaderValue("it", token ?? "");
      return token;
    } catch (error) {
      throw new KvError({
        code: "tokenFailed",
        message: `Cannot use the token: ${messageOf(error)}`,
        outcome: method === "GET" ? undefined : "notAppended",
        retryable: false,
      }, error);
    }
  }

  /**
   * Switches to the next member if the client still uses the member at `url`.
   */
  leave(url: string): void {
    // Several requests to the same member can fail, but switch only once.
    if (url !== this.current || this.#urls.length === 1) return;
    this.#at = (this.#at + 1) % this.#urls.length;
    this.#leaving.abort();
    this.#leaving = new AbortController();
  }

  /**
   * Backs off exponentially before a retry.
   *
   * @param attempts Number of attempts that have failed. The first pause comes
   * after every member has failed.
   */
  async pause(attempts: number): Promise<void> {
    const rounds = Math.floor(attempts / this.#urls.length);
    if (rounds === 0) return;
    const longest = Math.min(MAX_PAUSE_MS, 25 * 2 ** Math.min(rounds, 10));
    // Add jitter, so that clients do not retry in lockstep.
    const pauseMs = longest * (0.5 + Math.random() / 2);
    await sleep(pauseMs);
  }
}

function sendRequest(url: string, request: KvRequest): Promise<Response> {
  // A redirect could send the request on over plain HTTP.
  return fetch(url, {
    ...request,
    body: request.body ?? null,
    redirect: "manual",
  });
}

/** Returns the URL without a trailing slash, so that paths can follow. */
function toBaseUrl(endpoint: string): string {
  if (URL.canParse(endpoint)) {
    const { hash, origin, pathname, protocol, search } = new URL(endpoint);
    const isHttp = protocol === "http:" || protocol === "https:";
    if (isHttp && search + hash === "") {
      return origin + pathname.replace(/\/+$/, "");
    }
  }
  throw new TypeError(
    `Cannot create a client: an endpoint is "${
      redactUrls(endpoint)
    }", expected a URL such as http://127.0.0.1:8001`,
  );
}

/**
 * Parses an error response, which may also come from a proxy.
 *
 * @param unknown The outcome to assume if the response has none.
 */
function parseError(
  status: number,
  text: string,
  unknown: ProposalOutcome | undefined,
): KvError {
  const retryable = TEMPORARY.has(status);
  const { data } = errorSchema.safeParse(parseOrNull(text));
  if (data !== undefined) {
    const { code, message, outcome } = data.error;
    return new KvError({ code, message, outcome, retryable });
  }
  return new KvError({
    code: "badResponse",
    message:
      `Cannot use the response: it has status ${status} and begins with ${
        JSON.stringify(text.slice(0, MAX_FOREIGN_LENGTH))
      }, expected a response of a member`,
    outcome: unknown,
    retryable,
  });
}

function temporary({ code, message, outcome }: KvError): KvError {
  return new KvError({ code, message, outcome, retryable: true });
}

/** Parses JSON, or returns null if the text is invalid. */
export function parseOrNull(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}
