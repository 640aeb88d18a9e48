/**
 * Starts the library's listener on loopback, with or without TLS.
 *
 * @module
 */
import { createServer } from "node:tls";
import {
  type ConnectionLimits,
  Connections,
} from "../../../../src/admin/http/listener/connections.ts";
import {
  createHttpServer,
  type FetchHandler,
  type HttpServer,
  runListener,
  startListener,
} from "../../../../src/admin/http/listener/listen.ts";
import { trustOptions } from "../../../../transports/node/certificates.ts";
import { allowKeepAlive } from "../../../../transports/node/deno_bugs.ts";
import { PeerTrust } from "../../../../transports/node/peer_trust.ts";

const LOCAL = { host: "127.0.0.1", port: 0 };

interface TestOptions extends Partial<ConnectionLimits> {
  /** The certificate of the server. Default: it uses no TLS. */
  readonly tls?: { readonly cert: string; readonly key: string };
  /** If it is set, clients without a certificate from this CA get status 401. */
  readonly clientCa?: string;
}

/** A listening server, with its connections. */
export interface TestServer extends HttpServer {
  readonly connections: Connections;
}

export async function listen(
  fetch: FetchHandler,
  { clientCa, tls, ...limits }: TestOptions = {},
): Promise<TestServer> {
  const connections = new Connections(limits);
  if (tls === undefined) {
    return { ...await startListener(LOCAL, fetch, connections), connections };
  }
  const refuse = () => new Response("refused", { status: 401 });
  const trusted = createHttpServer(fetch, connections);
  const untrusted = createHttpServer(refuse, connections);
  [trusted, untrusted].forEach(allowKeepAlive);
  const trust = new PeerTrust();
  const listener = createServer({
    cert: tls.cert,
    key: tls.key,
    ...clientCa && { ...trustOptions(clientCa), requestCert: true },
    rejectUnauthorized: false,
  }, (socket) => {
    const isTrusted = clientCa === undefined ||
      trust.admit(socket, clientCa, "the client") === null;
    connections.add(socket);
    (isTrusted ? trusted : untrusted).emit("connection", socket);
  });
  listener.on("tlsClientError", (_, socket) => socket.destroy());
  return { ...await runListener(listener, LOCAL, connections), connections };
}

/** Runs a test with a server, and closes the server afterwards. */
export async function withListener(
  options: TestOptions,
  test: (server: TestServer) => Promise<void>,
  fetch: FetchHandler = () => new Response("ok"),
): Promise<void> {
  const server = await listen(fetch, options);
  try {
    await test(server);
  } finally {
    await server.close(0);
  }
}
