/**
 * The HTTP interface of the job queue. Every member serves all routes.
 *
 * ```text
 * POST /jobs             {body, maxAttempts?}       201 {id}
 * POST /claims           {visibilityMs?, waitMs?}   200 the job and its token, or 204
 * POST /acks             {id, token}                204, or 409 after the timeout
 * GET  /stats                                       the number of jobs in each stage
 * GET  /dead?after=ID                               a page of the dead letters
 * GET  /events                                      server-sent events
 * ```
 *
 * @module
 */
import { HandlerError, isRaftError } from "@balsa/raft";
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import { type SSEMessage, streamSSE } from "hono/streaming";
import * as z from "zod";
import type { Claim, Queue } from "./machine.ts";

const WAIT = z.object({ waitMs: z.int().min(0).max(60_000).default(0) });

/** Returns the routes of one member. */
export function appFor(queue: Queue): Hono {
  const app = new Hono();
  app.use(bodyLimit({ maxSize: 1 << 20 }));

  // The machine's schemas check the bodies.
  app.post("/jobs", async (c) => {
    const id = await queue.commands.add(await c.req.json());
    return c.json({ id }, 201);
  });
  app.post("/claims", async (c) => {
    const options = await c.req.json();
    const timeout = AbortSignal.timeout(WAIT.parse(options).waitMs);
    const signal = AbortSignal.any([c.req.raw.signal, timeout]);
    const job = await claimNext(queue, options, signal);
    return job === null ? c.body(null, 204) : c.json(job);
  });
  app.post("/acks", async (c) => {
    await queue.commands.ack(await c.req.json());
    return c.body(null, 204);
  });
  app.get("/stats", async (c) => c.json(await queue.queries.stats()));
  app.get("/dead", async (c) => {
    const after = Number(c.req.query("after") ?? 0);
    return c.json(await queue.queries.deadLetters(after));
  });
  app.get("/events", (c) =>
    streamSSE(c, async (stream) => {
      const left = new AbortController();
      stream.onAbort(() => left.abort());
      const after = c.req.header("last-event-id");
      for await (const message of messages(queue, after, left.signal)) {
        await stream.writeSSE(message);
      }
    }));

  app.onError((error, c) => {
    const { message } = error;
    if (error instanceof HandlerError && error.code === "lost") {
      return c.json({ message }, 409);
    }
    if (error instanceof SyntaxError || error instanceof z.ZodError) {
      return c.json({ message }, 400);
    }
    if (isRaftError(error)) {
      return c.json({ message, outcome: error.outcome }, error.httpStatus);
    }
    if ("getResponse" in error) return error.getResponse();
    console.error(error);
    return c.body(null, 500);
  });
  return app;
}

/** Claims a job. If there is none, waits for one until `signal` aborts. */
async function claimNext(
  queue: Queue,
  options: { visibilityMs?: number },
  signal: AbortSignal,
): Promise<Claim | null> {
  do {
    const { index, ready } = await queue.queries.stats();
    // The result is null too if another worker was faster.
    const job = ready > 0 ? await queue.commands.claim(options) : null;
    if (job !== null) return job;
    try {
      // This continues exactly where the query ended, so it misses no job.
      for await (const { event } of queue.watch({ after: index, signal })) {
        if (event.type === "added" || event.type === "expired") break;
      }
    } catch (error) {
      if (!isRaftError(error, "compacted")) throw error;
    }
  } while (!signal.aborted);
  return null;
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
      after = String(stats.index);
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
