/**
 * The first baseline of the HTTP benchmark: a server that responds to each
 * request immediately. A read returns the value of the latest write.
 *
 * @module
 */
import { Hono } from "hono";
import { serveHttp } from "./sockets.ts";

/** Starts the server and returns its port. It runs until the process ends. */
export function startEcho(): Promise<number> {
  let revision = 0;
  let value = new ArrayBuffer();
  const app = new Hono();
  app.put("/kv/:key", async (context) => {
    value = await context.req.arrayBuffer();
    revision++;
    context.header("ETag", `"${revision}"`);
    return context.json({ revision });
  });
  app.get("/kv/:key", (context) => context.body(value));
  return serveHttp(app.fetch);
}
