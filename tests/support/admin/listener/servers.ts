/**
 * Starts the library's listener on loopback, with or without TLS.
 *
 * @module
 */
import type { Socket } from "node:net";
import { createServer } from "node:tls";
import {
  type FetchHandler,
  type HttpServer,
  type ListenerOptions,
  startListener,
} from "../../../../src/admin/listener/listen.ts";
import { trustOptions } from "../../../../transports/node/certificates.ts";
import { PeerTrust } from "../../../../transports/node/peer_trust.ts";
import { HOSTS } from "../../certificates.ts";

type Handshakes = NonNullable<ListenerOptions["handshakes"]>;

export function listen(
  fetch: FetchHandler,
  options?: ListenerOptions,
): Promise<HttpServer> {
  return startListener({ host: "127.0.0.1", port: 0 }, fetch, options);
}

/** Runs a test with a server, and closes the server afterwards. */
export async function withListener(
  options: ListenerOptions,
  test: (server: HttpServer) => Promise<void>,
  fetch: FetchHandler = () => new Response("ok"),
): Promise<void> {
  const server = await listen(fetch, options);
  try {
    await test(server);
  } finally {
    await server.close(0);
  }
}

/** @param clientCa If it is set, clients need a certificate from this CA. */
export function tlsHandshakes(
  own?: { readonly cert: string; readonly key: string },
  clientCa?: string,
): Handshakes {
  const { cert, key } = own ?? HOSTS.host;
  const trust = new PeerTrust();
  const running = new Map<unknown, Parameters<Handshakes["start"]>[1]>();
  const server = createServer({
    cert,
    key,
    ...clientCa && { ...trustOptions(clientCa), requestCert: true },
    rejectUnauthorized: false,
  }, (socket) => {
    const distrust = clientCa === undefined
      ? null
      : trust.distrustOf(socket, clientCa, "the client");
    running.get(socket.remotePort)?.(socket, distrust);
  });
  server.on("tlsClientError", (_, socket) => socket.destroy());
  return {
    start(socket: Socket, secured) {
      running.set(socket.remotePort, secured);
      server.emit("connection", socket);
    },
    review() {},
  };
}
