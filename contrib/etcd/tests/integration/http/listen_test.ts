/** Tests HTTP/1.1 on a port for clients, and what the port offers to its owner. */
import { assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import { describeHttp1 } from "../../../../../tests/support/admin/listener/http1_suite.ts";
import { CA, HOSTS } from "../../../../../tests/support/certificates.ts";
import { exchange } from "../../../../../tests/support/raw_client.ts";
import { listen } from "../../../http/listen.ts";
import { withListener } from "../../support/ports.ts";

const LOCAL = { host: "127.0.0.1", port: 0 };

describeHttp1("HTTP/1.1 without TLS", (fetch) => listen(LOCAL, fetch));
describeHttp1("HTTP/1.1 with TLS", async (fetch) => ({
  ...await listen(LOCAL, fetch, { tls: () => HOSTS.host }),
  ca: CA,
}));

describe("A port", () => {
  const request = "GET / HTTP/1.1\r\nHost: x\r\n\r\n";

  it("closes new connections until its owner is ready", () => {
    let isReady = false;
    return withListener({ isReady: () => isReady }, async (server) => {
      assertEquals(await exchange(server, request), "");
      isReady = true;
      assertMatch(await exchange(server, request), /^HTTP\/1.1 200 /);
    });
  });

  it("lets a handler disconnect its client", () =>
    withListener({}, async (server) => {
      assertEquals(await exchange(server, request), "");
    }, (_, { disconnect }) => {
      disconnect?.();
      return new Response("too late");
    }));

  it("does not count small responses as unread", () =>
    withListener(
      { maxUnreadBytes: 1 << 20 },
      async (server) => {
        assertMatch(await exchange(server, request), /\[true,true,false\]$/);
      },
      (_, { reserve }) =>
        Response.json([1 << 20, 100, 1 << 20].map((bytes) => reserve?.(bytes))),
    ));
});
