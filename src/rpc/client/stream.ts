/**
 * Receives server-sent events, for the feed and for live queries.
 *
 * @module
 */
import type { EventSourceMessage } from "eventsource-parser";
import { joinSignals } from "../../util/aborts.ts";
import { isLocalError, LocalError } from "../../util/fetch_errors.ts";
import { within } from "../../util/timers.ts";
import {
  type Attempt,
  Failover,
  type Failure,
  unreachable,
} from "./failover.ts";
import {
  type HeaderRecord,
  type HttpContext,
  parseBody,
  readEvents,
  request,
  toFailure,
} from "./http.ts";
import { PING_MS, ROUTE } from "../protocol.ts";
import type { StreamSlot } from "./stream_slots.ts";

/** The messages of one connection, and why it has ended. */
type StreamConnection = AsyncGenerator<EventSourceMessage, Failure | undefined>;

export interface StreamRequest {
  /** A query string. */
  readonly search?: string;
  /** Without a body, the request is a GET. */
  readonly body?: Uint8Array;
  readonly headers: () => Promise<HeaderRecord>;
  /** When the first message must have arrived. */
  readonly deadline: number;
  /** Ends the stream without an error. */
  readonly signal: AbortSignal;
  readonly slot: StreamSlot;
}

const SILENCE_MS = 2.5 * PING_MS;

/** Any member can serve a stream, so clients begin with a random one. */
export function createStreamFailover(context: HttpContext): Failover {
  const { addresses, clock } = context;
  const first = Math.floor(clock.random() * addresses.length);
  const rotated = [...addresses.slice(first), ...addresses.slice(0, first)];
  return new Failover({ ...context, addresses: rotated });
}

/**
 * Yields the messages of the first member that responds. Throws if that
 * member's stream fails.
 */
export async function* openStream(
  context: HttpContext,
  failover: Failover,
  stream: StreamRequest,
): AsyncIterable<EventSourceMessage> {
  const { deadline, signal, slot } = stream;
  const send = async (attempt: Attempt) => {
    const connection = listen(context, attempt, stream);
    const next = await connection.next();
    if (!next.done) return { value: { connection, first: next } };
    return next.value ?? Promise.reject("the connection has ended");
  };
  let connection: StreamConnection | undefined;
  slot.isBusy = true;
  try {
    const opened = await failover.run({ kind: "read", deadline, signal, send });
    connection = opened.connection;
    let next: Awaited<ReturnType<StreamConnection["next"]>> = opened.first;
    for (; !next.done; next = await connection.next()) {
      if (signal.aborted) return;
      yield next.value;
    }
    if (next.value !== undefined) throw next.value.error;
  } catch (error) {
    if (!signal.aborted) throw error;
  } finally {
    await connection?.return(undefined);
  }
}

/** Ends with a failure if the member falls silent. */
async function* listen(
  context: HttpContext,
  { address, signal: superseded }: Attempt,
  { body, headers, search = "", signal: ended, slot }: StreamRequest,
): StreamConnection {
  // The generator of an attempt that has lost the race is never resumed, so the
  // signal must end its request.
  const { abort, signal } = joinSignals(superseded, ended);
  const onSilence = context.trackConnection?.(address);
  const withTimeout = <T>(work: Promise<T>) =>
    within(work, SILENCE_MS, { clock: context.clock, signal }, () => {
      onSilence?.();
      return new Error(`No response for ${SILENCE_MS / 1000} s`);
    });
  try {
    const given = await headers();
    if (slot.admit) await slot.admit(signal);
    signal.throwIfAborted();
    const url = address + ROUTE + search;
    const { fetch = context.fetch } = slot;
    const response = await withTimeout(
      request({ fetch }, url, given, signal, body),
    );
    const type = response.headers.get("content-type");
    const isStream = type?.startsWith("text/event-stream");
    const fail = (text: string) =>
      toFailure(context, address, response, parseBody(text), isStream);
    if (!isStream || response.body === null) {
      return fail(await withTimeout(response.text()));
    }
    // Some polyfills of `fetch` have no `body`, or one that is no web stream.
    if (!response.body?.getReader) {
      throw new LocalError(
        "Cannot open a stream: `fetch` cannot stream a body",
      );
    }
    for await (const messages of readEvents(response, signal, withTimeout)) {
      slot.isBusy = messages.length === 0;
      for (const message of messages) {
        if (message.event === "failure") return fail(message.data);
        yield message;
      }
    }
  } catch (cause) {
    return { error: isLocalError(cause) ? cause : unreachable(address, cause) };
  } finally {
    abort();
  }
}
