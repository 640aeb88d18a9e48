/**
 * The Hono app of the transport. It gets every request, from the transport's own
 * server or from the server on which the transport is mounted. Frame streams
 * need a server that streams request bodies.
 *
 * @module
 */
import { Hono } from "hono";
import type { ByteChannel } from "../link/channel.ts";
import type { HttpSender } from "./sender.ts";
import { StreamChannel } from "./stream_channel.ts";

/** Options of the routes. */
export interface RouteOptions {
  /** Takes a new connection. Returns false if the transport is not running. */
  readonly accept: (channel: ByteChannel) => boolean;
  /** Path for frame streams. */
  readonly path: string;
}

/** The environment of the app. */
export interface RouteEnv {
  /** `sender` is missing if another server has received the request. */
  Bindings: { readonly sender?: HttpSender };
}

/** Creates the app. */
export function createApp(options: RouteOptions): Hono<RouteEnv> {
  const { accept, path } = options;
  const app = new Hono<RouteEnv>();
  app.post(path, ({ env: { sender }, req: { raw: { body, headers } } }) => {
    // A web page could send valid frames to any address that its browser can reach.
    // Browsers send an `Origin` header with such requests, and hosts never do.
    if (headers.has("origin")) {
      return problem(403, "Cannot connect: web pages may not connect");
    }
    if (body === null) {
      return problem(400, "Cannot connect: the request has no body");
    }
    const channel = new StreamChannel(body, sender);
    if (!accept(channel)) {
      channel.destroy();
      return problem(503, "Cannot connect: the transport is not running");
    }
    return channel.response;
  });
  app.all(
    path,
    () =>
      problem(405, "Cannot connect: this route accepts only POST", {
        allow: "POST",
      }),
  );
  app.notFound(() => problem(404, "Cannot find the route"));
  return app;
}

function problem(
  status: number,
  message: string,
  headers: Readonly<Record<string, string>> = {},
): Response {
  return Response.json(
    { error: { code: "http", message } },
    { status, headers },
  );
}
