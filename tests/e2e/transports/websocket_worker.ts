/**
 * Runs the WebSocket cases in a Durable Object. All hosts of a case live in this
 * object, and reach each other through the port of workerd.
 */
import type {
  TransportHandler,
  TransportIdentity,
} from "../../../src/contracts/transport.ts";
import {
  type WebSocketLike,
  WebSocketTransport,
} from "../../../transports/websocket/mod.ts";
import {
  SOON_IDLE,
  webSocketCases,
} from "../../support/transports/websocket/cases.ts";

declare const WebSocketPair: new () => Record<
  0 | 1,
  WebSocketLike & { accept(): void }
>;

const transports = new Map<string, WebSocketTransport>();

class Routed extends WebSocketTransport {
  override start(identity: TransportIdentity, handler: TransportHandler) {
    transports.set(new URL(identity.address).pathname, this);
    return super.start(identity, handler);
  }
}

export class Hosts {
  async fetch(request: Request): Promise<Response> {
    const url = new URL(request.url);
    if (url.pathname === "/run") return Response.json(await runCases(url));
    const transport = transports.get(url.pathname);
    if (transport === undefined) return new Response(null, { status: 502 });
    const { 0: client, 1: server } = new WebSocketPair();
    server.accept();
    transport.accept(server, { origin: request.headers.get("origin") });
    const init = { status: 101, webSocket: client };
    return new Response(null, init);
  }
}

async function runCases({ host, searchParams }: URL) {
  const cases = webSocketCases({
    create: (options) => new Routed(options),
    connect: (url) => new WebSocket(url),
    freeAddress: () => Promise.resolve(`ws://${host}/${crypto.randomUUID()}`),
    detectsRefusal: false,
  }, searchParams.has("idle") ? SOON_IDLE : {});
  const failures: string[] = [];
  for (const { name, run } of cases) {
    await run().catch((error) => failures.push(`${name}: ${error}`));
  }
  return { count: cases.length, failures };
}

export default {
  fetch: (
    request: Request,
    env: { HOSTS: { getByName(name: string): Hosts } },
  ): Promise<Response> => env.HOSTS.getByName("all").fetch(request),
};
