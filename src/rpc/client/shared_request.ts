/**
 * One request of the client, with all its retries. See `protocol.ts`.
 *
 * A command stays in its request until it has a final result, or the session
 * shows that it has not run. Moving it to a request with a new nonce any
 * earlier could run it twice.
 *
 * @module
 */
import {
  copyError,
  isRaftError,
  MIN_FENCE_MS,
  RaftError,
} from "../../contracts/errors.ts";
import type { Reply } from "../../contracts/named_calls.ts";
import type { LogIndex } from "../../core/types.ts";
import type { Wait } from "../../host/calls/pending_call.ts";
import { withOutcome } from "../../host/writes/proposal_errors.ts";
import type { ReadOptions } from "../../host/options.ts";
import { addOnAbort, removeOnAbort } from "../../util/aborts.ts";
import { addCount } from "../../util/maps.ts";
import { isLocalError } from "../../util/fetch_errors.ts";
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
import type { OldMembers } from "./old_members.ts";
import {
  CBOR_TYPE,
  type Once,
  type Order,
  type RequestBody,
  type RequestSession,
  type ResponseBody,
  type ResponsePart,
  type Result,
  ROUTE,
  type SentCall,
} from "../protocol.ts";
import { runDetached, type RunInContext } from "../../util/async_context.ts";

export interface RemoteCall extends EncodedCall, Wait {
  /** The time from the call to its deadline, or to `abortsAt` if that is earlier. */
  readonly timeoutMs: number;
  /** When its signal will probably abort, or `Infinity`. */
  readonly abortsAt: number;
  readonly headers: HeaderRecord;
  readonly consistency: ReadOptions["consistency"];
  /** Equal for commands with the same headers. Queries also need the same options. */
  readonly shareKey: string;
  /** Equal for calls with the same headers. */
  readonly headersKey: string;
  readonly runAsCaller: RunInContext;
  /** Set if `authorize` has thrown for it, which only an HTTP status can report. */
  hasThrown?: boolean;
  readonly resolve: (reply: Reply) => void;
  readonly reject: (error: unknown) => void;
}

export interface RequestContext {
  readonly type: "command" | "query";
  readonly http: HttpContext;
  readonly failover: Failover;
  readonly oldMembers: OldMembers;
  readonly sessions: SessionSource;
  readonly onResponse: (progress: RequestProgress, isHeavy: boolean) => void;
}

/** The session of a request with commands, and its place in their lane. */
export interface LanePlace {
  readonly nonce: string;
  readonly order: Order;
  /** Resolves when the earlier requests of the lane have ended. */
  readonly untilFirst: Promise<void> | undefined;
  /** Set by the request when it is first sent. */
  session?: RequestSession;
}

export interface RequestProgress {
  /** The number of calls that a member has settled. */
  readonly servedCount: number;
  /** The calls that need a new request, in order. */
  readonly returned: readonly RemoteCall[];
}

/** What a request and its branches have learned. */
interface Findings {
  servedCount: number;
  /** True if a handler has replied to one of the calls. */
  hasRun: boolean;
  /** True if the request's session has a result, which all late copies get. */
  isServed: boolean;
  /** True if a call has ended without a known outcome. */
  isInDoubt: boolean;
  readonly returned: Set<RemoteCall>;
}

export interface RequestEnd
  extends RequestProgress, Pick<Findings, "hasRun" | "isServed"> {
  /** True if a late copy could still run a command. */
  readonly mayRunLater: boolean;
}

/** A committed index, and the log that it belongs to. */
interface SessionAnchor {
  readonly index: LogIndex;
  readonly historyId: string | undefined;
}

/** `prepare` includes the inputs only if they fit in about one packet. */
const SMALL_LENGTH = 1_500;

export class SharedRequest {
  readonly #context: RequestContext;
  /** Supplies the headers, deadline and consistency of the whole request. */
  readonly #first: RemoteCall;
  /** A removed call leaves a `null`, because results are stored by position. */
  readonly #calls: (RemoteCall | null)[];
  readonly #place: LanePlace | undefined;
  readonly #branches: Promise<unknown>[] = [];
  #findings: Findings = {
    returned: new Set(),
    servedCount: 0,
    hasRun: false,
    isServed: false,
    isInDoubt: false,
  };
  /** Why each command has failed in an attempt, by the error of that attempt. */
  #ownFailures: Map<unknown, Map<number, Failure>> | undefined;
  #once: Once | undefined;
  #historyId: string | undefined;
  /** Number of attempts that might have run a command. */
  #sentCount = 0;
  #sentAt = 0;
  /** For each call, the attempts that a moving group has proved not to have run. */
  #fencedCounts = new Map<RemoteCall, number>();

  /** @param place Present for commands. */
  constructor(
    context: RequestContext,
    calls: readonly (RemoteCall | null)[],
    place?: LanePlace,
  ) {
    this.#context = context;
    this.#place = place;
    this.#first = calls.find((call) => call !== null) as RemoteCall;
    this.#calls = [...calls];
  }

  /** Settles or hands back every call. Never rejects. */
  async run(): Promise<RequestEnd> {
    const calls = this.#calls.filter((call) => call !== null);
    await this.#settleAll();
    for (const branch of this.#branches) await branch;
    const { hasRun, isInDoubt, isServed, returned, servedCount } =
      this.#findings;
    return {
      hasRun,
      isServed,
      mayRunLater: isInDoubt && !isServed && this.#sentCount > 0,
      returned: calls.filter((call) => returned.has(call)),
      servedCount,
    };
  }

  async #settleAll(): Promise<void> {
    const { sessions } = this.#context;
    const signals = this.#calls.flatMap((call) => call?.signal ?? []);
    const ending = signals.length > 0 ? new AbortController() : undefined;
    const onAbort = () => {
      this.#calls.forEach((call, at) => {
        if (!call?.signal?.aborted) return;
        this.#calls[at] = null;
        this.#findings.isInDoubt = true;
      });
      if (this.#calls.every((call) => call === null)) ending?.abort();
    };
    for (const signal of signals) addOnAbort(signal, onAbort);
    try {
      if (this.#place && this.#sentCount === 0) {
        this.#once = "prepare";
        const { historyId, recentIndex: index } = sessions;
        const anchor = index === undefined
          ? await this.#exchange("prepare", ending?.signal)
          : { historyId, index };
        if (this.#calls.every((call) => call === null)) return;
        const { nonce } = this.#place;
        this.#once = this.#place.session = { nonce, afterIndex: anchor.index };
        this.#historyId = anchor.historyId;
      }
      await this.#exchange(this.#once ? "write" : "read", ending?.signal);
    } catch (thrown) {
      // The error can be that of any attempt, or a copy with another outcome.
      const cause = isRaftError(thrown) ? thrown.cause : undefined;
      const own = this.#ownFailures?.get(thrown) ??
        this.#ownFailures?.get(cause);
      this.#calls.forEach((_, at) => {
        const error = own?.get(at)?.error ?? thrown;
        const mayHaveRun = this.#sentCount > 0 && isRaftError(error);
        this.#reject(at, mayHaveRun ? withOutcome(error, "unknown") : error);
      });
    } finally {
      for (const signal of signals) removeOnAbort(signal, onAbort);
    }
  }

  /** Resolves with the index in the response, and its history. */
  #exchange(kind: CallKind, signal?: AbortSignal): Promise<SessionAnchor> {
    const { failover, http } = this.#context;
    let bytes = 0;
    for (const call of this.#calls) bytes += call?.length ?? 0;
    const omitsInputs = kind === "prepare" && bytes > SMALL_LENGTH;
    // Instrumentation of `fetch` must not attribute a shared request to one caller.
    const run = this.#calls.length > 1 ? runDetached : this.#first.runAsCaller;
    return failover.run({
      kind,
      deadline: this.#first.deadline,
      signal,
      bytes,
      scope: http.sharing === "none" ? undefined : () => this.#describeScope(),
      send: (attempt) => run(() => this.#attempt(attempt, omitsInputs)),
    });
  }

  /**
   * Identifies the calls that a `Retry-After` applies to. A rate limit may be
   * per call name or per user, so the scope includes both.
   */
  #describeScope(): string {
    const names = new Set(this.#calls.flatMap((call) => call?.sent.name ?? []));
    return JSON.stringify([...names].sort()) + this.#first.headersKey;
  }

  /**
   * @param omitsInputs Sends only the names, to avoid uploading the inputs
   * twice.
   */
  async #attempt(
    attempt: Attempt,
    omitsInputs = false,
  ): Promise<Answer<SessionAnchor>> {
    const { address, signal } = attempt;
    const { http, sessions } = this.#context;
    const sentAt = this.#sentAt = http.clock.now();
    const response = await this.#post(attempt, omitsInputs);
    if ("error" in response) return response;
    const observe = (body: ResponseBody) => {
      const { historyId, index, indexMs = 0, isLeader } = body;
      // A late response to `prepare` must not be taken for a result.
      signal.throwIfAborted();
      if (isLeader === undefined || index === undefined) return undefined;
      this.#findings.isServed ||= typeof this.#once === "object";
      sessions.observe(index, indexMs - (http.clock.now() - sentAt), historyId);
      return index;
    };
    const settle = (body: ResponseBody, positions?: readonly number[]) =>
      this.#settle(
        body,
        (result) => toFailure(http, address, response, result, result !== body),
        positions,
      );
    const earlier = new Map<number, Failure>();
    const body = hasParts(response)
      ? await this.#readUntilLast(response, attempt, (part) => {
        observe(part);
        if (omitsInputs) return;
        const failures = settle(part, part.positions);
        failures.forEach((failure, at) => earlier.set(at, failure));
        // The retry of a failed call must not wait for the undecided ones.
        if (this.#once !== "prepare") this.#branch((at) => failures.has(at));
      })
      : await readBody(response, attempt, this.#calls.length);
    const index = observe(body);
    const { historyId, isLeader } = body;
    const served = {
      value: { historyId, index: index ?? 0 },
      leader: isLeader ? address : undefined,
    };
    const isBusy = response.status === 429 || response.status > 500;
    // With several results, the HTTP status describes only the first one.
    if (omitsInputs && (!isBusy || (body.results?.length ?? 0) > 1)) {
      // A refusal may only mean that `authorize` needs the input.
      return index === undefined ? await this.#attempt(attempt) : served;
    }
    const failures = settle(body);
    for (const [at, own] of earlier) {
      if (failures.has(at)) failures.set(at, own);
    }
    const [failure] = failures.values();
    // One admitted call is enough to prepare the request.
    if (!failure || this.#once === "prepare" && index !== undefined) {
      return served;
    }
    this.#separate(failures, failure);
    return failure;
  }

  /** Gives each call that has failed for a different reason its own error. */
  #separate(failures: Map<number, Failure>, failure: Failure): void {
    const differs = (at: number) =>
      failures.get(at)?.error.message !== failure.error.message;
    // Until their session has a result, commands could overtake each other.
    if (!this.#place || this.#findings.isServed) this.#branch(differs);
    else {
      const own = new Map([...failures].filter(([at]) => differs(at)));
      (this.#ownFailures ??= new Map()).set(failure.error, own);
    }
  }

  /** Resolves with a failure if the request was not sent, or no member can read it. */
  async #post(
    attempt: Attempt,
    omitsInputs: boolean,
  ): Promise<Response | Failure> {
    const { address, signal } = attempt;
    const { http, oldMembers } = this.#context;
    const isWrite = typeof this.#once === "object";
    if (isWrite) this.#sentCount++;
    const headers = { ...this.#first.headers, accept: CBOR_TYPE };
    let response: Response | RaftError;
    try {
      response = await oldMembers.post(
        address,
        this.#toBody(attempt, omitsInputs),
        (body) => request(http, address + ROUTE, headers, signal, body),
        this.#place?.untilFirst,
      );
    } catch (error) {
      // If another attempt may have run a command, the caller needs its outcome.
      if (isLocalError(error) && this.#sentCount <= 1) return { error };
      throw error;
    }
    if (isRaftError(response)) {
      if (isWrite) this.#sentCount--;
      return { error: response };
    }
    return response;
  }

  /**
   * Returns the part that has the last pending result, and passes earlier parts
   * to `onPart`.
   */
  async #readUntilLast(
    response: Response,
    attempt: Attempt,
    onPart: (part: ResponsePart) => void,
  ): Promise<ResponseBody> {
    const answered = new Set<number>();
    for await (const part of readParts(response, attempt, this.#calls.length)) {
      for (const at of part.positions) answered.add(at);
      if (this.#calls.every((call, at) => !call || answered.has(at))) {
        return part;
      }
      onPart(part);
    }
    throw new Error("The response has ended before its last part");
  }

  /**
   * Moves some calls to a separate request with the same nonce, so that they
   * retry independently. This is for calls that are deferred, or have failed
   * for a different reason than the rest. Members see the branch as another
   * copy of this request. Commands stay together during `prepare`, or they could
   * overtake each other.
   */
  #branch(differs: (at: number) => boolean): void {
    const calls = this.#calls.map((call, at) => differs(at) ? call : null);
    if (calls.every((call) => call === null)) return;
    calls.forEach((call, at) => {
      if (call !== null) this.#calls[at] = null;
    });
    // Commands keep their positions, by which their session stores the results.
    // Queries drop the gaps, because a single call has higher size limits.
    const kept = this.#place ? calls : calls.filter((call) => call);
    const branch = new SharedRequest(this.#context, kept, this.#place);
    branch.#findings = this.#findings;
    branch.#once = this.#once;
    branch.#historyId = this.#historyId;
    branch.#sentCount = this.#sentCount;
    branch.#fencedCounts = this.#fencedCounts;
    this.#branches.push(branch.run());
  }

  #toBody({ timeoutMs }: Attempt, omitsInputs: boolean): RequestBody {
    const { consistency } = this.#first;
    const calls = this.#calls.map((call) =>
      call && (omitsInputs ? { name: call.sent.name } : call.sent)
    );
    const { type } = this.#context;
    const once = this.#once;
    // Only a whole response has an HTTP status for what `authorize` has thrown.
    // It makes calls wait for each other. In `prepare`, admitted calls do so
    // anyway, so this delays only the refused ones.
    const open = this.#calls.filter((call) => call !== null);
    const needsStatus = (open.length === 1 || once === "prepare") &&
      open.every(({ hasThrown }) => hasThrown);
    return {
      type,
      calls,
      // A member sheds load by the timeout, and never sees a signal.
      timeoutMs: Math.min(timeoutMs, msUntilAborted(open, this.#sentAt)),
      // A member refuses a field of another type of request, even if undefined.
      ...once ? { once } : { consistency },
      hints: {
        acceptsParts: !needsStatus,
        historyId: this.#historyId,
        order: once === "prepare" ? undefined : this.#place?.order,
      },
    };
  }

  /**
   * Returns why each remaining call needs another attempt, by position.
   *
   * @param positions The calls that the body is about, if not all.
   */
  #settle(
    body: ResponseBody,
    describe: (result: Result) => Failure<RaftError>,
    positions?: readonly number[],
  ): Map<number, Failure> {
    const results = listResults(body);
    const returned: RemoteCall[] = [];
    let servedCount = 0;
    const remaining = new Map<number, Failure>();
    const isShared = this.#calls.filter((call) => call).length > 1;
    for (const [at, call] of this.#calls.entries()) {
      if (call === null || positions?.includes(at) === false) continue;
      const result = results[at];
      if (result === null) returned.push(call);
      else if (isShared && result?.error?.isDeferred) {
        this.#branch((other) => other === at);
      } else if (result !== undefined && isReply(result)) {
        if (this.#once === "prepare") continue;
        servedCount++;
        this.#findings.hasRun = true;
        call.resolve(toReply(result));
      } else {
        const failure = describe(result ?? body);
        const isFinal = result?.error?.isFinal === true;
        const error = isFinal
          ? failure.error
          : this.#checkOutcome(call, failure.error);
        if (error.retryable && !isFinal) {
          call.hasThrown ||= result?.error?.hasThrown === true;
          remaining.set(at, { ...failure, error });
          continue;
        }
        servedCount++;
        this.#reject(at, error, isFinal);
      }
      this.#calls[at] = null;
    }
    this.#findings.servedCount += servedCount;
    for (const call of returned) this.#findings.returned.add(call);
    if (results.length > 0) {
      this.#context.onResponse({ servedCount, returned }, !!body.isHeavy);
    }
    return remaining;
  }

  /**
   * Returns an error with the outcome that one response can prove. Browsers and
   * proxies may repeat a request without the client's knowledge, and the
   * duplicate is sure to fail only if the call itself is unacceptable.
   */
  #checkOutcome(
    call: RemoteCall,
    error: RaftError,
  ): RaftError {
    const { code } = error;
    // Without an index, later commands begin with `prepare`, which cannot run them.
    if (code === "sessionExpired" || code === "groupMoving") {
      this.#context.sessions.forget();
    }
    if (this.#once === undefined) {
      return copyError(error, { outcome: undefined });
    }
    // A fenced member that is being deleted refuses with another code.
    const isFenced = error.outcome === "notAppended" &&
      (code === "groupMoving" ||
        code === "stopped" && this.#fencedCounts.has(call));
    if (isFenced && this.#sentCount > 0) addCount(this.#fencedCounts, call, 1);
    // All members of a group must have the same `maxEntryBytes`, so a duplicate
    // fails too. That is not true of a proxy's limit, which has no outcome.
    const isOversized = code === "tooLarge" && error.outcome === "notAppended";
    const isRefused = this.#sentCount === 0 ||
      code === "groupMoved" && this.#hasMissedGroup(call) ||
      this.#sentCount === 1 && error.outcome !== "unknown" &&
        (code === "forbidden" || code === "invalidCommand" || isOversized);
    return copyError(error, { outcome: isRefused ? "notAppended" : "unknown" });
  }

  /**
   * Returns true if a call cannot have run before its group moved away: the fenced
   * group has refused all earlier attempts, or the only attempt came after the fence.
   */
  #hasMissedGroup(call: RemoteCall): boolean {
    const fencedCount = this.#fencedCounts.get(call) ?? 0;
    const tookMs = this.#context.http.clock.now() - this.#sentAt;
    return this.#sentCount === fencedCount + 1 &&
      (fencedCount > 0 || tookMs < MIN_FENCE_MS);
  }

  #reject(at: number, error: unknown, isFinal = false): void {
    const call = this.#calls[at];
    this.#calls[at] = null;
    if (!call) return;
    if (isFinal) return call.reject(error);
    this.#findings.isInDoubt ||= !isRaftError(error) ||
      error.outcome !== "notAppended";
    call.reject(withKeyOutcome(call.sent, error));
  }
}

/**
 * Estimates when all of the calls will have been aborted. Returns `Infinity` once
 * one has outlasted the estimate, so that a patient call keeps its whole timeout.
 */
export function msUntilAborted(
  calls: readonly RemoteCall[],
  now: number,
): number {
  return Math.max(
    ...calls.map(({ abortsAt }) => abortsAt > now ? abortsAt - now : Infinity),
  );
}

/**
 * Reports `unknown` for a call with a key, because only the leader can tell that
 * no earlier call with that key has succeeded.
 */
function withKeyOutcome<E>(call: SentCall, error: E): E | RaftError {
  if (call.idempotencyKey === undefined || !isRaftError(error)) return error;
  return copyError(error, { outcome: "unknown" });
}

/** Returns the error of a command that cannot keep its place in the order. */
export function notSentError(call: SentCall, why: string): RaftError {
  const message = `Cannot call ${call.name} in order: ${why}`;
  const error = new RaftError("timeout", message, { outcome: "notAppended" });
  return withKeyOutcome(call, error);
}

/**
 * Returns the results that can be trusted. A success counts only if the body
 * has `isLeader`, which shows that it comes from a member.
 */
function listResults(
  body: ResponseBody,
): readonly (Result | null | undefined)[] {
  const { isLeader, results = [] } = body;
  if (isLeader !== undefined) return results;
  return results.map((result) =>
    result && !isReply(result) ? result : undefined
  );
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
