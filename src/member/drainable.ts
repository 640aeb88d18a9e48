/**
 * Connection draining for servers that expose no connections, but only call a
 * `fetch` handler.
 *
 * @module
 */

/** This state is process-wide, like the signals that begin a shutdown. */
let runningDrains = 0;
let uploadWaits = 0;
/** The pending responses to requests whose body may still be arriving. */
const uploads = new Set<unknown>();

/**
 * Makes every {@linkcode drainable} handler add `Connection: close`, until the
 * returned function is called.
 */
export function beginDrain(): () => void {
  runningDrains++;
  return () => runningDrains--;
}

/**
 * Waits for the running uploads, and refuses new ones meanwhile. New uploads
 * would either delay the caller forever, or be cut off when it closes the
 * server.
 *
 * @param limit Ends the wait early, in case an upload stalls.
 */
export async function finishUploads(
  limit: (ended: Promise<unknown>) => Promise<unknown>,
): Promise<void> {
  uploadWaits++;
  await limit(Promise.allSettled(uploads)).finally(() => uploadWaits--);
}

/** Returns an error response that makes `connect()` retry on another member. */
function refuseUpload(): Response {
  const message = "Cannot accept the request: the server is closing";
  return Response.json(
    { error: { code: "stopped", message, outcome: "notAppended" } },
    { status: 503, headers: { connection: "close", "retry-after": "1" } },
  );
}

/**
 * Wraps the handler of `Deno.serve` or `Bun.serve`, so that its responses get
 * `Connection: close` while {@linkcode shutDownOnSignal} is draining.
 *
 * Closing a keep-alive connection unannounced fails any request that is on its
 * way, and the client cannot tell whether a write took effect. The header makes
 * clients reconnect, or move to another member, before the server closes.
 *
 * `Deno.serve` keeps accepting connections until its last upload has finished.
 * Meanwhile, a new request with a body gets 503 without reaching the handler. Like
 * the header, that applies to all drainable handlers of the process.
 *
 * @param handler Gets the server's arguments unchanged, as `app.fetch` of Hono
 * expects.
 *
 * @example Drain the connections of a Hono app
 * ```ts
 * import { drainable } from "@balsa/raft/member";
 * import { Hono } from "hono";
 *
 * const app = new Hono().get("/", (c) => c.text("Hello"));
 * const fetch = drainable(app.fetch);
 * // Deno: shutDownOnSignal(member, { server: Deno.serve(fetch) });
 * // Bun:  shutDownOnSignal(member, { server: Bun.serve({ fetch }) });
 * ```
 */
export function drainable<
  Rest extends unknown[],
  Result extends Response | undefined,
>(
  handler: (request: Request, ...rest: Rest) => Result | Promise<Result>,
): (request: Request, ...rest: Rest) => Promise<Result> {
  return async (request, ...rest) => {
    if (uploadWaits > 0 && request.body !== null) {
      return refuseUpload() as Result;
    }
    const pending = handler(request, ...rest);
    if (request.method !== "GET") uploads.add(pending);
    let response: Result;
    try {
      response = await pending;
    } finally {
      uploads.delete(pending);
    }
    // An upgrade needs its own `Connection` header. On Bun, an upgrade has no
    // response.
    if (runningDrains === 0 || !response || response.status === 101) {
      return response;
    }
    // The headers of a redirect or a proxied response are immutable.
    const closing = new Response(response.body, response);
    closing.headers.set("connection", "close");
    return closing as Result;
  };
}
