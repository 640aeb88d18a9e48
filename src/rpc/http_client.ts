/**
 * Carries the calls of a {@linkcode FailoverClient} over HTTP, and follows the feed.
 *
 * @module
 */
import { createParser, type EventSourceMessage } from "eventsource-parser";
import * as z from "zod/mini";
import { fromOwnJson, toJson } from "../codec/json.ts";
import { abortSignal, checkOptions } from "../codec/options.ts";
import { checkSize } from "../codec/value_size.ts";
import {
  isRaftError,
  RaftError,
  type RaftErrorCode,
} from "../contracts/errors.ts";
import type { NamedCall } from "../contracts/named_calls.ts";
import type { Methods } from "../host/calls/named_calls.ts";
import type { FeedItem, ReadOptions, WatchOptions } from "../host/options.ts";
import { interruptible } from "../util/aborts.ts";
import type { Clock } from "../util/clock.ts";
import { noop } from "../util/tasks.ts";
import { sleep, within } from "../util/timers.ts";
import { type Call, type CallResult, isWrite } from "./calls.ts";
import {
  backoffMs,
  FailoverClient,
  type RemoteCommandOptions,
  unreachable,
} from "./failover.ts";
import {
  MAX_BODY_BYTES,
  PING_MS,
  type ResponseBody,
  TIMEOUT_MS,
} from "./protocol.ts";

/** Options of `connect`. */
export interface ConnectOptions {
  /**
   * Headers for `authorize`. A function is called for each request, so it can
   * refresh a token.
   */
  readonly headers?:
    | RequestInit["headers"]
    | (() => RequestInit["headers"] | Promise<RequestInit["headers"]>);
  /**
   * Sends the requests, for example with cookies or through a service binding.
   *
   * @default {the global fetch}
   */
  readonly fetch?:
    | ((url: string, init: RequestInit) => Response | Promise<Response>)
    | undefined;
}

/**
 * A connection to a service. If a member fails, calls fail over to another one
 * until their deadline (10 s by default). They reject like a member's calls, or
 * with `forbidden` or `unreachable`.
 */
export interface Client<C, Q, E> {
  /** A method for each command. A call takes effect at most once. */
  readonly commands: Methods<C, RemoteCommandOptions>;
  /** A method for each query. By default, the read is linearizable. */
  readonly queries: Methods<Q, Omit<ReadOptions, "forward" | "minIndex">>;
  /**
   * Yields the events after the cursor `after`, or only new ones by default.
   * Once connected, it outlasts any outage, and resumes without gap or duplicate.
   *
   * @throws {RaftError} `compacted` if the members no longer have the next event,
   * `forbidden`, or the last error if it cannot connect in the first 10 s.
   */
  watch(options?: WatchOptions): AsyncIterable<FeedItem<E>>;
}

/** The presumed number of members behind a load balancer. */
const MIN_MEMBERS = 3;
/**
 * Browsers and proxies may retry a request without the client's knowledge. These
 * codes mean that the request itself is unacceptable, so a duplicate fails too.
 * After any other error, a duplicate may still succeed.
 */
const NO_COPY_APPLIED: ReadonlySet<RaftErrorCode> = new Set([
  "forbidden",
  "invalidCommand",
  "keyReused",
]);
const WATCH_OPTIONS = { after: z.string(), signal: abortSignal() };

export function createHttpClient<C, Q, E>(
  addresses: readonly string[],
  options: ConnectOptions,
  clock: Clock,
): Client<C, Q, E> {
  const http = new HttpTransport(addresses, options, clock);
  const { command, query } = new FailoverClient({
    addresses,
    clock,
    timeoutMs: TIMEOUT_MS,
    copy(call) {
      checkSize(call, MAX_BODY_BYTES);
      return toJson(call);
    },
    send: (address, call, signal) => http.send(address, call, signal),
  });
  return {
    commands: proxyMethods(command),
    queries: proxyMethods(query),
    watch(options = {}) {
      checkOptions("Cannot watch", options, WATCH_OPTIONS);
      const follow = (signal: AbortSignal) =>
        http.follow<E>(options.after, signal);
      return {
        [Symbol.asyncIterator]: () => interruptible(follow, options.signal),
      };
    },
  };
}

/** The client knows the names only as types, so almost any name is a method. */
function proxyMethods<Call, Options>(
  send: (call: NamedCall, options?: Options) => Promise<unknown>,
): Methods<Call, Options> {
  return new Proxy({} as Methods<Call, Options>, {
    // `await`, `JSON.stringify` and `String` must not start a call.
    get: (target, name) =>
      typeof name === "symbol" || name in target || name === "then" ||
        name === "toJSON"
        ? Reflect.get(target, name)
        : (input: unknown, options?: Options) => send({ name, input }, options),
  });
}

class HttpTransport {
  readonly #addresses: readonly string[];
  readonly #options: ConnectOptions;
  readonly #clock: Clock;

  constructor(
    addresses: readonly string[],
    options: ConnectOptions,
    clock: Clock,
  ) {
    this.#addresses = addresses;
    this.#options = options;
    this.#clock = clock;
  }

  async send(
    address: string,
    call: Call,
    signal: AbortSignal,
  ): Promise<CallResult> {
    const [path, fields] = toRequest(call);
    const response = await this.#fetch(address + path, signal, fields);
    const body = parseBody(await response.text());
    const { error, index, isLeader, value } = body;
    if (isLeader === undefined) {
      return {
        error: toError(address, response.status, body, isWrite(call)),
      };
    }
    const isBug = error?.handler === "failed";
    const result = { value, error: error && { ...error, isBug } };
    return {
      value: call.type === "commitIndex"
        ? index
        : call.type === "propose"
        ? { index, result }
        : result,
      leader: isLeader ? address : null,
    };
  }

  async *follow<E>(
    after: string | undefined,
    signal: AbortSignal,
  ): AsyncIterable<FeedItem<E>> {
    const [clock, { length }] = [this.#clock, this.#addresses];
    let deadline = clock.now() + TIMEOUT_MS;
    let [failures, refusals] = [0, 0];
    // Any member can serve the feed, so readers spread out.
    for (let at = Math.floor(clock.random() * length); !signal.aborted; at++) {
      const address = this.#addresses[at % length] ?? "";
      try {
        for await (
          const { data, event, id } of this.#listen(address, after, signal)
        ) {
          if (signal.aborted) return;
          if (event === "failure") throw toError(address, 200, parseBody(data));
          if (event === undefined && id !== undefined) {
            yield { event: fromOwnJson(JSON.parse(data)) as E, cursor: id };
          }
          after = id ?? after;
          deadline = Infinity;
          // A member also sends `start` if it turns out to lack the next event.
          if (event !== "start") failures = refusals = 0;
        }
      } catch (cause) {
        if (signal.aborted) return;
        const error = isRaftError(cause) ? cause : unreachable(address, cause);
        // Another member may have a longer history or a newer release.
        const isFinal =
          error.code === "compacted" || error.code === "unknownCommand"
            ? ++refusals >= Math.max(length, MIN_MEMBERS)
            : !error.retryable;
        if (isFinal || clock.now() >= deadline) throw error;
      }
      const pauseMs = backoffMs(Math.floor(failures++ / length));
      await sleep(pauseMs * clock.random(), { clock, signal });
    }
  }

  /** Yields the messages of one connection, and throws if it falls silent. */
  async *#listen(
    address: string,
    after: string | undefined,
    signal: AbortSignal,
  ): AsyncIterable<EventSourceMessage> {
    const inTime = <T>(work: Promise<T>) =>
      within(work, 2.5 * PING_MS, { clock: this.#clock, signal });
    const query = after === undefined
      ? ""
      : `?${new URLSearchParams({ after })}`;
    const connection = new AbortController();
    let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;
    try {
      const response = await inTime(
        this.#fetch(`${address}/watch${query}`, connection.signal),
      );
      const type = response.headers.get("content-type");
      if (!type?.startsWith("text/event-stream") || response.body === null) {
        const body = parseBody(await inTime(response.text()));
        throw toError(address, response.status, body);
      }
      reader = response.body.getReader();
      const messages: EventSourceMessage[] = [];
      const parser = createParser({ onEvent: (it) => messages.push(it) });
      const decoder = new TextDecoder();
      for (;;) {
        const { done, value } = await inTime(reader.read());
        if (done) return;
        parser.feed(decoder.decode(value, { stream: true }));
        yield* messages.splice(0);
      }
    } finally {
      reader?.cancel().catch(noop);
      connection.abort();
    }
  }

  async #fetch(
    url: string,
    signal: AbortSignal,
    fields?: object,
  ): Promise<Response> {
    const { fetch = globalThis.fetch, headers: given } = this.#options;
    const own = typeof given === "function" ? await given() : given;
    // `fetch` copies a plain object faster than `Headers`.
    const headers = own ? Object.fromEntries(new Headers(own)) : {};
    // A redirect would turn a POST into a GET, or carry credentials elsewhere.
    const init: RequestInit = { headers, redirect: "manual", signal };
    if (fields !== undefined) {
      headers["content-type"] = "application/json";
      init.method = "POST";
      init.body = JSON.stringify(fields);
    }
    return await fetch(url, init);
  }
}

function toRequest(call: Call): [path: string, fields: object] {
  const { timeoutMs, type } = call;
  if (type === "status" || type === "remove") {
    throw new TypeError(`Cannot send ${type} over HTTP`);
  }
  const { idempotencyKey, input, name } =
    (type === "read" ? call.query : call.command) as NamedCall;
  const path = encodeURIComponent(name);
  if (type === "read") {
    return [`/queries/${path}`, { input, timeoutMs, ...call.options }];
  }
  const once = type === "propose"
    ? { nonce: call.client, afterIndex: call.options.afterIndex }
    : type === "commitIndex"
    ? "prepare"
    : undefined;
  return [`/commands/${path}`, { input, timeoutMs, idempotencyKey, once }];
}

/** A proxy or a middleware may respond with anything. */
function parseBody(text: string): ResponseBody {
  try {
    return Object(fromOwnJson(JSON.parse(text)));
  } catch {
    return {};
  }
}

function toError(
  address: string,
  status: number,
  { error }: ResponseBody,
  isWrite = false,
): RaftError {
  const sent = new RaftError(error?.code as RaftErrorCode, `${error?.message}`);
  const isFromMember = typeof sent.httpStatus === "number";
  const failure = isFromMember ? sent : new RaftError(
    status === 401 || status === 403
      ? "forbidden"
      : status === 413
      ? "tooLarge"
      : "unreachable",
    `Cannot call the member at ${address}: got HTTP status ${status}, expected a response of rpcApp`,
  );
  if (!isWrite) return failure;
  const { code, message } = failure;
  const isRefused = NO_COPY_APPLIED.has(code) && error?.outcome !== "unknown";
  return new RaftError(code, message, {
    outcome: isRefused ? "notAppended" : "unknown",
  });
}
