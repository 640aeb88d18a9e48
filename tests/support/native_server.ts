/** The HTTP server that an application would use on the current runtime. */
import { once } from "node:events";
import type { Server } from "node:http";
import { serve } from "@hono/node-server";
import { parseAddress } from "../../transports/link/channel.ts";

/** Starts the server, and returns a function that closes it gracefully. */
export async function serveNatively(
  address: string,
  { fetch }: { fetch(request: Request): Response | Promise<Response> },
): Promise<() => Promise<unknown>> {
  const { host: hostname, port } = parseAddress(address);
  const options = { fetch, hostname, port };
  if ("Bun" in globalThis) {
    const server = Reflect.get(globalThis, "Bun").serve(options);
    return () => server.stop();
  }
  if (Reflect.has(globalThis, "Deno")) {
    const server = Deno.serve({ ...options, onListen() {} }, (it) => fetch(it));
    return () => server.shutdown();
  }
  const server = serve({ ...options, overrideGlobalObjects: false }) as Server;
  await once(server, "listening");
  return () => once(server.close(), "close");
}
