/** Starts a port for clients on loopback. */
import {
  type FetchHandler,
  type HttpOptions,
  type HttpServer,
  listen,
} from "../../http/listen.ts";

/** Runs a test with a server, and closes the server afterwards. */
export async function withListener(
  options: HttpOptions,
  test: (server: HttpServer) => Promise<void>,
  fetch: FetchHandler = () => new Response("ok"),
): Promise<void> {
  const server = await listen({ host: "127.0.0.1", port: 0 }, fetch, options);
  try {
    await test(server);
  } finally {
    await server.close(0);
  }
}
