/** The HTTP server that an application would use on the current runtime. */
import { once } from "node:events";
import type { Server } from "node:http";
import { serve } from "@hono/node-server";
import type { ShutdownOptions } from "../../src/member/shutdown.ts";
import { drainable } from "../../src/member/drainable.ts";
import { parseAddress } from "../../transports/link/channel.ts";

interface App {
  fetch(request: Request, env?: object): Response | Promise<Response>;
}

/** A server with its default settings. */
export interface NativeServer {
  readonly server: ShutdownOptions["server"];
  /** Closes it gracefully. */
  close(): Promise<unknown>;
}

/** @param more Further options of `Bun.serve`. */
export async function startNativeServer(
  address: string,
  app: App,
  more: object = {},
): Promise<NativeServer> {
  const { host: hostname, port } = parseAddress(address);
  const options = { hostname, port };
  const fetch = drainable(app.fetch);
  if ("Bun" in globalThis) {
    const server = Reflect.get(globalThis, "Bun")
      .serve({ ...options, ...more, fetch });
    return { server, close: () => server.stop() };
  }
  if (Reflect.has(globalThis, "Deno")) {
    const server = Deno.serve({ ...options, onListen() {} }, fetch);
    return { server, close: () => server.shutdown() };
  }
  const server = serve(
    { ...options, fetch: app.fetch, overrideGlobalObjects: false },
  ) as Server;
  await once(server, "listening");
  const closed = once(server, "close");
  return { server, close: () => (server.close(), closed) };
}

/** Starts the server, and returns a function that closes it gracefully. */
export async function serveNatively(
  address: string,
  app: App,
): Promise<() => Promise<unknown>> {
  return (await startNativeServer(address, app)).close;
}
