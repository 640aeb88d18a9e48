/**
 * Batches the calls that are made together into shared requests, because most
 * of a remote call's cost is per request.
 *
 * @module
 */
import { getOrAdd } from "../../util/maps.ts";
import { MAX_SHARED_BYTES, MAX_SHARED_CALLS, TIMEOUT_MS } from "../protocol.ts";
import { CommandSessions } from "./command_sessions.ts";
import { QueryRequest } from "./query_request.ts";
import type { RemoteCall, RequestContext } from "./shared_request.ts";

/** With this many requests in flight, new calls wait for one of them to end. */
const BUSY_COUNT = 2;
/** They wait at most this long, or 1 ms per request in flight up to `MAX_GAP_MS`. */
const WAIT_MS = 5;
/**
 * How far apart the deadlines of one request's calls may be. A request has only
 * one deadline, but its calls may have waited for their headers for different
 * times.
 */
const MAX_GAP_MS = 50;
/**
 * The same limit for commands that wait in their session, as a fraction of their time.
 * A session may be down to one request per round trip, which must then carry all that
 * have arrived, or the queue would grow until they expire.
 */
const SESSION_GAP_RATIO = 0.05;
const GROWTH = 1.1;

/** Queues either the commands or the queries of a client. */
export class CallQueue {
  readonly #context: RequestContext;
  /** Present for commands. */
  readonly #sessions: CommandSessions | undefined;
  /** The calls that may share a request, by their `shareKey`. */
  #waiting = new Map<string, RemoteCall[]>();
  #inFlightCount = 0;
  #timer: number | undefined;
  /**
   * The maximum number of queries per request. It shrinks when a member omits
   * results from a response, because each omitted one costs another round trip.
   */
  #maxCalls = MAX_SHARED_CALLS;

  constructor(type: "command" | "query", context: RequestContext) {
    this.#context = context;
    this.#sessions = type === "query" ? undefined : new CommandSessions({
      ...context,
      split: (calls) => splitCalls(calls, MAX_SHARED_CALLS, SESSION_GAP_RATIO),
      run: (request) => this.#start(request),
    });
  }

  add(call: RemoteCall): void {
    const { shareKey } = call;
    if (this.#context.http.sharing === "none") {
      return this.#dispatch([call], shareKey);
    }
    if (this.#waiting.size === 0) this.#scheduleFlush();
    getOrAdd(this.#waiting, shareKey, () => []).push(call);
  }

  readonly #responded = (
    servedCount: number,
    returned: readonly RemoteCall[],
  ): void => {
    if (returned.length > 0) {
      this.#sendQueries(returned, Math.max(1, servedCount));
      // At most halve the limit, because the next results may be small again.
      this.#maxCalls = Math.max(servedCount, Math.ceil(this.#maxCalls / 2));
    } else if (servedCount >= this.#maxCalls) {
      const grown = Math.ceil(servedCount * GROWTH);
      this.#maxCalls = Math.min(grown, MAX_SHARED_CALLS);
    }
  };

  #scheduleFlush(): void {
    const { clock, sharing } = this.#context.http;
    // Jest fakes `queueMicrotask` too.
    if (sharing === "microtask") void Promise.resolve().then(this.#flush);
    else if (this.#inFlightCount < BUSY_COUNT) clock.schedule(this.#flush);
    else {
      const ms = Math.min(Math.max(WAIT_MS, this.#inFlightCount), MAX_GAP_MS);
      this.#timer = clock.setTimer(this.#flush, ms);
    }
  }

  readonly #flush = (): void => {
    const groups = this.#waiting;
    this.#waiting = new Map();
    this.#timer = undefined;
    groups.forEach(this.#dispatch);
  };

  readonly #dispatch = (calls: RemoteCall[], shareKey: string): void => {
    if (this.#sessions) this.#sessions.add(shareKey, calls);
    else this.#sendQueries(calls, this.#maxCalls);
  };

  #sendQueries(all: readonly RemoteCall[], maxCalls: number): void {
    for (const calls of splitCalls(all, maxCalls)) {
      void this.#start(new QueryRequest(this.#context, calls, this.#responded));
    }
  }

  async #start(request: { run(): Promise<void> }): Promise<void> {
    this.#inFlightCount++;
    await request.run();
    this.#inFlightCount--;
    if (this.#timer !== undefined) {
      const { clock } = this.#context.http;
      clock.clearTimer(this.#timer);
      this.#timer = undefined;
      // Flush in a later task, so that the callers who have just received their
      // results can add their next calls to the same request.
      clock.schedule(this.#flush);
    }
  }
}

/** Divides calls into requests, in order. Drops the aborted ones. */
function splitCalls(
  all: readonly RemoteCall[],
  maxCalls: number,
  gapRatio = 0,
): RemoteCall[][] {
  const requests: RemoteCall[][] = [];
  let length = 0;
  for (const call of all) {
    if (call.signal?.aborted) continue;
    length += call.length;
    const calls = requests.at(-1) ?? [];
    const [first] = calls;
    const gapMs = gapRatio * Math.min(call.timeoutMs, TIMEOUT_MS);
    const laterMs = first && call.deadline - first.deadline || 0;
    const fits = first !== undefined && length <= MAX_SHARED_BYTES &&
      calls.length < maxCalls &&
      laterMs >= -MAX_GAP_MS && laterMs <= Math.max(MAX_GAP_MS, gapMs);
    if (fits) calls.push(call);
    else {
      requests.push([call]);
      length = call.length;
    }
  }
  return requests;
}
