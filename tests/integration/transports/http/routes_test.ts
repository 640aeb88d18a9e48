/** The transport's own server passes every request through the Hono app. */
import { systemClock } from "../../../../src/util/clock.ts";
import { connect } from "node:http2";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { Hono } from "hono";
import { listenHttp2 } from "../../../../transports/http/http2_server.ts";
import {
  createApp,
  type RouteEnv,
} from "../../../../transports/http/routes.ts";
import { parseAddress } from "../../../../transports/link/channel.ts";
import { freeAddress } from "../../../support/ports.ts";
import {
  leave,
  openStream,
  PATH,
} from "../../../support/transports/http/http_peer.ts";

describe("the server of the HTTP transport", () => {
  it("runs the middleware of its app for frame streams and for unknown routes", async () => {
    const seen: string[] = [];
    const app = new Hono<RouteEnv>();
    app.use(async (context, next) => {
      await next();
      seen.push(`${context.req.path} ${context.res.status}`);
    });
    app.route(
      "/",
      createApp({
        path: PATH,
        accept(channel) {
          channel.sendHandshakeResponse?.(new Uint8Array(1), null).catch(
            () => {},
          );
          return true;
        },
      }),
    );
    const address = await freeAddress();
    const server = await listenHttp2(
      parseAddress(address),
      {
        tls: undefined,
        clock: systemClock(),
        handshakeTimeoutMs: 60_000,
        maxConnections: 8,
        maxHalfOpen: 8,
        random: Math.random,
        respond: (request, sender) => app.fetch(request, { sender }),
      },
      { refused() {} },
    );

    const { session, status } = openStream(address);
    assertEquals(await status, 200);
    const other = connect(`http://${address}`);
    other.on("error", () => {});
    await new Promise((resolve) => {
      other.request({ ":path": "/else" }).once("close", resolve).resume();
    });
    await leave(other);
    await leave(session);
    await server.close();
    assertEquals(seen, [`${PATH} 200`, "/else 404"]);
  });
});
