/** The transport's own server passes every request through the Hono app. */
import { systemClock } from "../../../../src/util/clock.ts";
import { connect } from "node:http2";
import { describe, it } from "node:test";
import { assertEquals, assertLess } from "@std/assert";
import { Hono } from "hono";
import { listenHttp2 } from "../../../../transports/http/http2_server.ts";
import {
  createApp,
  type RouteEnv,
} from "../../../../transports/http/routes.ts";
import {
  type ByteChannel,
  parseAddress,
} from "../../../../transports/link/channel.ts";
import { WINDOW_BYTES } from "../../../../transports/http/streams.ts";
import { present } from "../../../support/present.ts";
import { freeAddress } from "../../../support/ports.ts";
import {
  openStream,
  PATH,
} from "../../../support/transports/http/http_peer.ts";

async function listen(app: Hono<RouteEnv>) {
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
  return { address, server };
}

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
    const { address, server } = await listen(app);

    const { session, status } = openStream(address);
    assertEquals(await status, 200);
    const other = connect(`http://${address}`);
    other.on("error", () => {});
    await new Promise((resolve) => {
      other.request({ ":path": "/else" }).once("close", resolve).resume();
    });
    other.destroy();
    session.destroy();
    await server.close();
    assertEquals(seen, [`${PATH} 200`, "/else 404"]);
  });

  it("takes no more than a window from a host until the link reads", async () => {
    const { promise, resolve } = Promise.withResolvers<ByteChannel>();
    const accept = (channel: ByteChannel) => {
      resolve(channel);
      return true;
    };
    const { address, server } = await listen(createApp({ path: PATH, accept }));
    const { session, stream } = openStream(address);
    const channel = await promise;
    await channel.sendHandshakeResponse?.(new Uint8Array(1), null);
    channel.authenticated?.();
    const [chunk, total] = [new Uint8Array(1 << 20), 4 * WINDOW_BYTES];
    let sent = 0;
    const sending = (async () => {
      for (; sent < total; sent += chunk.length) {
        await new Promise((done) => stream.write(chunk, done));
      }
    })();
    // Each round trip gives the server a chance to grant more.
    for (let i = 0; i < 200; i++) {
      await new Promise((done) => session.ping(done));
    }
    const early = sent;
    for (let read = 0; read < total;) {
      read += present((await channel.read())?.length);
    }
    await sending;
    session.destroy();
    await server.close();
    assertLess(early, 2 * WINDOW_BYTES);
  });
});
