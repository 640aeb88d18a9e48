/**
 * Turns the methods of a client into queued calls.
 *
 * @module
 */
import * as z from "zod/mini";
import { abortSignal, checkOptions } from "../../codec/options.ts";
import { withCallerStack } from "../../contracts/errors.ts";
import {
  type NamedCall,
  type Reply,
  unwrapReply,
} from "../../contracts/named_calls.ts";
import { EVENT_OPTIONS, READ_OPTIONS } from "../../host/calls/call_options.ts";
import type {
  LiveMethods,
  LiveOptions,
  Methods,
} from "../../host/defined/named_calls.ts";
import type {
  FeedItem,
  ReadOptions,
  WatchOptions,
} from "../../host/options.ts";
import { reiterable, unlessAborted } from "../../util/aborts.ts";
import { captureContext } from "../../util/async_context.ts";
import { encodeCommand, encodeQuery } from "./call_encoding.ts";
import { CallQueue } from "./call_queue.ts";
import {
  type RemoteCommandOptions,
  SessionSource,
  toCommand,
} from "./client_calls.ts";
import { rejectCommand, waitedTooLong } from "./command_request.ts";
import { Failover } from "./failover.ts";
import { HeaderOrder } from "./header_order.ts";
import { type HttpContext, readHeaders } from "./http.ts";
import { follow } from "./feed.ts";
import { LiveClient } from "./live.ts";
import { isBuiltInName, TIMEOUT_MS } from "../protocol.ts";

/**
 * A connection to a service. If a member fails, calls fail over to another one
 * until their deadline (`timeoutMs`). They reject like a member's calls, or
 * with `forbidden` or `unreachable`.
 */
export interface Client<C, Q, E> {
  /**
   * A method for each command. A call takes effect at most once, and calls with
   * equal headers take effect in the order in which they were made.
   */
  readonly commands: Methods<C, RemoteCommandOptions>;
  /** A method for each query. By default, the read is linearizable. */
  readonly queries: Methods<Q, Omit<ReadOptions, "forward" | "minIndex">>;
  /**
   * A method for each query, which follows its result:
   * `for await (const page of client.live.inbox(input, { signal }))`.
   *
   * It yields a linearizable result, and then each different one. Results never go
   * back in time, even across a failover, but skip the states that a busy consumer
   * or a hidden tab has missed. Queries with equal headers share one connection.
   *
   * The iteration ends without an error if the signal aborts. Otherwise, it throws
   * the first error of `queries`, including `forbidden` at a renewal, and
   * `unreachable`, `noLeader` or `timeout` after 10 s in which no member could serve
   * it. It throws `overloaded` if the process has so many streams that it gets no slot
   * for 10 s. After a `retryable` error, you can iterate again.
   */
  readonly live: LiveMethods<Q, Pick<LiveOptions, "signal">>;
  /**
   * Yields the events after the cursor `after`, or only new ones by default.
   * Once connected, it outlasts any outage, and resumes without gap or duplicate.
   *
   * @throws {RaftError} `compacted` if the members no longer have the next event,
   * `forbidden`, or the error of a live query if the first connection fails.
   */
  watch(options?: WatchOptions): AsyncIterable<FeedItem<E>>;
}

const { forward: _, minIndex: __, ...QUERY_OPTIONS } = READ_OPTIONS;
const WATCH_OPTIONS = { after: z.string(), signal: abortSignal() };

export function createHttpClient<C, Q, E>(http: HttpContext): Client<C, Q, E> {
  const failover = new Failover(http);
  const sessions = new SessionSource(http.clock);
  const createCaller = (type: Caller["type"]) => {
    const queue = new CallQueue(type, { http, failover, sessions });
    const order = type === "command" && typeof http.headers === "function"
      ? new HeaderOrder(http.clock)
      : undefined;
    return (call: NamedCall, options: ReadOptions) =>
      enqueue({ type, http, queue, order }, call, options);
  };
  const command = createCaller("command");
  const query = createCaller("query");
  const live = new LiveClient(http);
  return {
    commands: proxyMethods(async (call, options: RemoteCommandOptions = {}) =>
      unwrapReply(await command(...toCommand(call, options)))
    ),
    queries: proxyMethods(async (call, options: ReadOptions = {}) => {
      options = checkOptions("Cannot read", options, QUERY_OPTIONS);
      return unwrapReply(await query(call, options));
    }),
    live: proxyMethods((call, options: LiveOptions = {}) => {
      options = checkOptions(
        `Cannot call ${call.name}`,
        options,
        EVENT_OPTIONS,
      );
      const sent = encodeQuery(call);
      return reiterable((signal) => live.follow(sent, signal), options.signal);
    }) as never,
    watch(options = {}) {
      options = checkOptions("Cannot watch", options, WATCH_OPTIONS);
      const { after, signal } = options;
      return reiterable((ended) => follow<E>(http, after, ended), signal);
    },
  };
}

interface Caller {
  readonly type: "command" | "query";
  readonly http: HttpContext;
  readonly queue: CallQueue;
  readonly order: HeaderOrder | undefined;
}

async function enqueue(
  { http, order, queue, type }: Caller,
  call: NamedCall,
  { consistency, signal, timeoutMs: statedMs }: ReadOptions,
): Promise<Reply> {
  const isCommand = type === "command";
  const timeoutMs = statedMs ?? TIMEOUT_MS;
  const deadline = http.clock.now() + timeoutMs;
  const { length, sent } = isCommand ? encodeCommand(call) : encodeQuery(call);
  signal?.throwIfAborted();
  // A `headers` function must run here, in the caller's asynchronous context.
  const reading = readHeaders(http, signal, timeoutMs);
  const headers = await (order?.wait(reading, { deadline, signal }) ?? reading);
  const replied = new Promise<Reply>((resolve, reject) => {
    if (!headers) return rejectCommand({ sent, reject }, waitedTooLong());
    const headersKey = JSON.stringify(headers);
    queue.add({
      sent,
      length,
      headers,
      consistency,
      deadline,
      timeoutMs,
      signal,
      hasOnlySignal: signal !== undefined && statedMs === undefined,
      shareKey: isCommand
        ? headersKey
        : `${timeoutMs} ${consistency} ${headersKey}`,
      headersKey,
      runAsCaller: captureContext(),
      thrownCount: 0,
      resolve,
      reject,
    });
  });
  try {
    return await (signal ? unlessAborted(replied, signal) : replied);
  } catch (error) {
    throw withCallerStack(error, signal);
  }
}

/**
 * The client knows the names only as types, so almost any name is a method. The
 * proxy is a prototype, because stores such as Svelte's and MobX's keep only the own
 * properties of a plain object.
 */
function proxyMethods<Call, Options>(
  send: (call: NamedCall, options?: Options) => unknown,
): Methods<Call, Options> {
  const methods = new Proxy(
    {},
    {
      get: (target, name) =>
        typeof name === "symbol" || isBuiltInName(name)
          ? Reflect.get(target, name)
          : (input: unknown, options?: Options) =>
            send({ name, input }, options),
    },
  );
  return Object.create(methods);
}
