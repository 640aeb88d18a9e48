/**
 * Serves a connection of a client that uses HTTP/1.1.
 *
 * @module
 */
import { createServer, type IncomingMessage } from "node:http";
import type { Socket } from "node:net";
import { allowKeepAlive } from "../node/deno_bugs.ts";
import type { Headers } from "./http2/hpack.ts";
import { requestOf } from "./requests.ts";

/** Options of {@linkcode serveHttp1}. */
export interface Http1Options {
  /** Milliseconds after which an idle connection is closed. */
  readonly idleMs: number;
  /** Never rejects. `request` is `undefined` if it is not valid. */
  readonly respond: (request: Request | undefined) => Promise<Response>;
}

/** Takes over a connected socket. The caller handles its errors and limits. */
export function serveHttp1(
  socket: Socket,
  { idleMs, respond }: Http1Options,
): void {
  const options = { keepAliveTimeout: idleMs };
  let isResponding = false;
  const server = createServer(options, (incoming, outgoing) => {
    // Hosts wait for each response. Without this check, a client could block
    // the host with thousands of short requests at once.
    if (isResponding) return void socket.destroy();
    isResponding = true;
    const { request, handler } = requestOf(headersOf(incoming));
    incoming.on("data", async (chunk: Uint8Array) => {
      incoming.pause();
      await handler.data(chunk);
      incoming.resume();
    });
    incoming.on("end", () => handler.end());
    incoming.on("error", () => {});
    incoming.on("close", () => handler.close());
    outgoing.on("error", () => {});
    respond(request).then(async (response) => {
      const body = new Uint8Array(await response.arrayBuffer());
      outgoing.writeHead(response.status, {
        ...Object.fromEntries(response.headers),
        "content-length": body.length,
      });
      isResponding = false;
      outgoing.end(body);
    }).catch(() => socket.destroy());
  });
  allowKeepAlive(server);
  server.emit("connection", socket);
}

/** Returns the headers in the form that HTTP/2 uses. */
function headersOf({ headers, method, url }: IncomingMessage): Headers {
  const fields = Object.entries(headers).map(([name, value]) =>
    [name, `${value}`] as const
  );
  return new Map([[":method", `${method}`], [":path", `${url}`], ...fields]);
}
