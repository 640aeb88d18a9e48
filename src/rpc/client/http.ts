/**
 * Sends the client's requests, and interprets whatever comes back.
 *
 * @module
 */
import { createParser, type EventSourceMessage } from "eventsource-parser";
import { decodeResponse } from "../../codec/client_cbor.ts";
import { fromOwnJson } from "../../codec/json.ts";
import {
  fromErrorData,
  messageOf,
  RaftError,
  type RaftErrorCode,
} from "../../contracts/errors.ts";
import { joinBytes } from "../../util/bytes.ts";
import type { Clock } from "../../util/clock.ts";
import { LocalError } from "../../util/fetch_errors.ts";
import { isObject } from "../../util/is_object.ts";
import { proxyHint } from "../../util/proxy.ts";
import { type LimitRead, readChunks } from "../../util/read_chunks.ts";
import { isPlainObject } from "../../util/realm.ts";
import { describeRedirect } from "../../util/redirects.ts";
import { within } from "../../util/timers.ts";
import type { Attempt, FailoverContext, Failure } from "./failover.ts";
import {
  CBOR_TYPE,
  LENGTH_HEADER,
  type ResponseBody,
  type ResponsePart,
  type Result,
  ROUTE,
  TIMEOUT_MS,
} from "../protocol.ts";
import type { StreamPool } from "./stream_pools.ts";

/** Options of `connect`. */
export interface ConnectOptions {
  /**
   * Headers for `authorize`. A function runs once for each call, when you make
   * it, and for each connection of a feed or live query. So it can refresh a token, or act for
   * the current user. Only calls with equal headers share a request. Hop-by-hop
   * and `Content-*` headers are dropped.
   */
  readonly headers?:
    | RequestInit["headers"]
    | (() => RequestInit["headers"] | Promise<RequestInit["headers"]>);
  /**
   * Sends the requests, for example with cookies or through a service binding.
   * It might add another user's credentials to each one, so calls then never
   * share a request. On Deno over HTTP/2, more than 80 live queries and feeds
   * then share their slots. Only the default `fetch` replaces a silent connection.
   *
   * @default {the global fetch}
   */
  readonly fetch?:
    | ((url: string, init: RequestInit) => Response | Promise<Response>)
    | undefined;
}

/** `fetch` copies a plain object faster than `Headers`. */
export type HeaderRecord = Readonly<Record<string, string>>;

export interface HttpContext extends FailoverContext {
  readonly fetch: NonNullable<ConnectOptions["fetch"]>;
  /** Returns the pools in which a new stream needs a slot. */
  readonly findPools?: () => readonly StreamPool[];
  readonly headers: ConnectOptions["headers"];
  /** The names and values of the latest headers, and their converted form. */
  lastHeaders?: { readonly texts: unknown[]; readonly record: HeaderRecord };
  /**
   * Which calls may share a request: those of the same `task` or `microtask`
   * queue, or `none` if equal headers do not imply the same caller.
   */
  readonly sharing: "task" | "microtask" | "none";
}

/**
 * A body up to this size is read without progress reports, because even a slow
 * link delivers it before the attempt counts as silent.
 */
const SMALL_BYTES = 16 << 10;
/**
 * Headers that describe a single transfer, and are wrong if copied from another
 * request.
 */
const TRANSFER_HEADER =
  /^(?:(?:content|proxy)-.*|(?:accept|transfer)-encoding|connection|expect|host|http2-settings|keep-alive|last-event-id|te|trailer|upgrade)$/;
const PROXY_CODES: Readonly<Record<number, RaftErrorCode>> = {
  401: "forbidden",
  403: "forbidden",
  413: "tooLarge",
  429: "overloaded",
};

/** Rejects with a {@linkcode LocalError}, or with the reason of the signal. */
export async function readHeaders(
  context: HttpContext,
  signal: AbortSignal | undefined,
  timeoutMs: number = TIMEOUT_MS,
): Promise<HeaderRecord> {
  const { clock, headers } = context;
  try {
    const given = typeof headers === "function"
      ? await within(Promise.resolve(headers()), timeoutMs, { clock, signal })
      : headers;
    return toRecord(context, given ?? {});
  } catch (cause) {
    signal?.throwIfAborted();
    const message = `Cannot get the headers of a call: ${messageOf(cause)}`;
    throw new LocalError(message, { cause });
  }
}

/** Compares the content, because a program may renew a token in place. */
function toRecord(
  context: HttpContext,
  given: NonNullable<RequestInit["headers"]>,
): HeaderRecord {
  const texts = isPlainObject(given)
    ? [...Object.keys(given), ...Object.values(given)]
    : undefined;
  const last = context.lastHeaders;
  const isSame = texts !== undefined && texts.length === last?.texts.length &&
    texts.every((text, at) =>
      typeof text === "string" && text === last.texts[at]
    );
  if (isSame) return last.record;
  const record = Object.fromEntries(
    [...toHeaders(given)].filter(([name]) => !TRANSFER_HEADER.test(name)),
  );
  if (texts) context.lastHeaders = { texts, record };
  return record;
}

/** The runtime's own error would quote the value, which may be a token. */
function toHeaders(given: NonNullable<RequestInit["headers"]>): Headers {
  try {
    return new Headers(given);
  } catch {
    throw new TypeError(
      "A header has a line break or another invalid character, or is not UTF-8 text",
    );
  }
}

export function request(
  { fetch }: Pick<HttpContext, "fetch">,
  url: string,
  given: HeaderRecord,
  signal: AbortSignal,
  body?: string | Uint8Array,
): Promise<Response> {
  const headers = { ...given };
  // A redirect would turn a POST into a GET, or carry credentials elsewhere.
  const init: RequestInit = { headers, redirect: "manual", signal };
  if (body !== undefined) {
    headers["content-type"] = typeof body === "string"
      ? "application/json"
      : CBOR_TYPE;
    init.method = "POST";
    init.body = body as BodyInit;
  }
  try {
    return Promise.resolve(fetch(url, init));
  } catch (cause) {
    // `fetch` reports network errors by rejecting. If it throws, nothing was
    // sent.
    const message = `Cannot send the call: ${messageOf(cause)}`;
    throw new LocalError(message, { cause });
  }
}

/**
 * Reads a body that has either an error, or a result for each of `count` calls.
 * Returns `{}` for any other body.
 */
export async function readBody(
  response: Response,
  attempt: Attempt,
  count: number,
): Promise<ResponseBody> {
  const bytes = await download(response, attempt);
  const isCbor = response.headers.get("content-type")?.startsWith(CBOR_TYPE);
  try {
    const body = isCbor
      ? decodeResponse(bytes) as ResponseBody
      : parseBody(new TextDecoder().decode(bytes));
    return checkBody(body, count, isCbor);
  } catch {
    return {};
  }
}

export function hasParts({ headers, status }: Response): boolean {
  const type = headers.get("content-type") ?? "";
  return status === 200 && type.startsWith("text/event-stream");
}

/** Yields the parts of a response, with each result at the position of its call. */
export async function* readParts(
  response: Response,
  { onHeartbeat, signal }: Attempt,
  count: number,
): AsyncIterable<ResponsePart> {
  for await (const events of readEvents(response, signal)) {
    onHeartbeat();
    for (const { data, event } of events) {
      if (event !== undefined) continue;
      const body = parseBody(data) as ResponsePart;
      const { positions } = body;
      const { results } = checkBody(body, positions?.length);
      if (!results || !positions.every((at) => at >>> 0 === at && at < count)) {
        throw new TypeError("A part of the response is malformed");
      }
      const placed: (Result | null)[] = [];
      results.forEach((result, at) => placed[positions[at] as number] = result);
      yield { ...body, results: placed };
    }
  }
}

/** Yields the server-sent events that each chunk completes, which may be none. */
export async function* readEvents(
  response: Response,
  signal: AbortSignal,
  limit?: LimitRead,
): AsyncIterable<readonly EventSourceMessage[]> {
  const events: EventSourceMessage[] = [];
  const parser = createParser({ onEvent: (event) => events.push(event) });
  // Some platforms have no streams.
  if (!response.body?.getReader) {
    parser.feed(await response.text());
    return yield events;
  }
  const decoder = new TextDecoder();
  for await (const chunk of readChunks(response.body, signal, limit)) {
    parser.feed(decoder.decode(chunk, { stream: true }));
    yield events.splice(0);
  }
}

function checkBody(
  body: ResponseBody,
  count: number,
  isCbor = false,
): ResponseBody {
  const { error, index = 0, results } = body;
  if (results === undefined) return error ? { error } : {};
  if (results.length !== count || !Number.isSafeInteger(index)) return {};
  const read = results.map((result) => readResult(result, isCbor));
  return { ...body, results: read };
}

function readResult(result: Result | null, isCbor: boolean): Result | null {
  if (result === null) return null;
  const { cbor, error } = result;
  // JSON omits a value that is `undefined`.
  const hasValue = isCbor ? "value" in result : isPlainObject(result);
  const isValid = error === undefined
    ? cbor !== undefined || hasValue
    : typeof error.message === "string";
  if (!isValid) throw new TypeError("A result in the response is malformed");
  return cbor === undefined ? result : { value: decodeResponse(cbor) };
}

async function download(
  response: Response,
  { onProgress, signal }: Attempt,
): Promise<Uint8Array> {
  onProgress(0);
  const { headers } = response;
  const length = Number(
    headers.get(LENGTH_HEADER) ?? headers.get("content-length") ?? NaN,
  );
  // Streams are slow, and some platforms have none.
  if (length <= SMALL_BYTES || !response.body?.getReader) {
    return new Uint8Array(await response.arrayBuffer());
  }
  const chunks: Uint8Array[] = [];
  let received = 0;
  for await (const chunk of readChunks(response.body, signal)) {
    received += chunk.length;
    onProgress(received / length || 0);
    chunks.push(chunk);
  }
  return joinBytes(chunks);
}

/** A proxy or a middleware may respond with anything. */
export function parseBody(text: string): ResponseBody {
  try {
    const body = fromOwnJson(JSON.parse(text));
    return isObject(body) ? body : {};
  } catch {
    return {};
  }
}

/**
 * Returns the member's error, or else derives one from the HTTP status.
 *
 * @param isFromMember True if the error certainly comes from a member and not
 * from a middleware, so that even an unknown code is passed on.
 */
export function toFailure(
  { clock }: HttpContext,
  address: string,
  response: Response,
  { error }: Result,
  isFromMember = false,
): Failure<RaftError> {
  const { headers, status } = response;
  const code = error?.code as RaftErrorCode;
  const sent = fromErrorData({ ...error, code, message: `${error?.message}` });
  // If a later release refuses a whole request with a new code, it sets this
  // outcome.
  isFromMember ||= sent.outcome === "notAppended";
  if (typeof sent.httpStatus === "number" || isFromMember && error) {
    return { error: sent };
  }
  const known = PROXY_CODES[status];
  const hint = known !== undefined
    ? "from a proxy or middleware"
    : status === 500
    ? "(did authorize throw, or a middleware parse the CBOR body as JSON?). See the server's log"
    : `instead of a response of rpcApp, after appending ${ROUTE}`;
  const redirect = describeRedirect(response, address + ROUTE);
  const got = redirect === undefined
    ? `HTTP status ${status} ${hint}`
    : `${redirect}. The client follows no redirects, so give it the final URL, without ${ROUTE}`;
  return {
    error: new RaftError(
      known ?? "unreachable",
      `Cannot call the member at ${address}: got ${got}${proxyHint(address)}`,
    ),
    // A wrong path gets a 404, a redirect or the application's home page.
    isRefusal: status < 500 && status !== 408,
    retryAfterMs: status === 429 || status === 503
      ? parseRetryAfter(headers.get("retry-after") ?? "", clock)
      : undefined,
  };
}

/** The header is a number of seconds or a date. */
function parseRetryAfter(text: string, clock: Clock): number | undefined {
  const ms = /^\d+(?:\.\d+)?$/.test(text)
    ? Number(text) * 1000
    : Date.parse(text) - clock.wallNow();
  return Number.isFinite(ms) ? Math.max(0, ms) : undefined;
}
