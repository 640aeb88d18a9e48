/**
 * Follows live queries over HTTP.
 *
 * A request lists all queries of its connection, so adding or removing a query
 * replaces the connection. The request includes the digest of each query's last
 * result, so that the member does not send that result again. A new connection
 * begins with a linearizable read after the old one has been closed, so results
 * never go back in time.
 *
 * @module
 */
import { encodeRequest } from "../../codec/client_cbor.ts";
import {
  type ErrorData,
  fromErrorData,
  isRaftError,
  RaftError,
} from "../../contracts/errors.ts";
import { unwrapReply } from "../../contracts/named_calls.ts";
import { joinSignals, unlessAborted } from "../../util/aborts.ts";
import { runDetached } from "../../util/async_context.ts";
import { noop } from "../../util/tasks.ts";
import { sleep } from "../../util/timers.ts";
import type { EncodedCall } from "./call_encoding.ts";
import { backoffMs, type Failover } from "./failover.ts";
import {
  type HeaderRecord,
  type HttpContext,
  parseBody,
  readHeaders,
} from "./http.ts";
import { createStreamFailover, openStream } from "./stream.ts";
import {
  type LiveMessage,
  MAX_SHARED_BYTES,
  MAX_SHARED_CALLS,
  needsOtherRelease,
  type Result,
  type SentCall,
  TIMEOUT_MS,
} from "../protocol.ts";
import { isReply, toReply } from "./shared_request.ts";
import {
  isBrowserPage,
  type StreamSlot,
  takeSlot,
  untilVisible,
} from "./stream_slots.ts";

/**
 * One iteration over a live query. It holds only the newest result, however
 * slow its consumer is.
 */
interface FollowedQuery {
  readonly call: SentCall;
  /** Its length in the request, which counts toward `MAX_SHARED_BYTES`. */
  readonly length: number;
  digest?: string | undefined;
  result?: Result;
  /** Number of connections that have ended since the query's last response. */
  missCount: number;
  wake: () => void;
}

/** Why a query has lost its connection, and whether it retries. */
interface Disconnect {
  readonly error?: unknown;
  /**
   * `alone` retries on a separate connection. It is for errors that a single
   * query may cause, such as a name that only some members know. That query can
   * then fail over without affecting the other queries.
   */
  readonly retry: "shared" | "alone" | "never";
}

/** The length of a call's `seen` in the request. */
const SEEN_LENGTH = 50;
/**
 * How long new queries wait for the first results of the current request, so
 * that they can share the next request.
 */
const MAX_WAIT_MS = 500;

/** The live queries of a client. */
export class LiveClient {
  readonly #http: HttpContext;
  /** The connections that further queries can join, with their headers as JSON. */
  readonly #shared = new Map<SharedStream, string>();
  #failover: Failover | undefined;

  constructor(http: HttpContext) {
    this.#http = http;
  }

  async *follow(
    encoded: EncodedCall,
    signal: AbortSignal,
  ): AsyncIterable<unknown> {
    const { sent: call } = encoded;
    const length = encoded.length + SEEN_LENGTH;
    const query: FollowedQuery = { call, length, missCount: 0, wake: noop };
    let isOver = false;
    const served = this.#keepServed(query, signal);
    served.catch(noop).then(() => {
      isOver = true;
      query.wake();
    });
    for (let yielded; !signal.aborted;) {
      if (query.digest !== yielded) {
        yielded = query.digest;
        yield query.result?.value;
      } else if (isOver) return await served;
      else await new Promise<void>((resolve) => query.wake = resolve);
    }
  }

  /**
   * Keeps a query connected. Each query reads its own headers, in its caller's
   * asynchronous context.
   */
  async #keepServed(query: FollowedQuery, signal: AbortSignal): Promise<void> {
    const http = this.#http;
    // Created here, because a Worker has no entropy while it loads.
    const failover = this.#failover ??= createStreamFailover(http);
    // On a server, a custom `fetch` may act for several users. A browser page
    // has only one user, so its queries can always share a connection.
    const mayShare = http.sharing === "task" || isBrowserPage();
    for (let retry = "shared"; !signal.aborted;) {
      if (query.digest !== undefined) await untilVisible(signal);
      signal.throwIfAborted();
      const headers = await readHeaders(http, signal);
      const key = mayShare && retry === "shared" && JSON.stringify(headers);
      let [connection] = [...this.#shared]
        .find(([shared, sharedKey]) =>
          sharedKey === key && shared.accepts(query)
        ) ?? [];
      if (connection === undefined) {
        const created = connection = new SharedStream(http, failover, headers);
        if (key) this.#shared.set(created, key);
        const run = () =>
          created.run().then(() => this.#shared.delete(created));
        void (key ? runDetached(run) : run());
      }
      const disconnect = await connection.serve(query, signal);
      retry = disconnect.retry;
      if (retry === "never" || query.missCount++ > failover.addresses.length) {
        throw disconnect.error ?? new RaftError(
          "unreachable",
          `Cannot call ${query.call.name}: each connection ended before its result`,
        );
      }
    }
  }
}

/** Serves queries with equal headers, until it fails or is due for renewal. */
class SharedStream {
  readonly #http: HttpContext;
  readonly #failover: Failover;
  readonly #headers: HeaderRecord;
  readonly #queries = new Map<
    FollowedQuery,
    (disconnect: Disconnect) => void
  >();
  /** Aborts when the last query has left. */
  readonly #closing = new AbortController();
  /** The queries of the current request. */
  #sent: readonly FollowedQuery[] = [];
  /**
   * True while a query of the current request has no result after
   * `MAX_WAIT_MS`.
   */
  #isLate = false;
  #onChange = noop;

  constructor(http: HttpContext, failover: Failover, headers: HeaderRecord) {
    this.#http = http;
    this.#failover = failover;
    this.#headers = headers;
  }

  accepts({ length }: FollowedQuery): boolean {
    for (const other of this.#queries.keys()) length += other.length;
    return !this.#closing.signal.aborted && length <= MAX_SHARED_BYTES &&
      this.#queries.size < MAX_SHARED_CALLS && !this.#isLate;
  }

  /** Rejects if the signal aborts. */
  async serve(query: FollowedQuery, signal: AbortSignal): Promise<Disconnect> {
    const ended = new Promise<Disconnect>((end) =>
      this.#queries.set(query, end)
    );
    this.#onChange();
    try {
      return await unlessAborted(ended, signal);
    } finally {
      this.#remove(query, { retry: "never" });
    }
  }

  /** Never rejects. */
  async run(): Promise<void> {
    const { clock } = this.#http;
    const { signal } = this.#closing;
    let slot: StreamSlot | undefined;
    let error: unknown;
    let isConnected = false;
    try {
      slot = await takeSlot(this.#http, signal);
      do {
        // The queries that begin in this task share the request.
        await new Promise<void>((resolve) => clock.schedule(resolve));
        isConnected = false;
      } while (await this.#listen(slot, () => isConnected = true));
    } catch (thrown) {
      error = thrown;
    }
    slot?.end();
    await sleep(backoffMs(0) * clock.random(), { clock, signal });
    const isOutage = isRaftError(error) && error.retryable &&
      !needsOtherRelease(error.code);
    for (const query of this.#queries.keys()) {
      const wasAlone = this.#sent.length === 1 && this.#sent[0] === query;
      // An error before the first message is not worth a retry, because the
      // failover has already tried all members.
      const isTransient = isConnected && isRaftError(error) && error.retryable;
      const retry = error === undefined || isOutage && isTransient
        ? "shared"
        : !isOutage && (isTransient || !wasAlone)
        ? "alone"
        : "never";
      this.#remove(query, { error, retry });
    }
  }

  /** Sends one request. Returns true if another must replace it. */
  async #listen(slot: StreamSlot, onMessage: () => void): Promise<boolean> {
    const { clock } = this.#http;
    const sent = this.#sent = [...this.#queries.keys()];
    const unanswered = new Set(sent);
    const { abort: replace, release, signal } = joinSignals(slot.signal);
    // Replace the request only when all its queries have a result. Otherwise, a
    // series of new queries could starve the earlier ones.
    this.#onChange = () => unanswered.size === 0 && replace();
    const calls = sent.map(({ call, digest }) => ({ ...call, seen: digest }));
    const messages = openStream(this.#http, this.#failover, {
      body: encodeRequest({ type: "live", calls }),
      headers: () => Promise.resolve(this.#headers),
      deadline: clock.now() + TIMEOUT_MS,
      signal,
      slot,
    });
    // A slow `authorize` must not delay queued live queries.
    const timer = clock.setTimer(() => {
      this.#isLate = unanswered.size > 0;
      if (this.#isLate) this.#releaseUnsent();
    }, MAX_WAIT_MS);
    try {
      for await (const { data, event } of messages) {
        onMessage();
        const message = parseBody(data) as LiveMessage;
        const query = event === undefined ? sent[message.at] : undefined;
        if (query !== undefined) {
          unanswered.delete(query);
          this.#receive(query, message);
        }
        slot.isBusy = unanswered.size > 0;
        this.#isLate &&= unanswered.size > 0;
        // Pings are messages too, so a query that has ended is noticed by the
        // next ping at the latest.
        const isCurrent = sent.length === this.#queries.size &&
          sent.every((query) => this.#queries.has(query));
        if (!isCurrent) this.#onChange();
      }
    } finally {
      clock.clearTimer(timer);
      release();
    }
    // Reuse the headers only if a new query has joined, because that query has
    // just read the same headers. Otherwise, the queries must read theirs
    // again.
    return signal.aborted && !slot.signal.aborted &&
      [...this.#queries.keys()].some((query) => !sent.includes(query));
  }

  /** Lets the queries that wait for the next request find another connection. */
  #releaseUnsent(): void {
    for (const query of this.#queries.keys()) {
      if (this.#sent.includes(query)) continue;
      // This query has not lost a connection, so the retry must not count.
      query.missCount--;
      this.#remove(query, { retry: "shared" });
    }
  }

  #receive(query: FollowedQuery, { digest, result }: LiveMessage): void {
    if (!this.#queries.has(query)) return;
    if (result?.error !== undefined) {
      const error = toError(result);
      // After a timeout, a retry would lengthen the queue that has caused it.
      const isRetryable = isRaftError(error) && error.retryable &&
        error.code !== "timeout";
      const retry = isRetryable ? "alone" : "never";
      return this.#remove(query, { error, retry });
    }
    query.missCount = 0;
    if (result === undefined) return;
    query.digest = digest;
    query.result = result;
    query.wake();
  }

  #remove(query: FollowedQuery, disconnect: Disconnect): void {
    this.#queries.get(query)?.(disconnect);
    this.#queries.delete(query);
    if (this.#queries.size === 0) this.#closing.abort();
  }
}

function toError(result: Result): unknown {
  try {
    if (isReply(result)) unwrapReply(toReply(result));
  } catch (error) {
    return error;
  }
  const sent = { message: "", ...result.error, outcome: undefined };
  return fromErrorData(sent as ErrorData);
}
