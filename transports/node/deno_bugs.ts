/**
 * Workarounds for two bugs in the servers of Deno 2.9. No other module may
 * touch the internals of a server; a lint rule checks this. Its tests fail if a
 * bug is fixed in 2.9 or persists in a later version.
 *
 * @module
 */
import type { Server } from "node:net";

/**
 * The workarounds rely on Deno 2.9 internals and could break other versions.
 */
const IS_AFFECTED = /^2\.9\./.test(
  Reflect.get(globalThis, "Deno")?.version.deno ?? "",
);
/** Milliseconds between two attempts to resume a server. */
const RESUME_MS = 100;

/**
 * Makes a server of `node:net` or `node:http` recover from a shortage of file
 * descriptors. Call this function after each successful `server.listen()`.
 *
 * Once an accept has run out of descriptors, Deno silently stops
 * accepting, so one burst of connections could block the port until a restart.
 * An unreferenced timer makes it retry until the server closes.
 *
 * @param backlog The `backlog` with which the server listens.
 */
export function keepAccepting(
  server: Server,
  backlog: number = 511,
): void {
  if (!IS_AFFECTED) return;
  const timer = setInterval(() => {
    if (!server.listening) return;
    // The socket is already listening. This call only makes Deno accept the
    // connections that are waiting.
    Reflect.get(server, "_handle")?.listen?.(backlog);
  }, RESUME_MS);
  timer.unref();
  server.once("close", () => clearInterval(timer));
}

/**
 * Makes keep-alive work on a server of `node:http` that gets its sockets through
 * the event "connection". Deno closes the connection after each response unless
 * the server listens itself.
 */
export function allowKeepAlive(server: { readonly listening: boolean }): void {
  if (IS_AFFECTED) Object.defineProperty(server, "listening", { value: true });
}
