/**
 * Batches the calls that are made together into shared requests, because most
 * of a remote call's cost is per request.
 *
 * @module
 */
import { MAX_SHARED_CALLS, MAX_SHARED_LENGTH } from "./protocol.ts";
import {
  type RemoteCall,
  type RequestContext,
  SharedRequest,
} from "./shared_request.ts";

/** With this many requests in flight, new calls wait for one of them to end. */
const BUSY_COUNT = 2;
const MAX_WAIT_MS = 5;
/**
 * How far apart the deadlines of one request's calls may be. A request has only
 * one deadline, but its calls may have waited for their headers for different
 * times.
 */
const MAX_GAP_MS = 50;
const GROWTH = 1.1;

/** Queues either the commands or the queries of a client. */
export class CallQueue {
  readonly #context: RequestContext;
  /** The calls that may share a request, by their `shareKey`. */
  #waiting = new Map<string, RemoteCall[]>();
  #inFlightCount = 0;
  #timer: number | undefined;
  /**
   * The maximum number of calls per request. It shrinks when a member omits
   * calls from a response, because each omitted call costs another round trip.
   */
  #maxCalls = MAX_SHARED_CALLS;

  constructor(context: Omit<RequestContext, "onResponse">) {
    this.#context = { ...context, onResponse: this.#responded.bind(this) };
  }

  add(call: RemoteCall): void {
    if (this.#context.http.sharing === "none") return this.#start([call]);
    if (this.#waiting.size === 0) this.#scheduleFlush();
    const calls = this.#waiting.get(call.shareKey);
    if (calls === undefined) this.#waiting.set(call.shareKey, [call]);
    else calls.push(call);
  }

  /** Resends the calls that a member has left out of its response. */
  #responded(servedCount: number, returned: readonly RemoteCall[]): void {
    if (returned.length > 0) {
      this.#sendAll(returned, Math.max(1, servedCount));
      // At most halve the limit, because the next results may be small again.
      this.#maxCalls = Math.max(servedCount, Math.ceil(this.#maxCalls / 2));
    } else if (servedCount >= this.#maxCalls) {
      const grown = Math.ceil(servedCount * GROWTH);
      this.#maxCalls = Math.min(grown, MAX_SHARED_CALLS);
    }
  }

  #scheduleFlush(): void {
    const { clock, sharing } = this.#context.http;
    // Jest fakes `queueMicrotask` too.
    if (sharing === "microtask") void Promise.resolve().then(this.#flush);
    else if (this.#inFlightCount < BUSY_COUNT) clock.schedule(this.#flush);
    else this.#timer = clock.setTimer(this.#flush, MAX_WAIT_MS);
  }

  readonly #flush = (): void => {
    const groups = this.#waiting;
    this.#waiting = new Map();
    this.#timer = undefined;
    for (const calls of groups.values()) this.#sendAll(calls, this.#maxCalls);
  };

  #sendAll(all: readonly RemoteCall[], maxCalls: number): void {
    let calls: RemoteCall[] = [];
    let length = 0;
    for (const call of all) {
      if (call.signal?.aborted) continue;
      length += call.length;
      const gapMs = Math.abs(call.deadline - (calls[0] ?? call).deadline) || 0;
      const fits = length <= MAX_SHARED_LENGTH && calls.length < maxCalls &&
        gapMs <= MAX_GAP_MS;
      if (!fits && calls.length > 0) {
        this.#start(calls);
        calls = [];
        length = call.length;
      }
      calls.push(call);
    }
    if (calls.length > 0) this.#start(calls);
  }

  #start(calls: readonly RemoteCall[]): void {
    this.#inFlightCount++;
    void new SharedRequest(this.#context, calls).run().then(() => {
      this.#inFlightCount--;
      if (this.#timer === undefined) return;
      const { clock } = this.#context.http;
      clock.clearTimer(this.#timer);
      this.#timer = undefined;
      // Flush in a later task, so that the callers who have just received their
      // results can add their next calls to the same request.
      clock.schedule(this.#flush);
    });
  }
}
