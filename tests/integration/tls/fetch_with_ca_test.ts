/** Tests HTTPS requests to servers with a private CA. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { once } from "node:events";
import type { ServerResponse } from "node:http";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { after, before, describe, it, mock } from "node:test";
import { fetchWithCa } from "../../../src/http/fetch_with_ca.ts";
import {
  listen,
  type TestServer,
  withListener,
} from "../../support/admin/listener/servers.ts";
import {
  CA,
  EXPIRED_CA,
  HOSTS,
  INTERMEDIATE,
  OTHER_CA,
} from "../../support/certificates.ts";
import { until } from "../../support/waiting.ts";

const ca = CA;
/** Resolves when a client has cancelled the response to `/endless`. */
let cancelled: Promise<void>;

/** Responds with the method and the body. `/endless` never ends. */
async function answer(request: Request): Promise<Response> {
  const { method } = request;
  if (new URL(request.url).pathname !== "/endless") {
    const body = method === "GET" ? "" : await request.text();
    return new Response(`${method} ${body}`, { headers: { "x-a": "b" } });
  }
  let cancel = () => {};
  cancelled = new Promise((resolve) => cancel = resolve);
  return new Response(
    new ReadableStream({
      pull: (controller) => controller.enqueue(new Uint8Array(1 << 16)),
      cancel,
    }),
  );
}

/** Unlike the admin server, this one lets a test break a response. */
async function withRawServer(
  respond: (response: ServerResponse) => void,
  use: (url: string) => Promise<void>,
): Promise<void> {
  const server = createServer(HOSTS.host, (_, response) => respond(response));
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    await use(`https://127.0.0.1:${(server.address() as AddressInfo).port}`);
  } finally {
    server.close();
    server.closeAllConnections();
  }
}

describe("fetchWithCa()", () => {
  let server: TestServer;
  let url = "";
  before(async () => {
    server = await listen(answer, { tls: HOSTS.host });
    url = `https://127.0.0.1:${server.address.port}`;
  });
  after(() => server.close(0));

  it("sends a method, a body and headers, and returns the response", async () => {
    const body = "x".repeat(1 << 20);
    const response = await fetchWithCa(url, { ca, method: "PUT", body });
    assertEquals([response.status, response.headers.get("x-a")], [200, "b"]);
    assertEquals(await response.text(), `PUT ${body}`);
  });

  it("reuses a connection for requests with the same CA", async () => {
    const { mock: started } = mock.method(server.connections, "add");
    const send = async (ca: string) => {
      await (await fetchWithCa(url, { ca, method: "POST", body: "a" })).text();
      return started.callCount();
    };
    const first = await send(ca + OTHER_CA);
    assertEquals(await send(ca + OTHER_CA), first);
    assertEquals(await send(OTHER_CA + ca), first + 1);
  });

  it("replaces its connections over time, but lets running requests finish", () =>
    withListener({ tls: HOSTS.host }, async ({ address, connections }) => {
      const { mock: started } = mock.method(connections, "add");
      const send = async () =>
        await (await fetchWithCa(`https://127.0.0.1:${address.port}`, { ca }))
          .text();
      await send();
      const [arrived, released] = [
        Promise.withResolvers<void>(),
        Promise.withResolvers<void>(),
      ];
      const hold = async () => {
        arrived.resolve();
        await released.promise;
        return new Response("finished");
      };
      await withListener({ tls: HOSTS.host }, async ({ address: { port } }) => {
        const running = fetchWithCa(`https://127.0.0.1:${port}`, { ca });
        await arrived.promise;
        const later = performance.now() + 10_000;
        const clock = mock.method(performance, "now", () => later);
        await send().finally(() => clock.mock.restore());
        assertEquals(started.callCount(), 2);
        released.resolve();
        assertEquals(await (await running).text(), "finished");
      }, hold);
    }));

  it("closes an idle connection even if nobody has read the last response", async () => {
    assertEquals((await fetchWithCa(url, { ca })).status, 200);
    await until(() => server.connections.open === 0, { everyMs: 50 });
  });

  it("refuses a file path in place of PEM data", async () => {
    const options = { ca, cert: "client.pem", key: "client.key" };
    await assertRejects(() => fetchWithCa(url, options), RangeError, "`cert`");
  });

  it("does not reuse a connection that another CA has verified", async () => {
    await (await fetchWithCa(url, { ca })).text();
    await assertRejects(() => fetchWithCa(url, { ca: OTHER_CA }));
  });

  it("ignores an expired CA", async () => {
    await assertRejects(() => fetchWithCa(url, { ca: EXPIRED_CA }));
    await (await fetchWithCa(url, { ca: EXPIRED_CA + CA })).text();
  });

  it("trusts a chain by its root or by its intermediate authority", () =>
    withListener(
      { tls: HOSTS.chained },
      async ({ address }) => {
        for (const ca of [OTHER_CA + CA, INTERMEDIATE]) {
          const at = `https://127.0.0.1:${address.port}`;
          const response = await fetchWithCa(at, { ca });
          assertEquals(response.status, 200, await response.text());
        }
      },
    ));

  it("presents a client certificate, and needs its key", () =>
    withListener(
      { tls: HOSTS.host, clientCa: ca },
      async ({ address }) => {
        const url = `https://127.0.0.1:${address.port}`;
        const statuses = [];
        for (
          const options of [HOSTS.host, {}, HOSTS.chained, HOSTS.untrusted]
        ) {
          const response = await fetchWithCa(url, { ...options, ca });
          await response.text();
          statuses.push(response.status);
        }
        assertEquals(statuses, [200, 401, 200, 401]);
        const { cert } = HOSTS.host;
        await assertRejects(
          () => fetchWithCa(url, { cert }),
          RangeError,
          "`key`",
        );
      },
    ));

  it("fails a body whose connection closes early", async () => {
    for (const headers of [{}, { "content-length": "100" }]) {
      let close = () => {};
      await withRawServer((response) => {
        response.writeHead(200, headers).write("part");
        close = () => response.socket?.end();
      }, async (url) => {
        const response = await fetchWithCa(url, { ca });
        close();
        await assertRejects(() => response.text());
      });
    }
  });

  it("returns a response without a body", () =>
    withRawServer((response) => response.writeHead(204).end(), async (url) => {
      const response = await fetchWithCa(url, { ca });
      assertEquals([response.status, await response.text()], [204, ""]);
    }));

  it("ends the response when its reader cancels it", async () => {
    const response = await fetchWithCa(`${url}/endless`, { ca });
    const reader = response.body?.getReader();
    assert((await reader?.read())?.done === false);
    await reader?.cancel();
    await cancelled;
  });

  it("ends the response when its signal aborts", async () => {
    const end = new AbortController();
    const { signal } = end;
    const response = await fetchWithCa(`${url}/endless`, { ca, signal });
    const reader = response.body?.getReader();
    await reader?.read();
    end.abort();
    await assertRejects(async () => await reader?.read());
    await cancelled;
    await assertRejects(() => fetchWithCa(url, { ca, signal }));
  });
});
