/** Tests the WebSocket transport on each server of the current runtime. */
import { once } from "node:events";
import { createServer } from "node:http";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { HELLO, Host } from "../../../../src/testing/suites/transport_host.ts";
import {
  WebSocketTransport,
  type WebSocketTransportOptions,
} from "../../../../transports/websocket/mod.ts";
import { until } from "../../../support/waiting.ts";
import {
  SOON_IDLE,
  webSocketCases,
} from "../../../support/transports/websocket/cases.ts";
import { assertMentions } from "../../../support/messages.ts";
import { withToken } from "../../../../transports/websocket/token.ts";
import { present } from "../../../support/present.ts";
import {
  connect,
  connectAsPage,
  freeUrl,
  Served,
  SERVERS,
} from "../../../support/transports/websocket/servers.ts";

for (const [server, serve] of Object.entries(SERVERS)) {
  const create = (options: WebSocketTransportOptions) =>
    new Served(serve, options);
  const platform = {
    create,
    connect,
    freeAddress: freeUrl,
    detectsRefusal: !("Deno" in globalThis),
  };
  // Hono uses the same sockets as the other server, so each tests one setting.
  const isIdle = server === "Hono";

  describe(`WebSocketTransport on ${server}${isIdle ? ", with idleMs" : ""}`, () => {
    const cases = webSocketCases(platform, isIdle ? SOON_IDLE : {});
    for (const { name, run } of cases) it(name, run);

    it("without a secret, accepts hosts and refuses web pages", async () => {
      const start = async (options: WebSocketTransportOptions = {}) => {
        const identity = { deployment: "tests", address: await freeUrl() };
        const host = new Host(create({ insecure: true, ...options }), identity);
        await host.start();
        return host;
      };
      const [a, b] = [await start(), await start()];
      const page = await start({ connect: connectAsPage });
      try {
        page.transport.send(b.address, HELLO);
        const state = await until(() => page.states(b.address)[0]);
        assertEquals(state.type, "unreachable");
        assertEquals((await until(() => b.refusals[0])).code, "wrongSecret");
        await a.connect(b);
      } finally {
        for (const host of [page, a, b]) await host.transport.close();
      }
    });
  });
}

it("Hono refuses a peer with another secret before the upgrade", async () => {
  const start = async () => {
    const transport = new Served(present(SERVERS["Hono"]), {
      secret: crypto.randomUUID(),
    });
    const host = new Host(transport, {
      deployment: "tests",
      address: await freeUrl(),
    });
    await host.start();
    return host;
  };
  const [a, b] = [await start(), await start()];
  try {
    a.transport.send(b.address, HELLO);
    assertMentions((await until(() => b.refusals[0])).reason, "token");
    const state = JSON.stringify(await until(() => a.states(b.address)[0]));
    assertEquals(state.includes("balsa-token"), false, state);
  } finally {
    for (const host of [a, b]) await host.transport.close();
  }
});

it("a token from an access log does not replace the secret", async () => {
  const start = async (options: WebSocketTransportOptions) => {
    const transport = new Served(present(SERVERS["Hono"]), options);
    const host = new Host(transport, {
      deployment: "tests",
      address: await freeUrl(),
    });
    await host.start();
    return host;
  };
  const secret = crypto.randomUUID();
  const victim = await start({ secret });
  const logged = withToken(victim.address, secret);
  const thief = await start({
    secret: new URL(logged).searchParams.get("balsa-token") ?? "",
    connect: () => connectAsPage(logged),
  });
  try {
    thief.transport.send(victim.address, HELLO);
    const { code, reason } = await until(() => victim.refusals[0]);
    // The upgrade succeeds, so it is the handshake that refuses the thief.
    assertEquals([code, reason.includes("token")], ["wrongSecret", false]);
    assertEquals(victim.received, []);
  } finally {
    for (const host of [thief, victim]) await host.transport.close();
  }
});

it("a 502 from a proxy does not count as a refused connection", async () => {
  const url = await freeUrl();
  const proxy = createServer((_, response) =>
    response.writeHead(502, { connection: "close" }).end()
  );
  await once(proxy.listen(Number(new URL(url).port), "127.0.0.1"), "listening");
  const transport = new WebSocketTransport({ insecure: true, connect });
  const host = new Host(transport, { deployment: "tests", address: "ws://a/" });
  try {
    await host.start();
    transport.send(url, HELLO);
    const state = await until(() => host.states(url)[0]);
    assert(state.type === "unreachable" && !state.refused);
  } finally {
    await transport.close();
    proxy.close();
  }
});
