/** HTTP transports that are mounted on other web servers. */
import { createServer, type Http2Server } from "node:http2";
import { getRequestListener } from "@hono/node-server";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import type {
  TransportHandler,
  TransportIdentity,
} from "../../../../src/contracts/transport.ts";
import { parseAddress } from "../../../../transports/link/channel.ts";
import { LONG_TIMEOUT } from "../../ports.ts";
import { sleep } from "../../waiting.ts";
import { restoreFetchGlobals } from "../../fetch_globals.ts";

/** A running web server. */
export interface Server {
  close(): Promise<void>;
}

/** Starts a web server at `address`. */
export type Serve = (address: string, fetch: Handle) => Promise<Server>;

type Handle = (request: Request) => Promise<Response>;

/** `Deno.serve`, which supports HTTP/2 with prior knowledge. */
export async function denoServe(
  address: string,
  fetch: Handle,
): Promise<Server> {
  const { host: hostname, port } = parseAddress(address);
  const options = { hostname, port, onListen: () => {} };
  for (;;) {
    try {
      const server = Deno.serve(options, fetch);
      return { close: () => server.shutdown() };
    } catch (error) {
      // The port of a server that was just shut down may not be free yet.
      if (!(error instanceof Deno.errors.AddrInUse)) throw error;
      await sleep(10);
    }
  }
}

/** The Hono adapter for `node:http2`. */
export async function nodeServe(
  address: string,
  fetch: Handle,
): Promise<Server> {
  for (;;) {
    try {
      return await listenOnce(address, createServer(getRequestListener(fetch)));
    } catch (error) {
      // The port of a server that was just closed may not be free yet.
      const isBusy = error instanceof Error && "code" in error &&
        error.code === "EADDRINUSE";
      if (!isBusy) throw error;
      await sleep(10);
    }
  }
}

function listenOnce(address: string, server: Http2Server): Promise<Server> {
  const peers = new Set<{ destroy(): void }>();
  server.on("session", (peer) => peers.add(peer));
  const close = () =>
    new Promise<void>((resolve) => {
      server.close(() => resolve());
      for (const peer of peers) peer.destroy();
      restoreFetchGlobals();
    });
  return new Promise((resolve, reject) => {
    server.on("error", reject);
    server.listen(parseAddress(address), () => resolve({ close }));
  });
}

/** A transport and the server on which it is mounted. */
export class Mounted extends HttpTransport {
  readonly #serve: Serve;
  #server: Server | undefined;

  constructor(serve: Serve, setup: object) {
    super({ ...LONG_TIMEOUT, ...setup, mounted: true, insecure: true });
    this.#serve = serve;
  }

  override async start(
    identity: TransportIdentity,
    handler: TransportHandler,
  ): Promise<void> {
    await super.start(identity, handler);
    this.#server = await this.#serve(
      identity.address,
      (request) => this.fetch(request),
    );
  }

  override async close(): Promise<void> {
    await super.close();
    await this.#server?.close();
    this.#server = undefined;
  }
}
