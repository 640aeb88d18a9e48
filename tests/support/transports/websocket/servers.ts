/** WebSocket transports on the servers of the current runtime. */
import { once } from "node:events";
import { createServer, type Server } from "node:http";
import { createAdaptorServer, upgradeWebSocket } from "@hono/node-server";
import { Hono } from "hono";
import { Hono as Hono4 } from "hono4";
// @ts-types="@types/ws"
import { WebSocket as NodeWebSocket, WebSocketServer } from "ws";
import type {
  TransportHandler,
  TransportIdentity,
} from "../../../../src/contracts/transport.ts";
import {
  bunHandler,
  honoHandler,
  MAX_MESSAGE_BYTES,
  type WebSocketLike,
  WebSocketTransport,
  type WebSocketTransportOptions,
} from "../../../../transports/websocket/mod.ts";
import { freeAddress, isPortFree, LONG_TIMEOUT } from "../../ports.ts";
import { until } from "../../waiting.ts";
import { restoreFetchGlobals } from "../../fetch_globals.ts";
import { mergeOptions } from "../options.ts";

type Stop = () => unknown;
/** Starts a server for the path `/raft`. */
export type Serve = (
  transport: WebSocketTransport,
  port: number,
) => Stop | Promise<Stop>;

interface BunServer {
  upgrade(request: Request, options: { data: unknown }): boolean;
  stop(force: boolean): unknown;
}
declare const Bun: { serve(options: object): BunServer };

const hostname = "127.0.0.1";
const maxPayload = MAX_MESSAGE_BYTES;

const ON_DENO: Record<string, Serve> = {
  "Deno.serve": (transport, port) =>
    serveOnDeno(port, (request) => {
      const origin = request.headers.get("origin");
      const { socket, response } = Deno.upgradeWebSocket(request);
      transport.accept(socket, { origin });
      return response;
    }),
  async Hono(transport, port) {
    const { upgradeWebSocket } = await import("hono4/deno");
    const app = new Hono4().get(
      "/raft",
      honoHandler(transport, upgradeWebSocket),
    );
    return serveOnDeno(port, app.fetch);
  },
};

const ON_BUN: Record<string, Serve> = {
  "Bun.serve": (transport, port) =>
    serveOnBun(port, {
      fetch(request: Request, server: BunServer) {
        const origin = request.headers.get("origin");
        server.upgrade(request, { data: { origin } });
      },
      websocket: bunHandler(transport),
    }),
  async Hono(transport, port) {
    const { upgradeWebSocket, websocket } = await import("hono4/bun");
    const app = new Hono4().get(
      "/raft",
      honoHandler(transport, upgradeWebSocket),
    );
    return serveOnBun(port, { fetch: app.fetch, websocket });
  },
};

/** The package `ws` on `node:http`, which works on every runtime. */
export function serveWithWs(
  transport: WebSocketTransport,
  port: number,
): Promise<Stop> {
  const server = createServer();
  new WebSocketServer({ server, path: "/raft", maxPayload })
    .on("connection", (socket, { headers: { origin } }) => {
      transport.accept(socket, { origin });
    });
  return serveOnNode(port, server);
}

const ON_NODE: Record<string, Serve> = {
  "node:http": serveWithWs,
  Hono(transport, port) {
    const app = new Hono().get(
      "/raft",
      honoHandler(transport, upgradeWebSocket),
    );
    const server = new WebSocketServer({ noServer: true, maxPayload });
    // The types of the two packages disagree under `exactOptionalPropertyTypes`.
    const options = {
      fetch: app.fetch,
      websocket: { server: server as never },
    };
    return serveOnNode(port, createAdaptorServer(options) as Server);
  },
};

/** The servers of this runtime by their names. */
export const SERVERS: Readonly<Record<string, Serve>> = "Deno" in globalThis
  ? ON_DENO
  : "Bun" in globalThis
  ? ON_BUN
  : ON_NODE;

/** True if {@linkcode connect} uses the package `ws`. */
const USES_WS: boolean = SERVERS === ON_NODE;

/** Opens a socket in the usual way of this runtime. */
export function connect(url: string): WebSocketLike {
  return USES_WS ? new NodeWebSocket(url) : new WebSocket(url);
}

/** Opens a socket with the header that a browser would send. */
export function connectAsPage(url: string): WebSocketLike {
  return new NodeWebSocket(url, {
    headers: { origin: "https://evil.example" },
  });
}

/** Returns a URL with a free port. */
export async function freeUrl(): Promise<string> {
  return `ws://${await freeAddress()}/raft`;
}

/** A transport that starts and stops its own server. */
export class Served extends WebSocketTransport {
  readonly #serve: Serve;
  #stop: Stop | undefined;

  constructor(serve: Serve, options: WebSocketTransportOptions) {
    super({
      connect: USES_WS ? connect : undefined,
      ...mergeOptions(LONG_TIMEOUT, options),
    });
    this.#serve = serve;
  }

  override async start(
    identity: TransportIdentity,
    handler: TransportHandler,
  ): Promise<void> {
    await super.start(identity, handler);
    const port = Number(new URL(identity.address).port);
    await until(() => isPortFree(port));
    this.#stop = await this.#serve(this, port);
  }

  override async close(): Promise<void> {
    const stop = this.#stop;
    this.#stop = undefined;
    await super.close();
    await stop?.();
  }
}

function serveOnDeno(
  port: number,
  fetch: (request: Request) => Response | Promise<Response>,
): Stop {
  const server = Deno.serve({ hostname, port, onListen() {} }, fetch);
  return () => server.shutdown();
}

function serveOnBun(port: number, options: object): Stop {
  const server = Bun.serve({ hostname, port, ...options });
  return () => server.stop(true);
}

async function serveOnNode(port: number, server: Server): Promise<Stop> {
  await once(server.listen(port, hostname), "listening");
  return () => once(server.close(), "close").then(restoreFetchGlobals);
}
