/**
 * On Deno, a `node:net` server stops accepting connections when the process
 * runs out of file descriptors. This module makes the server accept them again.
 *
 * @module
 */

/** Milliseconds between two attempts to resume a server. */
const RESUME_MS = 100;

/**
 * Makes a server of `node:net`, `node:tls` or `node:http` recover from a
 * shortage of file descriptors. Call this function after each successful
 * `server.listen()`.
 *
 * When the process has no free file descriptor, accepting a connection fails.
 * Deno reports no error and never accepts another connection on this port. So a
 * single burst of connections could block the port until a restart. This
 * function starts a timer that makes Deno retry every 100 ms. The timer ends
 * when the server closes, and it does not keep the process alive. On other
 * runtimes, and before Deno 2.9, this function does nothing.
 *
 * @param backlog The `backlog` with which the server listens.
 */
export function keepAccepting(
  server: { readonly listening: boolean },
  backlog: number = 511,
): void {
  const version: string = Reflect.get(globalThis, "Deno")?.version.deno ?? "0";
  const [major = 0, minor = 0] = version.split(".").map(Number);
  // Before Deno 2.9, each call of `listen` below might open another socket.
  if (major < 2 || major === 2 && minor < 9) return;
  const timer = setInterval(() => {
    if (!server.listening) return clearInterval(timer);
    // The socket is already listening. This call only makes Deno accept the
    // connections that are waiting.
    Reflect.get(server, "_handle")?.listen?.(backlog);
  }, RESUME_MS);
  Object(timer).unref?.();
}
