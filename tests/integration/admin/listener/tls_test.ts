/** Tests what the listener does before and after a TLS handshake. */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import type { Buffer } from "node:buffer";
import { describe, it, mock } from "node:test";
import { connect, type ConnectionOptions } from "node:tls";
import type { HttpServer } from "../../../../src/admin/listener/listen.ts";
import { CA, HOSTS, INTERMEDIATE } from "../../../support/certificates.ts";
import { RawClient } from "../../../support/raw_client.ts";
import { until } from "../../../support/waiting.ts";
import {
  tlsHandshakes,
  withListener,
} from "../../../support/admin/listener/servers.ts";

const get = (path: string, more = "") =>
  `GET ${path} HTTP/1.1\r\nHost: localhost\r\n${more}\r\n`;

/** Sends a request, and waits until the server has closed the connection. */
function send(
  { address }: HttpServer,
  request: string,
  options: ConnectionOptions = {},
): Promise<{ status: string; session: Buffer | undefined }> {
  let text = "";
  let session: Buffer | undefined;
  const socket = connect(
    { ...address, ...options, ca: CA },
    () => socket.write(request),
  );
  socket.on("session", (latest) => session = latest);
  socket.on("data", (bytes) => text += bytes);
  socket.on("error", () => {});
  return new Promise((resolve) => {
    socket.on("close", () => resolve({ status: text.slice(9, 12), session }));
  });
}

describe("The listener with TLS", () => {
  const handshakes = tlsHandshakes();

  it("refuses requests without TLS", () =>
    withListener({ handshakes }, async ({ address }) => {
      await assertRejects(() => fetch(`http://127.0.0.1:${address.port}`));
    }));

  it("times out a connection that sends no handshake", () =>
    withListener(
      { handshakes, headMs: 50 },
      (server) => new RawClient(server).closed,
    ));

  it("closes a connection that is idle for too long", () =>
    withListener({ handshakes, idleMs: 50 }, async (server) => {
      const client = new RawClient({ ...server, ca: CA }).send(get("/"));
      await client.closed;
      assertMatch(client.text, /^HTTP\/1.1 200 /);
    }));

  it("has the certificates of open connections reviewed periodically", () => {
    const review = mock.fn();
    return withListener(
      { handshakes: { ...handshakes, review }, headMs: 10 },
      async () => {
        await until(() => review.mock.callCount() > 1);
      },
    );
  });
});

describe("The listener with client certificates", () => {
  const handshakes = tlsHandshakes(HOSTS.host, CA);
  const request = get("/data", "Connection: close\r\n");

  for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
    it(`serves only trusted clients with ${maxVersion}, even if they resume a session`, () =>
      withListener({ handshakes }, async (server) => {
        const refused = [
          "untrusted",
          "expired",
          "forged",
          "serverOnly",
        ] as const;
        const clients = [
          ["host", HOSTS.host, "200"],
          ["chained", HOSTS.chained, "200"],
          ["elsewhere", HOSTS.elsewhere, "200"],
          ["missing", {}, "401"],
          ...refused.map((name) => [name, HOSTS[name], "401"] as const),
        ] as const;
        for (const [name, certificate, expected] of clients) {
          const options = { ...certificate, maxVersion };
          const first = await send(server, request, options);
          const { session } = first;
          const second = await send(server, request, { ...options, session });
          // A runtime may refuse a damaged chain during the handshake.
          const statuses = [first, second].map(({ status }) => status || "401");
          assertEquals(statuses, [expected, expected], name);
        }
      }));
  }

  it("trusts an intermediate CA without its root", () =>
    withListener(
      { handshakes: tlsHandshakes(HOSTS.host, INTERMEDIATE) },
      async (server) => {
        assertEquals(
          (await send(server, request, HOSTS.chained)).status,
          "200",
        );
        assertEquals((await send(server, request, HOSTS.host)).status, "401");
      },
    ));

  it("allows a client without a certificate one health check per connection", () =>
    withListener({ handshakes }, async (server) => {
      for (const path of ["/livez", "/readyz?groups=all"]) {
        assertEquals((await send(server, get(path))).status, "200", path);
      }
      for (
        const path of ["/", "/metrics", "/livez/../data", "/data/livez"]
      ) {
        assertEquals((await send(server, get(path))).status, "401", path);
      }
    }));

  it("sends nothing to such a client if it admits no health checks, and reports why", () => {
    const refusals: string[] = [];
    const onRefused = (address: string, reason: string) =>
      void refusals.push(`${address}: ${reason}`);
    const options = { handshakes, admitsHealthChecks: false, onRefused };
    return withListener(options, async (server) => {
      assertEquals((await send(server, request, HOSTS.host)).status, "200");
      assertEquals((await send(server, get("/livez"))).status, "");
      assertMatch(refusals.join("\n"), /^127\.0\.0\.1: .*certificate.*$/);
    });
  });

  it("does not let such a client upgrade to a WebSocket", () => {
    const serveWebSocket = mock.fn();
    return withListener({ handshakes, serveWebSocket }, async (server) => {
      const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
      assertEquals((await send(server, get("/livez", upgrade))).status, "");
      assertEquals(serveWebSocket.mock.callCount(), 0);
    });
  });
});
