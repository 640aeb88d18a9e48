/**
 * Follows live queries over HTTP.
 *
 * A request names all queries of its connection, so a change of the set replaces
 * the connection. It also names the digest of each query's last result, which the
 * member then does not send again. A new connection begins with a linearizable
 * read after the old one has been closed, so results never go back in time.
 *
 * @module
 */
import {
  isRaftError,
  RaftError,
  type RaftErrorCode,
} from "../contracts/errors.ts";
import { unwrapReply } from "../contracts/named_calls.ts";
import { joinSignals, unlessAborted } from "../util/aborts.ts";
import { runDetached } from "../util/async_context.ts";
import { noop } from "../util/tasks.ts";
import { sleep } from "../util/timers.ts";
import { backoffMs, type Failover } from "./failover.ts";
import {
  type HeaderRecord,
  type HttpContext,
  parseBody,
  readHeaders,
} from "./http.ts";
import { createStreamFailover, openStream } from "./http_stream.ts";
import {
  type LiveMessage,
  MAX_SHARED_CALLS,
  MAX_SHARED_LENGTH,
  needsOtherRelease,
  type Result,
  type SentCall,
  TIMEOUT_MS,
} from "./protocol.ts";
import { isReply, toReply } from "./shared_request.ts";
import {
  isBrowserPage,
  takeTurn,
  type Turn,
  untilVisible,
} from "./stream_turns.ts";

/** One iteration. It holds only the newest result, however slow its consumer is. */
interface FollowedQuery {
  readonly call: SentCall;
  /** Its share of `MAX_SHARED_LENGTH`. */
  readonly length: number;
  digest?: string | undefined;
  result?: Result;
  /** Connections that have ended since a member last answered it. */
  missCount: number;
  wake: () => void;
}

/** Why a query has lost its connection, and how it goes on. */
interface Ending {
  readonly error?: unknown;
  /**
   * `alone` is for an error that may be due to one query, such as a name that only
   * some members know. A connection of its own can fail over without the others.
   */
  readonly retry: "shared" | "alone" | "never";
}

/** The length of a call's `seen` in the request. */
const SEEN_LENGTH = 50;
/** How long after a request further queries wait for its answers, to share the next. */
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

  async *follow(call: SentCall, signal: AbortSignal): AsyncIterable<unknown> {
    const length = JSON.stringify(call).length + SEEN_LENGTH;
    if (length > MAX_SHARED_LENGTH) {
      throw new RaftError(
        "tooLarge",
        `Cannot call ${call.name}: a live query may have at most ${MAX_SHARED_LENGTH} characters of JSON`,
      );
    }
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

  /** Each query reads its own headers, in its caller's asynchronous context. */
  async #keepServed(query: FollowedQuery, signal: AbortSignal): Promise<void> {
    const http = this.#http;
    // A Worker has no entropy while it loads.
    const failover = this.#failover ??= createStreamFailover(http);
    // A custom `fetch` may act for several users, but not in a page.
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
      const ending = await connection.serve(query, signal);
      retry = ending.retry;
      if (retry === "never" || query.missCount++ > failover.addresses.length) {
        throw ending.error ?? new RaftError(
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
  readonly #queries = new Map<FollowedQuery, (ending: Ending) => void>();
  /** Aborts when the last query has left. */
  readonly #closing = new AbortController();
  /** The queries of the current request. */
  #sent: readonly FollowedQuery[] = [];
  /** True while the current request is late with an answer. */
  #isLate = false;
  #onChange = noop;

  constructor(http: HttpContext, failover: Failover, headers: HeaderRecord) {
    this.#http = http;
    this.#failover = failover;
    this.#headers = headers;
  }

  accepts({ length }: FollowedQuery): boolean {
    for (const other of this.#queries.keys()) length += other.length;
    return !this.#closing.signal.aborted && length <= MAX_SHARED_LENGTH &&
      this.#queries.size < MAX_SHARED_CALLS && !this.#isLate;
  }

  /** Rejects if the signal aborts. */
  async serve(query: FollowedQuery, signal: AbortSignal): Promise<Ending> {
    const ended = new Promise<Ending>((end) => this.#queries.set(query, end));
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
    let turn: Turn | undefined;
    let error: unknown;
    let isConnected = false;
    try {
      turn = await takeTurn(this.#http, signal);
      do {
        // The queries that begin in this task share the request.
        await new Promise<void>((resolve) => clock.schedule(resolve));
        isConnected = false;
      } while (await this.#listen(turn, () => isConnected = true));
    } catch (thrown) {
      error = thrown;
    }
    turn?.end();
    await sleep(backoffMs(0) * clock.random(), { clock, signal });
    const isOutage = isRaftError(error) && error.retryable &&
      !needsOtherRelease(error.code);
    for (const query of this.#queries.keys()) {
      const isOwn = this.#sent.length === 1 && this.#sent[0] === query;
      // Before the first message, the failover has already tried all members.
      const mayPass = isConnected && isRaftError(error) && error.retryable;
      const retry = error === undefined || isOutage && mayPass
        ? "shared"
        : !isOutage && (mayPass || !isOwn)
        ? "alone"
        : "never";
      this.#remove(query, { error, retry });
    }
  }

  /** Sends one request. Returns true if another must replace it. */
  async #listen(turn: Turn, onMessage: () => void): Promise<boolean> {
    const { clock } = this.#http;
    const sent = this.#sent = [...this.#queries.keys()];
    const unanswered = new Set(sent);
    const outdated = new AbortController();
    const { release, signal } = joinSignals(turn.signal, outdated.signal);
    // A series of changes must not keep the earlier queries from their results.
    this.#onChange = () => unanswered.size === 0 && outdated.abort();
    const calls = sent.map(({ call, digest }) => ({ ...call, seen: digest }));
    const messages = openStream(this.#http, this.#failover, {
      body: JSON.stringify({ type: "live", calls, hints: { isExact: true } }),
      headers: () => Promise.resolve(this.#headers),
      deadline: clock.now() + TIMEOUT_MS,
      signal,
      turn,
    });
    // Nor must a slow `authorize` keep the later ones from theirs.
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
        turn.isBusy = unanswered.size > 0;
        this.#isLate &&= unanswered.size > 0;
        // So a query that has ended is served until the next ping at most.
        const isCurrent = sent.length === this.#queries.size &&
          sent.every((query) => this.#queries.has(query));
        if (!isCurrent) this.#onChange();
      }
    } finally {
      clock.clearTimer(timer);
      release();
    }
    // Only a new query shows that the headers are still current.
    return outdated.signal.aborted && !turn.signal.aborted &&
      [...this.#queries.keys()].some((query) => !sent.includes(query));
  }

  /** Lets the queries that wait for the next request find another connection. */
  #releaseUnsent(): void {
    for (const query of this.#queries.keys()) {
      if (this.#sent.includes(query)) continue;
      // It has lost no connection.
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

  #remove(query: FollowedQuery, ending: Ending): void {
    this.#queries.get(query)?.(ending);
    this.#queries.delete(query);
    if (this.#queries.size === 0) this.#closing.abort();
  }
}

function toError(result: Result): unknown {
  const { code, issues, message = "" } = result.error ?? {};
  try {
    if (isReply(result)) unwrapReply(toReply(result));
  } catch (error) {
    return error;
  }
  return new RaftError(code as RaftErrorCode, message, { issues });
}
