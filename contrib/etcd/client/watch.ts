/**
 * Reads the changes that a member streams as server-sent events.
 *
 * @module
 */
import { createParser } from "eventsource-parser";
import {
  type JoinedSignal,
  joinSignals,
  sleep,
  unlessAborted,
} from "../internal/client.ts";
import { KvError, type KvRequest, type Members } from "./members.ts";

/** A change of one key. */
export type KvWatchChange =
  | {
    readonly type: "put";
    readonly key: string;
    /** The new value. */
    readonly value: Uint8Array<ArrayBuffer>;
  }
  | { readonly type: "delete"; readonly key: string };

/** All watched changes of one revision, in the order of their operations. */
export interface KvWatchEvent {
  /** The revision. To resume a watch after it, pass it as `from`. */
  readonly revision: number;
  /** At least one change. */
  readonly changes: readonly KvWatchChange[];
}

/** Options of a watch. */
export interface KvClientWatchOptions {
  /** Only this key. */
  readonly key?: string | undefined;
  /** Only keys with this prefix. @default {all keys} */
  readonly prefix?: string | undefined;
  /**
   * Begins with the first change after this revision.
   *
   * @default {the newest revision when a member accepts the watch}
   */
  readonly from?: number | undefined;
  /** Ends the watch. The iteration then throws the reason of the signal. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * A connection without data for this long counts as broken. The servers send a
 * comment every 15 s.
 */
const SILENCE_MS = 40_000;
/**
 * Time limits for the headers of a response. A server without a leader waits
 * for 5 s by default before it refuses the watch.
 */
export const MAX_RESPONSE_MS = 7_000;
const MIN_RESPONSE_MS = 500;
/**
 * Consecutive failed readiness checks before a failover. One is not enough,
 * because even a healthy member is not ready during a leader change.
 */
const MAX_REFUSALS = 3;
/** Pause before the client asks the same member again. */
const REFUSAL_PAUSE_MS = 1_000;

/** An event or a comment of a stream. */
export interface ServerEvent {
  /** `undefined` for a comment. */
  readonly type: string | undefined;
  /**
   * The revision after which the next connection must begin. `undefined` if it
   * has not changed.
   */
  readonly id: string | undefined;
  /** The content as JSON. */
  readonly data: string;
}

/** A watch request, with readiness checks of the member that serves it. */
export class Connection {
  readonly url: string;
  readonly #members: Members;
  readonly #caller: AbortSignal;
  readonly #ending = new AbortController();
  readonly #signal: JoinedSignal;
  readonly #request: KvRequest;

  /** @param caller Aborts if the client no longer needs the stream. */
  constructor(members: Members, caller: AbortSignal) {
    this.url = members.current;
    this.#members = members;
    this.#caller = caller;
    // If another call fails because the member hangs, also end this connection.
    this.#signal = joinSignals(this.#ending.signal, members.left, caller);
    this.#request = { method: "GET", headers: {}, signal: this.#signal.signal };
  }

  /** Sends the request, and returns the events of the response. */
  async open(
    body: Uint8Array<ArrayBuffer>,
    limitMs: number,
  ): Promise<AsyncIterable<ServerEvent>> {
    const { signal } = this.#signal;
    const headers = { "content-type": "application/json" };
    const response = await this.#within(
      Math.max(MIN_RESPONSE_MS, limitMs),
      this.#members.request(
        this.url,
        "/watches",
        { method: "POST", headers, body, signal },
        (response) => checkType(response, this.#members.count),
        this.#caller,
      ),
    ).catch((error) => {
      if (!(error instanceof KvError)) throw error;
      // A watch is a read, although its method is POST.
      const { cause, code, message, retryable } = error;
      throw new KvError(
        { code, message, outcome: undefined, retryable },
        cause,
      );
    });
    return readEvents(response, signal);
  }

  /** Returns false if the member cannot serve clients. */
  async isReady(): Promise<boolean> {
    for (let refusals = 1;; refusals++) {
      try {
        await this.#within(
          MAX_RESPONSE_MS,
          this.#members.ask(
            this.url,
            "/readyz",
            this.#request,
            (response) => response.text(),
          ),
        );
        return true;
      } catch (error) {
        // A proxy may block `/readyz` even though the member is healthy.
        if (error instanceof KvError && !error.retryable) return true;
        if (refusals === MAX_REFUSALS || this.#request.signal.aborted) {
          return false;
        }
      }
      await sleep(REFUSAL_PAUSE_MS, { signal: this.#request.signal });
    }
  }

  end(): void {
    this.#ending.abort();
    this.#signal.release();
  }

  /** Ends the connection if the response takes too long. */
  async #within<T>(limitMs: number, response: Promise<T>): Promise<T> {
    const timer = setTimeout(() => this.end(), limitMs);
    return await response.finally(() => clearTimeout(timer));
  }
}

/** Returns the response if it is a stream of events. */
function checkType(response: Response, memberCount: number): Response {
  const type = response.headers.get("content-type") ?? "";
  if (type.startsWith("text/event-stream")) return response;
  throw badStream({
    reason: `the response has the type "${type}", expected text/event-stream`,
    retryable: memberCount > 1,
  });
}

/** Returns the error for a response that does not come from a member. */
export function badStream(
  { reason, retryable }: {
    readonly reason: string;
    readonly retryable: boolean;
  },
): KvError {
  return new KvError({
    code: "badResponse",
    message: `Cannot watch: ${reason}; check that the endpoints are members`,
    outcome: undefined,
    retryable,
  });
}

/** Returns the error for a watch that has not begun in time. */
export function tooLate(timeoutMs: number, error: KvError): KvError {
  return new KvError({
    code: "timeout",
    message:
      `Cannot watch: no member has responded within ${timeoutMs} ms: ${error.message}`,
    outcome: undefined,
    retryable: true,
  }, error.cause ?? error);
}

/**
 * Yields the events and comments of a response. Stops when the connection ends,
 * when no data arrives for too long, or when the signal aborts. Reads only as
 * fast as the caller, so that the rest stays on the server.
 */
async function* readEvents(
  { body }: Response,
  signal: AbortSignal,
): AsyncGenerator<ServerEvent, void, undefined> {
  if (body === null) return;
  const reader = body.getReader();
  const decoder = new TextDecoder();
  const events: ServerEvent[] = [];
  const parser = createParser({
    onEvent: ({ data, event = "message", id }) =>
      events.push({ type: event, id, data }),
    onComment: () => events.push({ type: undefined, id: undefined, data: "" }),
  });
  try {
    for (;;) {
      const timer = setTimeout(() => void reader.cancel(), SILENCE_MS);
      const { done, value } = await unlessAborted(reader.read(), signal)
        .finally(() => clearTimeout(timer));
      if (done) return;
      parser.feed(decoder.decode(value, { stream: true }));
      yield* events.splice(0);
    }
  } catch {
    // The connection broke.
  } finally {
    reader.cancel().catch(() => {});
  }
}
