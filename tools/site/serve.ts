/**
 * Serves the built site on loopback, at port 4173 or the given one.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { serveStatic } from "@hono/node-server/serve-static";
import { Hono } from "hono";
import { readHosting, SITE } from "./build.ts";

/** Serves the files in `root` under the path `base`, as a static host does. */
export function serveSite(
  root: string,
  base: string,
  port: number,
): Deno.HttpServer<Deno.NetAddr> {
  const rewriteRequestPath = (path: string) => path.slice(base.length - 1);
  const app = new Hono().use(
    `${base}*`,
    serveStatic({ root, rewriteRequestPath }),
  );
  return Deno.serve({
    hostname: "127.0.0.1",
    port,
    onListen: ({ hostname, port }) =>
      console.log(`http://${hostname}:${port}${base}`),
  }, app.fetch);
}

if (import.meta.main) {
  if (!existsSync(SITE)) {
    throw new Error("Build the site first: deno task docs");
  }
  serveSite(SITE, readHosting().base, Number(Deno.args[0] ?? 4173));
}
