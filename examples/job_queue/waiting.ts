/**
 * The requests that wait for the queue: a long poll and server-sent events.
 *
 * @module
 */
import { isRaftError } from "@balsa/raft";
import type { Context } from "hono";
import { type SSEMessage, streamSSE } from "hono/streaming";
import * as z from "zod";
import type { Claim, Queue } from "./machine.ts";

const WAIT = z.object({ waitMs: z.int().min(0).max(60_000).default(0) });

/** Claims a job. If there is none, waits for one for up to `waitMs`. */
export async function claimNext(
  queue: Queue,
  options: { visibilityMs?: number; waitMs?: number },
  hangUp: AbortSignal,
): Promise<Claim | null> {
  const timeout = AbortSignal.timeout(WAIT.parse(options).waitMs);
  const signal = AbortSignal.any([hangUp, timeout]);
  do {
    const { cursor, ready } = await queue.queries.stats();
    // The result is null too if another worker was faster.
    const job = ready > 0 ? await queue.commands.claim(options) : null;
    if (job !== null) return job;
    try {
      // This continues exactly where the query ended, so it misses no job.
      for await (const { event } of queue.watch({ after: cursor, signal })) {
        if (event.type === "added" || event.type === "expired") break;
      }
    } catch (error) {
      if (!isRaftError(error, "compacted")) throw error;
    }
  } while (!signal.aborted);
  return null;
}

/** Responds with the events of the queue until the client leaves. */
export function streamEvents(queue: Queue, c: Context): Response {
  return streamSSE(c, async (stream) => {
    const left = new AbortController();
    stream.onAbort(() => left.abort());
    const after = c.req.header("last-event-id");
    for await (const message of messages(queue, after, left.signal)) {
      await stream.writeSSE(message);
    }
  });
}

/**
 * Yields the events after a cursor from any member. A client that is new, or has
 * missed too many events, first gets the current numbers in a message `stats`.
 */
async function* messages(
  queue: Queue,
  after: string | undefined,
  signal: AbortSignal,
): AsyncGenerator<SSEMessage> {
  for (;; after = undefined) {
    if (after === undefined) {
      const stats = await queue.queries.stats();
      after = stats.cursor;
      yield { event: "stats", id: after, data: JSON.stringify(stats) };
    }
    try {
      for await (const { cursor, event } of queue.watch({ after, signal })) {
        yield { event: event.type, id: cursor, data: JSON.stringify(event) };
      }
      return;
    } catch (error) {
      // A `RangeError` means that the client has sent something else than a cursor.
      const isGap = isRaftError(error, "compacted") ||
        error instanceof RangeError;
      if (!isGap) throw error;
    }
  }
}
