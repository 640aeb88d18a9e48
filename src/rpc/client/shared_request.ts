/**
 * What the requests with commands and those with queries have in common: their
 * calls, their attempts, and the reading of a response.
 *
 * @module
 */
import { encodeRequest } from "../../codec/client_cbor.ts";
import type { RaftError } from "../../contracts/errors.ts";
import type { Reply } from "../../contracts/named_calls.ts";
import type { Wait } from "../../host/calls/pending_call.ts";
import type { ReadOptions } from "../../host/options.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import { runDetached, type RunInContext } from "../../util/async_context.ts";
import { isLocalError } from "../../util/fetch_errors.ts";
import {
  CBOR_TYPE,
  type RequestBody,
  type ResponseBody,
  type ResponsePart,
  type Result,
  ROUTE,
} from "../protocol.ts";
import type { EncodedCall } from "./call_encoding.ts";
import type { SessionSource } from "./client_calls.ts";
import type {
  Answer,
  Attempt,
  CallKind,
  Failover,
  Failure,
} from "./failover.ts";
import {
  hasParts,
  type HeaderRecord,
  type HttpContext,
  readBody,
  readParts,
  request,
  toFailure,
} from "./http.ts";

export interface RemoteCall extends EncodedCall, Wait {
  readonly timeoutMs: number;
  readonly headers: HeaderRecord;
  readonly consistency: ReadOptions["consistency"];
  /** Equal for commands with the same headers. Queries also need the same options. */
  readonly shareKey: string;
  /** Equal for calls with the same headers. */
  readonly headersKey: string;
  readonly runAsCaller: RunInContext;
  /** How often `authorize` has thrown for it. */
  thrownCount: number;
  readonly resolve: (reply: Reply) => void;
  readonly reject: (error: unknown) => void;
}

export interface RequestContext {
  readonly http: HttpContext;
  readonly failover: Failover;
  readonly sessions: SessionSource;
}

export interface CallFailure extends Failure<RaftError> {
  /** See `Result`. */
  readonly isFinal: boolean;
}

/** A response, or a part of one. */
export interface ReadResponse {
  readonly status: number;
  readonly body: ResponseBody;
  /** For the open calls, by position. `null` means that a call is handed back. */
  readonly outcomes: ReadonlyMap<number, Reply | CallFailure | null>;
}

export abstract class SharedRequest {
  protected readonly context: RequestContext;
  /** Supplies the headers, deadline and consistency of the whole request. */
  protected readonly first: RemoteCall;
  /** A settled call leaves a `null`, because results come by position. */
  protected readonly calls: (RemoteCall | null)[];

  constructor(context: RequestContext, calls: readonly RemoteCall[]) {
    this.context = context;
    this.first = calls[0] as RemoteCall;
    this.calls = [...calls];
  }

  get openCalls(): RemoteCall[] {
    return this.calls.filter((call) => call !== null);
  }

  /** Makes attempts until one is served, or until all callers have given up. */
  protected async exchange<T>(
    kind: CallKind,
    send: (attempt: Attempt) => Promise<Answer<T>>,
  ): Promise<T | undefined> {
    const { failover, http } = this.context;
    const calls = this.openCalls;
    const ending = new AbortController();
    const signals = calls.flatMap(({ signal }) => signal ?? []);
    const onAbort = () => {
      this.calls.forEach((call, at) => {
        if (call?.signal?.aborted) this.calls[at] = null;
      });
      if (this.calls.every((call) => call === null)) ending.abort();
    };
    for (const signal of signals) addOnAbort(signal, onAbort);
    onAbort();
    // Instrumentation of `fetch` must not attribute a shared request to one caller.
    const run = this.calls.length > 1 ? runDetached : this.first.runAsCaller;
    try {
      return await failover.run({
        kind,
        deadline: this.first.deadline,
        signal: ending.signal,
        bytes: lengthOf(calls),
        scope: http.sharing === "none"
          ? undefined
          : () => this.#describeScope(),
        send: (attempt) => run(() => send(attempt)),
      });
    } catch (error) {
      if (!ending.signal.aborted) throw error;
    } finally {
      for (const signal of signals) removeOnAbort(signal, onAbort);
    }
  }

  /**
   * Posts the open calls, and resolves with the response, or with the part that
   * has the last of their results.
   *
   * @param onPart Receives the earlier parts.
   */
  protected async post(
    attempt: Attempt,
    fields: Omit<RequestBody, "calls"> & Partial<RequestBody>,
    onPart: (part: ReadResponse) => void,
  ): Promise<ReadResponse> {
    const { address, signal, timeoutMs } = attempt;
    const { http, sessions } = this.context;
    const sentAt = http.clock.now();
    const calls = this.calls.map((call) => call && call.sent);
    // Only a whole response has an HTTP status for what `authorize` has thrown.
    const hints = {
      acceptsParts: this.calls.some((call) => call && call.thrownCount === 0),
      hasOnlySignal: this.calls.every((call) => !call || call.hasOnlySignal),
    };
    const response = await request(
      http,
      address + ROUTE,
      { ...this.first.headers, accept: CBOR_TYPE },
      signal,
      encodeRequest({ calls, timeoutMs, hints, ...fields }),
    );
    const read = (body: Partial<ResponsePart>): ReadResponse => {
      // Another attempt has won, and a later exchange may have begun.
      signal.throwIfAborted();
      const { historyId, index, indexMs = 0, isLeader, positions } = body;
      if (isLeader !== undefined && index !== undefined) {
        sessions.observe(
          index,
          indexMs - (http.clock.now() - sentAt),
          historyId,
        );
      }
      const outcomes = new Map<number, Reply | CallFailure | null>();
      for (const at of positions ?? this.calls.keys()) {
        const call = this.calls[at];
        if (!call) continue;
        const result = findResult(body, at);
        if (result === null || result !== body && isReply(result)) {
          outcomes.set(at, result && toReply(result));
          continue;
        }
        const { hasThrown, isFinal = false } = result.error ??
          { hasThrown: response.status === 500 };
        const failure = toFailure(
          http,
          address,
          response,
          result,
          result !== body,
        );
        if (hasThrown) call.thrownCount++;
        outcomes.set(at, { ...failure, isFinal });
      }
      return { body, outcomes, status: response.status };
    };
    if (!hasParts(response)) {
      return read(await readBody(response, attempt, calls.length));
    }
    const answered = new Set<number>();
    for await (const part of readParts(response, attempt, calls.length)) {
      for (const at of part.positions) answered.add(at);
      if (this.calls.every((call, at) => !call || answered.has(at))) {
        return read(part);
      }
      onPart(read(part));
    }
    throw new Error("The response has ended before its last part");
  }

  /** Removes an open call, for its settlement or another request. */
  protected take(at: number): RemoteCall {
    const call = this.calls[at] as RemoteCall;
    this.calls[at] = null;
    return call;
  }

  /**
   * Identifies the calls that a `Retry-After` applies to. A rate limit may be
   * per call name or per user, so the scope includes both.
   */
  #describeScope(): string {
    const names = new Set(this.openCalls.map(({ sent }) => sent.name));
    return JSON.stringify([...names].sort()) + this.first.headersKey;
  }
}

export function lengthOf(calls: readonly RemoteCall[]): number {
  return calls.reduce((sum, { length }) => sum + length, 0);
}

/** A failure on the caller's side ends a call, instead of counting as a lost attempt. */
export function toLocalFailure(error: unknown): Failure {
  if (isLocalError(error)) return { error };
  throw error;
}

/**
 * Returns the result of a call, or else the body. Only an error counts unless the
 * body has `isLeader`, which shows that it comes from a member.
 */
function findResult(body: ResponseBody, at: number): Result | null {
  const result = body.results?.[at];
  const isTrusted = body.isLeader !== undefined || result && !isReply(result);
  return isTrusted && result !== undefined ? result : body;
}

export function isReply({ error }: Result): boolean {
  return error === undefined || error.handler !== undefined;
}

export function toReply({ error, value }: Result): Reply {
  if (error === undefined) return { value };
  return {
    error: error.handler === "failed" ? { ...error, isBug: true } : error,
  };
}
