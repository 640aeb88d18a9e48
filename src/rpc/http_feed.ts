/**
 * Follows the feed over HTTP, from one connection to the next.
 *
 * @module
 */
import { createParser, type EventSourceMessage } from "eventsource-parser";
import { fromOwnJson } from "../codec/json.ts";
import { isRaftError } from "../contracts/errors.ts";
import type { FeedItem } from "../host/options.ts";
import { joinSignals } from "../util/aborts.ts";
import { noop } from "../util/tasks.ts";
import { sleep, within } from "../util/timers.ts";
import {
  type Attempt,
  backoffMs,
  Failover,
  type Failure,
  unreachable,
} from "./failover.ts";
import {
  type HttpContext,
  parseBody,
  readHeaders,
  request,
  toFailure,
} from "./http.ts";
import { PING_MS, TIMEOUT_MS } from "./protocol.ts";

/** The messages of one connection, and why it has ended. */
type Connection = AsyncGenerator<EventSourceMessage, Failure | undefined>;

export async function* follow<E>(
  context: HttpContext,
  after: string | undefined,
  signal: AbortSignal,
): AsyncIterable<FeedItem<E>> {
  const { addresses, clock } = context;
  // Any member can serve the feed, so readers spread out.
  const first = Math.floor(clock.random() * addresses.length);
  const rotated = [...addresses.slice(first), ...addresses.slice(0, first)];
  const failover = new Failover(rotated, clock);
  const memberCount = failover.addresses.length;
  const send = async (attempt: Attempt) => {
    const connection = listen(context, attempt, after, signal);
    const next = await connection.next();
    if (!next.done) return { value: { connection, next } };
    return next.value ?? Promise.reject("the connection has ended");
  };
  let deadline = clock.now() + TIMEOUT_MS;
  let [failures, refusals] = [0, 0];
  while (!signal.aborted) {
    let connection: Connection | undefined;
    try {
      let next: Awaited<ReturnType<Connection["next"]>>;
      ({ connection, next } = await failover.run(
        { kind: "read", deadline, signal, send },
      ));
      deadline = Infinity;
      for (; !next.done; next = await connection.next()) {
        if (signal.aborted) return;
        const { data, event, id } = next.value;
        if (event === undefined && id !== undefined) {
          yield { event: fromOwnJson(JSON.parse(data)) as E, cursor: id };
        }
        after = id ?? after;
        // A member also sends `start` if it turns out to lack the next event.
        if (event !== "start") failures = refusals = 0;
      }
      if (next.value !== undefined) throw next.value.error;
    } catch (error) {
      if (signal.aborted) return;
      // Another member may have a longer history.
      const isFinal = isRaftError(error, "compacted")
        ? ++refusals >= memberCount
        : isRaftError(error) &&
          (!error.retryable || error.code === "unknownCommand" ||
            deadline < Infinity);
      if (isFinal) throw error;
    } finally {
      await connection?.return(undefined);
    }
    const pauseMs = backoffMs(Math.floor(failures++ / memberCount));
    await sleep(pauseMs * clock.random(), { clock, signal });
  }
}

/** Ends with a failure if the member falls silent. */
async function* listen(
  context: HttpContext,
  { address, signal: overtaken }: Attempt,
  after: string | undefined,
  ended: AbortSignal,
): Connection {
  const closing = new AbortController();
  const { release, signal } = joinSignals(closing.signal, overtaken, ended);
  const inTime = <T>(work: Promise<T>) =>
    within(work, 2.5 * PING_MS, { clock: context.clock, signal });
  const query = after === undefined ? "" : `?${new URLSearchParams({ after })}`;
  let reader: ReadableStreamDefaultReader<Uint8Array> | undefined;
  const cancel = () => reader?.cancel().catch(noop);
  // An attempt that loses the race is never resumed.
  signal.addEventListener("abort", () => {
    cancel();
    release();
  });
  try {
    const headers = await inTime(readHeaders(context));
    const url = `${address}/watch${query}`;
    const response = await inTime(request(context, url, headers, signal));
    const fail = (body: string) =>
      toFailure(context, address, response, parseBody(body));
    const type = response.headers.get("content-type");
    if (!type?.startsWith("text/event-stream") || response.body === null) {
      return fail(await inTime(response.text()));
    }
    reader = response.body.getReader();
    const messages: EventSourceMessage[] = [];
    const parser = createParser({ onEvent: (it) => messages.push(it) });
    const decoder = new TextDecoder();
    for (;;) {
      const { done, value } = await inTime(reader.read());
      if (done) return;
      parser.feed(decoder.decode(value, { stream: true }));
      for (const message of messages.splice(0)) {
        if (message.event === "failure") return fail(message.data);
        yield message;
      }
    }
  } catch (cause) {
    return { error: unreachable(address, cause) };
  } finally {
    cancel();
    closing.abort();
  }
}
