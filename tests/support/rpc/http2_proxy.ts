/** A reverse proxy that speaks only HTTP/2, with a certificate that `CA` has signed. */
import { once } from "node:events";
import { request } from "node:http";
import {
  createSecureServer,
  type Http2Session,
  type ServerHttp2Stream,
} from "node:http2";
import type { AddressInfo } from "node:net";
import { noop } from "../../../src/util/tasks.ts";
import { HOSTS } from "../certificates.ts";

const isEndToEnd = ([name]: [string, unknown]) =>
  !/^(?::.*|connection|keep-alive|transfer-encoding)$/.test(name);

function forwardable<T>(headers: Record<string, T>): Record<string, T> {
  return Object.fromEntries(Object.entries(headers).filter(isEndToEnd));
}

/**
 * @param target The `host:port` of a server for HTTP/1.1.
 * @param maxConcurrentStreams For each connection.
 */
export async function startHttp2Proxy(
  target: string,
  maxConcurrentStreams: number,
): Promise<{ readonly url: string } & Disposable> {
  const { cert, key } = HOSTS.host;
  const settings = { maxConcurrentStreams };
  const sessions: Http2Session[] = [];
  const server = createSecureServer({ cert, key, settings })
    .on("session", (session) => sessions.push(session.on("error", noop)))
    .on("stream", (stream: ServerHttp2Stream, headers) => {
      const sent = request(`http://${target}${headers[":path"]}`, {
        method: headers[":method"],
        headers: forwardable(headers),
      }, (response) => {
        if (stream.destroyed) return;
        const status = { ":status": response.statusCode };
        stream.respond({ ...status, ...forwardable(response.headers) });
        response.on("error", () => stream.destroy()).pipe(stream);
      }).on("error", () => stream.destroy());
      stream.on("error", noop).on("close", () => sent.destroy()).pipe(sent);
    });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return {
    url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`,
    [Symbol.dispose]() {
      server.close();
      for (const session of sessions) session.destroy();
    },
  };
}
