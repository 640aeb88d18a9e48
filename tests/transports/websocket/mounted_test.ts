/** Tests the WebSocket transport on each server of the current runtime. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { HELLO, Host } from "../../../src/testing/suites/transport_host.ts";
import type { WebSocketTransportOptions } from "../../../transports/websocket/mod.ts";
import { until } from "../../support/waiting.ts";
import { SOON_IDLE, webSocketCases } from "./cases.ts";
import {
  connect,
  connectAsPage,
  freeUrl,
  Served,
  SERVERS,
  USES_WS,
} from "./servers.ts";

for (const [server, serve] of Object.entries(SERVERS)) {
  const create = (options: WebSocketTransportOptions) =>
    new Served(serve, options);
  const platform = {
    create,
    connect,
    freeAddress: freeUrl,
    detectsRefusal: USES_WS,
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
