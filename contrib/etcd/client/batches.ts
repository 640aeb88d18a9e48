/**
 * Batches calls into requests, which are retried until they succeed or their
 * calls time out.
 *
 * @module
 */
import { KV_LIMITS } from "@balsa/raft/machines/kv";
import {
  addOnAbort,
  LoadShedder,
  messageOf,
  removeOnAbort,
  uniqueWords,
} from "../internal/client.ts";
import {
  BATCH_TYPE,
  type BatchRequest,
  type BatchResponse,
  decodeResponse,
  encodeOperation,
  encodeRequest,
  type KvOutcome,
  type KvRefusal,
  malformedError,
  MAX_BATCH_BYTES,
} from "./format.ts";
import { KvError, type Members } from "./members.ts";

/**
 * Maximum number of concurrent requests. Further calls queue up and share the
 * next request, so batches grow when the members are slow.
 */
const MAX_REQUESTS = 3;
/** The client adds no more calls to a request of this size. */
const FULL_BYTES = 512 << 10;
/** Maximum size of a call, leaving room for the request's envelope. */
const MAX_CALL_BYTES = MAX_BATCH_BYTES - 256;
/**
 * The client reads a response of up to this size in one step. On Deno, this
 * takes half the CPU time.
 */
const SMALL_BYTES = 16 << 10;
/** Limits on pending calls. */
const MAX_WAITING_COUNT = 20_000;
const MAX_WAITING_BYTES = 64 << 20;
/**
 * A request's timeout, as a multiple of the last latency. A response takes at
 * least two round trips (to the leader and to a quorum), but up to six through
 * a follower on a new connection.
 */
const LATENCY_FACTOR = 4;
/**
 * Timeouts allow for uploads as slow as 1 Mbit/s per request. Up to three
 * requests upload at once.
 */
const UPLOAD_BYTES_PER_MS = 128;
/**
 * How far a write's sequence number may run ahead of the oldest pending one.
 * Must stay below 1,024, the number of results the group keeps per client.
 */
const MAX_AHEAD = 1_000;
/**
 * After this long without a successful write, the client opens a new session,
 * because the group may reject the old one as expired.
 */
const MAX_IDLE_MS = 5 * 60_000;

/**
 * Errors that prove an attempt had no effect, even if `fetch` sent it twice.
 */
const NO_COPY_APPLIED: ReadonlySet<string> = new Set([
  "sequenceReused",
  "tokenFailed",
]);

/** The result of a call that the server has executed. */
type Result = Exclude<KvOutcome, KvRefusal>;

/** A call without a known outcome. */
interface Call {
  readonly bytes: Uint8Array;
  /** True if the call is a transaction that writes nothing. */
  readonly isRead: boolean;
  /** The caller's idempotency key, if any. */
  readonly once: BatchRequest["once"];
  /** True if the call needs a request of its own. */
  isLarge: boolean;
  /** When the call times out, on the `performance.now()` clock. */
  readonly deadline: number;
  readonly ticket: number;
  readonly resolve: (outcome: Result) => void;
  readonly reject: (error: unknown) => void;
  /** Removes the listener from the signal of the caller. */
  readonly release: (() => void) | undefined;
  /** Number of attempts that may have executed the call. */
  sentCount: number;
}

/** Identifies this client in its writes. */
interface Session {
  readonly name: string;
  /**
   * The highest log index in the responses of this session. New requests carry
   * it, so that the group can distinguish them from retries of forgotten ones.
   */
  index: number;
}

/** The next attempt of a request. */
interface Attempt {
  /**
   * Inactivity timeout. It doubles after timing out on every member, so that
   * large values get through a slow connection.
   */
  timeoutMs: number;
  /** Number of attempts that have timed out. */
  timeouts: number;
  /** Returns false if no call waits for the request any more. */
  readonly isNeeded: () => boolean;
}

/** A latency estimate that several {@linkcode Batches} can share. */
export interface Pace {
  /** Time that the next request may need, in milliseconds. */
  neededMs: number;
}

/** Options of {@linkcode Batches}. */
export interface BatchesOptions {
  readonly members: Members;
  readonly type: "reads" | "writes";
  /** The path of the requests. */
  readonly path: string;
  /** Time limit for a call, in milliseconds. */
  readonly timeoutMs: number;
  /**
   * Time limit for the first attempt of a request, in milliseconds. If the
   * members respond slowly, the limit increases to up to eight times this
   * value.
   */
  readonly attemptMs: number;
  /** Each response updates this value. */
  readonly pace: Pace;
}

/** Sends calls that can share a request. */
export class Batches {
  readonly #members: Members;
  readonly #path: string;
  readonly #timeoutMs: number;
  readonly #attemptMs: number;
  readonly #pace: Pace;
  /** Caps the first attempt's timeout, to leave time for another member. */
  readonly #longestMs: number;
  readonly #isWrite: boolean;
  readonly #shedder: LoadShedder;
  /** Pending calls, ordered by deadline. */
  readonly #waiting = new Set<Call>();
  #waitingBytes = 0;
  /** Pending calls that are not in flight, in order. */
  #queue = new Set<Call>();
  /** The numbers of the requests in flight, in order. */
  readonly #running = new Set<number>();
  #isScheduled = false;
  #timer: ReturnType<typeof setTimeout> | undefined;
  /** The session for new writes. */
  #session: Promise<Session> | undefined;
  /**
   * Time of the last success, by `Date.now()`, which also advances while the
   * computer sleeps.
   */
  #succeededAt = 0;
  /** Number of the last request. */
  #sequence = 0;
  /** Describes the last failed attempt. Empty after a success. */
  #failure = "";
  /** URL of the member that got the last request. */
  #asked = "";

  constructor(
    { attemptMs, members, pace, path, timeoutMs, type }: BatchesOptions,
  ) {
    this.#members = members;
    this.#path = path;
    this.#timeoutMs = timeoutMs;
    this.#attemptMs = attemptMs;
    this.#pace = pace;
    this.#longestMs = Math.min(8 * attemptMs, timeoutMs / 2);
    this.#isWrite = type === "writes";
    this.#shedder = new LoadShedder(
      performance,
      timeoutMs,
      () => this.#waiting.size,
    );
  }

  /**
   * Sends a query or a command. Resolves with its outcome.
   *
   * @throws {KvError} `timeout` or `overloaded`, or the error of the server. If
   *   `signal` aborts, its reason.
   */
  call(
    operation: Parameters<typeof encodeOperation>[0],
    signal?: AbortSignal,
    once: BatchRequest["once"] = null,
  ): Promise<Result> {
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const bytes = this.#encode(operation);
      const now = performance.now();
      const deadline = now + this.#timeoutMs;
      this.#shedder.sample(now);
      this.#checkRoom(bytes.length, deadline);
      const abort = () => this.#end(call, () => reject(signal?.reason));
      if (signal !== undefined) addOnAbort(signal, abort);
      const call: Call = {
        bytes,
        isRead: operation.type === "txn" &&
          [...operation.then ?? [], ...operation.else ?? []]
            .every(({ type }) => type === "get"),
        once,
        isLarge: once !== null,
        deadline,
        ticket: this.#shedder.admit(deadline),
        resolve,
        reject,
        release: signal && (() => removeOnAbort(signal, abort)),
        sentCount: 0,
      };
      this.#waiting.add(call);
      this.#waitingBytes += bytes.length;
      this.#timer ??= setTimeout(this.#expire, this.#timeoutMs);
      this.#queue.add(call);
      if (this.#isScheduled) return;
      this.#isScheduled = true;
      // Calls that begin in the same turn share the request.
      queueMicrotask(() => {
        this.#isScheduled = false;
        this.#fill();
      });
    });
  }

  #encode(operation: Parameters<typeof encodeOperation>[0]): Uint8Array {
    try {
      return encodeOperation(operation);
    } catch (error) {
      throw malformedError(operation, error, this.#noEffect);
    }
  }

  /** The `outcome` of a call that was not sent. */
  get #noEffect(): "notAppended" | undefined {
    return this.#isWrite ? "notAppended" : undefined;
  }

  #checkRoom(bytes: number, deadline: number): void {
    const { size } = this.#waiting;
    const outcome = this.#noEffect;
    if (bytes > MAX_CALL_BYTES) {
      throw new KvError({
        code: "tooLarge",
        message:
          `Cannot send the call: it has ${bytes} bytes, expected at most ${MAX_CALL_BYTES}`,
        outcome,
        retryable: false,
      });
    }
    if (
      size >= MAX_WAITING_COUNT ||
      this.#waitingBytes + bytes > MAX_WAITING_BYTES ||
      this.#shedder.check(deadline, "Cannot send the call") !== null
    ) {
      throw new KvError({
        code: "overloaded",
        message:
          `Cannot send the call: ${size} calls with ${this.#waitingBytes} bytes are waiting; wait for some of them first`,
        outcome,
        retryable: true,
      });
    }
  }

  /** Ends a call, unless it has ended already. */
  #end(call: Call, settle: () => void): void {
    if (!this.#waiting.delete(call)) return;
    this.#queue.delete(call);
    this.#waitingBytes -= call.bytes.length;
    call.release?.();
    if (this.#waiting.size === 0) {
      clearTimeout(this.#timer);
      this.#timer = undefined;
    }
    settle();
  }

  /** Ends a call with an error that concerns its whole request. */
  #fail(call: Call, error: KvError): void {
    const { code, message, retryable } = error;
    // An earlier attempt may have taken effect, even if the last one did not
    // (H104). This also holds for what looks like the first attempt, because
    // `fetch` may silently send a request again if its connection breaks.
    const isUnknown = call.sentCount > (NO_COPY_APPLIED.has(code) ? 1 : 0);
    const known = isUnknown ? "unknown" : "notAppended";
    this.#end(call, () =>
      call.reject(
        new KvError({
          code,
          message,
          outcome: this.#isWrite ? known : undefined,
          retryable,
        }, error.cause ?? error),
      ));
  }

  /** Starts requests for queued calls, up to the concurrency limit. */
  #fill(): void {
    const idleMs = Date.now() - this.#succeededAt;
    if (this.#running.size === 0 && idleMs > MAX_IDLE_MS) {
      this.#session = undefined;
    }
    while (this.#queue.size > 0 && this.#running.size < MAX_REQUESTS) {
      const [oldest = this.#sequence] = this.#running;
      const isAhead = this.#sequence - oldest >= MAX_AHEAD;
      if (this.#isWrite && isAhead) return;
      this.#running.add(++this.#sequence);
      void this.#run(this.#take(), this.#sequence);
    }
  }

  /** Removes the calls for the next request from the queue. */
  #take(): Call[] {
    const calls: Call[] = [];
    let bytes = 0;
    for (const call of this.#queue) {
      bytes += call.bytes.length;
      const isFull = call.isLarge || bytes > FULL_BYTES;
      if (calls.length > 0 && isFull) break;
      calls.push(call);
      this.#queue.delete(call);
      if (isFull || calls.length === KV_LIMITS.maxBatchCount) break;
    }
    return calls;
  }

  /** Sends a request until it succeeds or all of its calls have ended. */
  async #run(calls: readonly Call[], sequence: number): Promise<void> {
    const isWaiting = (call: Call) => this.#waiting.has(call);
    const attempt = {
      timeoutMs: this.#attemptMs,
      timeouts: 0,
      isNeeded: () => calls.some(isWaiting),
    };
    const own = calls[0]?.once ?? null;
    let session: Session | null = null;
    /** The `index` of the session before the first attempt. */
    let afterIndex = 0;
    let body: Uint8Array<ArrayBuffer> | undefined;
    for (let attempts = 0; attempt.isNeeded();) {
      const url = this.#members.current;
      try {
        if (body === undefined) {
          session = this.#isWrite && own === null
            ? await this.#currentSession(url, attempt)
            : null;
          afterIndex = session?.index ?? 0;
          const once = session === null
            ? own
            : { client: session.name, sequence, afterIndex };
          // Drop calls that have already ended, since none has been executed.
          calls = calls.filter(isWaiting);
          if (calls.length === 0) break;
          // All attempts must be identical for the group to recognize a retry.
          const operations = calls.map(({ bytes }) => bytes);
          body = encode({ once, operations });
        }
        for (const call of calls) call.sentCount++;
        const { index, outcomes } = await this.#post(url, body, attempt);
        if (session !== null) session.index = Math.max(session.index, index);
        this.#succeededAt = Date.now();
        this.#failure = "";
        this.#finish(calls, outcomes);
        break;
      } catch (error) {
        const failure = toKvError(error);
        this.#failure = failure.message;
        if (failure.code === "sessionExpired" && own === null) {
          this.#session = undefined;
          const isFirst = calls.every(({ sentCount }) => sentCount === 1);
          if (
            calls.every(({ isRead }) => isRead) ||
            (isFirst && await this.#wasReset(afterIndex, url, attempt))
          ) {
            for (const call of calls) call.sentCount = 0;
            body = undefined;
            continue;
          }
        }
        if (!failure.retryable) {
          for (const call of calls) this.#fail(call, failure);
          break;
        }
      }
      await this.#members.pause(++attempts);
    }
    this.#running.delete(sequence);
    this.#fill();
  }

  #finish(
    calls: readonly Call[],
    outcomes: BatchResponse["outcomes"],
  ): void {
    const rest: Call[] = [];
    for (const [at, call] of calls.entries()) {
      const outcome = outcomes[at] ?? null;
      if (outcome !== null) this.#shedder.served(call.ticket);
      if (outcome === null) {
        // The server did not execute the call, because the response was full.
        call.sentCount = 0;
        rest.push(call);
      } else if (outcome.type !== "refused") {
        this.#end(call, () => call.resolve(outcome));
      } else {
        const { code, message } = outcome;
        const state = this.#isWrite ? "notAppended" : undefined;
        this.#end(call, () =>
          call.reject(
            new KvError({ code, message, outcome: state, retryable: false }),
          ));
      }
    }
    const [first] = rest;
    if (first === undefined) return;
    first.isLarge = this.#isWrite;
    const again = rest.filter((call) => this.#waiting.has(call));
    this.#queue = new Set([...again, ...this.#queue]);
  }

  async #post(
    url: string,
    body: Uint8Array<ArrayBuffer>,
    attempt: Attempt,
  ): Promise<BatchResponse> {
    this.#asked = url;
    const stepMs = this.#attemptMs;
    const sentAt = performance.now();
    attempt.timeoutMs = Math.max(
      attempt.timeoutMs,
      Math.min(this.#pace.neededMs, this.#longestMs),
    );
    const ending = new AbortController();
    const unneeded = new AbortController();
    const uploadMs = Math.min(
      body.length / UPLOAD_BYTES_PER_MS,
      Math.max(0, this.#longestMs - attempt.timeoutMs),
    );
    // The upload time does not count as silence.
    let silentMs = -stepMs * Math.round(uploadMs / stepMs);
    let hasResponded = false;
    const timer = setInterval(() => {
      silentMs += stepMs;
      const isNeeded = attempt.isNeeded();
      if (silentMs < attempt.timeoutMs && isNeeded) return;
      // A member that has just sent data is healthy, so do not fail over.
      if (!isNeeded && hasResponded && silentMs < stepMs) unneeded.abort();
      if (++attempt.timeouts % this.#members.count === 0) {
        attempt.timeoutMs *= 2;
        this.#pace.neededMs = attempt.timeoutMs;
      }
      ending.abort(new Error("The response takes too long"));
    }, stepMs);
    try {
      return await this.#members.request(
        url,
        this.#path,
        {
          method: "POST",
          headers: { "content-type": BATCH_TYPE },
          body,
          signal: ending.signal,
        },
        async (response) => {
          checkType(response, this.#members.count);
          hasResponded = true;
          // Sample only small requests, because upload time would skew the
          // latency.
          if (body.length <= SMALL_BYTES) {
            this.#pace.neededMs = LATENCY_FACTOR * (performance.now() - sentAt);
          }
          const bytes = await readBody(response, () => {
            // The timer may fire immediately after this line, so do not count
            // its next step as silence.
            silentMs = -stepMs;
          });
          return decodeResponse(bytes);
        },
        unneeded.signal,
      );
    } finally {
      clearInterval(timer);
    }
  }

  /** Opens the session on first use. */
  async #currentSession(url: string, attempt: Attempt): Promise<Session> {
    const opening = this.#session ??= this.#open(url, attempt);
    try {
      return await opening;
    } catch (error) {
      if (this.#session === opening) this.#session = undefined;
      throw error;
    }
  }

  /**
   * Returns true if the log index has gone backwards. That implies a new
   * cluster, which has not applied the request.
   */
  async #wasReset(
    afterIndex: number,
    url: string,
    attempt: Attempt,
  ): Promise<boolean> {
    return await this.#currentSession(url, attempt).then(
      ({ index }) => index < afterIndex,
      () => false,
    );
  }

  /** Chooses a name for a session, and reads the index of the log. */
  async #open(url: string, attempt: Attempt): Promise<Session> {
    const query = encodeOperation({ type: "get", key: "/" });
    const body = encode({ once: null, operations: [query] });
    const { index } = await this.#post(url, body, attempt);
    const random = uniqueWords(4);
    const name = Array.from(random, (part) => part.toString(36)).join("");
    return { name, index };
  }

  /** Ends the calls that have reached their deadline. */
  readonly #expire = (): void => {
    this.#timer = undefined;
    const now = performance.now();
    for (const call of this.#waiting) {
      if (call.deadline > now) {
        this.#timer = setTimeout(this.#expire, Math.ceil(call.deadline - now));
        return;
      }
      this.#shedder.expired();
      const reason = this.#failure ||
        `The member at ${this.#asked} has not responded`;
      this.#fail(
        call,
        new KvError({
          code: "timeout",
          message:
            `Cannot finish the call within ${this.#timeoutMs} ms: ${reason}`,
          outcome: undefined,
          retryable: true,
        }),
      );
    }
  };
}

/**
 * @throws {KvError} `badResponse` if the response is not from a member. The
 * client then tries the other members, if any.
 */
function checkType(response: Response, memberCount: number): void {
  const type = response.headers.get("content-type") ?? BATCH_TYPE;
  if (type.startsWith(BATCH_TYPE)) return;
  // Free the connection.
  response.body?.cancel().catch(() => {});
  throw new KvError({
    code: "badResponse",
    message:
      `Cannot read the response: it has the type "${type}", expected ${BATCH_TYPE}; check that the endpoints are members`,
    outcome: "unknown",
    retryable: memberCount > 1,
  });
}

/** Reads the body of a response. Calls `onWait` before it waits for a part. */
async function readBody(
  response: Response,
  onWait: () => void,
): Promise<Uint8Array> {
  onWait();
  const length = Number(response.headers.get("content-length") ?? Infinity);
  if (length <= SMALL_BYTES) {
    return new Uint8Array(await response.arrayBuffer());
  }
  const parts: Uint8Array<ArrayBuffer>[] = [];
  const reader = response.body?.getReader();
  for (;;) {
    onWait();
    const part = await reader?.read();
    if (part?.value === undefined) break;
    parts.push(part.value);
  }
  return new Uint8Array(await new Blob(parts).arrayBuffer());
}

function encode(request: BatchRequest): Uint8Array<ArrayBuffer> {
  return new Uint8Array(encodeRequest(request));
}

function toKvError(error: unknown): KvError {
  if (error instanceof KvError) return error;
  return new KvError({
    code: "internal",
    message: messageOf(error),
    outcome: "unknown",
    retryable: false,
  }, error);
}
