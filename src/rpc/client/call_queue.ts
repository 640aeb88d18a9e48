/**
 * Batches the calls that are made together into shared requests, because most
 * of a remote call's cost is per request.
 *
 * @module
 */
import { getOrAdd } from "../../util/maps.ts";
import { CommandLanes } from "./command_lanes.ts";
import {
  MAX_SHARED_CALLS,
  MAX_SHARED_LENGTH,
  TIMEOUT_MS,
} from "../protocol.ts";
import {
  type LanePlace,
  type RemoteCall,
  type RequestContext,
  type RequestEnd,
  type RequestProgress,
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
/**
 * The same limit for commands that wait in a lane, as a fraction of their time. A
 * lane may be down to one request in flight, which must then carry all commands of
 * a round trip and its retries, or the queue would grow until they expire.
 */
const LANE_GAP_SHARE = 0.05;
const GROWTH = 1.1;

/** Queues either the commands or the queries of a client. */
export class CallQueue {
  readonly #context: RequestContext;
  /** Present for commands. */
  readonly #lanes: CommandLanes | undefined;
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
    const { http: { clock, sharing }, oldMembers, sessions, type } = context;
    this.#context = { ...context, onResponse: this.#responded.bind(this) };
    this.#lanes = type === "query" ? undefined : new CommandLanes({
      clock,
      oldMembers,
      sessions,
      canJoin: sharing === "task",
      split: (calls) => splitCalls(calls, this.#maxCalls, LANE_GAP_SHARE),
      send: (calls, place) => this.#start(calls, place),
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

  #responded(
    { returned, servedCount }: RequestProgress,
    isHeavy: boolean,
  ): void {
    if (returned.length === 0) {
      if (servedCount < this.#maxCalls || isHeavy) return;
      const grown = Math.ceil(servedCount * GROWTH);
      this.#maxCalls = Math.min(grown, MAX_SHARED_CALLS);
      return;
    }
    // A lane resends its own commands. If none has run, its chain has broken.
    if (!this.#lanes) this.#sendQueries(returned, Math.max(1, servedCount));
    else if (servedCount === 0) return;
    // At most halve the limit, because the next results may be small again.
    this.#maxCalls = Math.max(servedCount, Math.ceil(this.#maxCalls / 2));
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
    groups.forEach(this.#dispatch);
  };

  readonly #dispatch = (calls: RemoteCall[], shareKey: string): void => {
    if (this.#lanes) this.#lanes.add(shareKey, calls);
    else this.#sendQueries(calls, this.#maxCalls);
  };

  #sendQueries(all: readonly RemoteCall[], maxCalls: number): void {
    for (const calls of splitCalls(all, maxCalls)) void this.#start(calls);
  }

  async #start(
    calls: readonly RemoteCall[],
    place?: LanePlace,
  ): Promise<RequestEnd> {
    this.#inFlightCount++;
    const end = await new SharedRequest(this.#context, calls, place).run();
    this.#inFlightCount--;
    if (this.#timer !== undefined) {
      const { clock } = this.#context.http;
      clock.clearTimer(this.#timer);
      this.#timer = undefined;
      // Flush in a later task, so that the callers who have just received their
      // results can add their next calls to the same request.
      clock.schedule(this.#flush);
    }
    return end;
  }
}

/** Divides calls into requests, in order. Drops the aborted ones. */
function splitCalls(
  all: readonly RemoteCall[],
  maxCalls: number,
  gapShare = 0,
): RemoteCall[][] {
  const requests: RemoteCall[][] = [];
  let length = 0;
  for (const call of all) {
    if (call.signal?.aborted) continue;
    length += call.length;
    const calls = requests.at(-1) ?? [];
    const [first] = calls;
    const gapMs = gapShare * Math.min(call.timeoutMs, TIMEOUT_MS);
    const laterMs = first && call.deadline - first.deadline || 0;
    const fits = first !== undefined && length <= MAX_SHARED_LENGTH &&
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
