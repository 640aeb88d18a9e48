/** Tests the HTTP server with TLS, and the client that trusts its CA. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { fetchWithCa } from "@balsa/raft/tools";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { after, before, describe, it } from "node:test";
import { connect as connectTls } from "node:tls";
import { type HttpServer, listen } from "../../http/listen.ts";
import { Servers } from "../../../../src/cli/servers.ts";
import {
  CA,
  HOSTS,
  INTERMEDIATE,
  OTHER_CA,
} from "../../../../tests/support/certificates.ts";
import { RawClient } from "../../../../tests/support/raw_client.ts";
import { until } from "../../../../tests/support/waiting.ts";

const LOCAL = { host: "127.0.0.1", port: 0 };

const ca = CA;
/** The certificate of the server. */
let certificate = HOSTS.host;
let server: HttpServer;
/** Number of connections that the server has accepted. */
let connections = 0;
let url = "";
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

function useServer(): void {
  before(async () => {
    const tls = () => {
      connections++;
      return certificate;
    };
    server = await listen(LOCAL, answer, { tls });
    url = `https://127.0.0.1:${server.address.port}`;
  });
  after(() => server.close(0));
}

/** Returns the name in the certificate that the server shows now. */
function shownName(): Promise<string> {
  return new Promise((resolve, reject) => {
    const socket = connectTls({ ...server.address, ca }, () => {
      resolve(String(socket.getPeerCertificate().subject.CN));
      socket.destroy();
    });
    socket.on("error", reject);
  });
}

describe("fetchWithCa()", () => {
  useServer();

  it("sends a method, a body and headers, and returns the response", async () => {
    const body = "x".repeat(1 << 20);
    const response = await fetchWithCa(url, { ca, method: "PUT", body });
    assertEquals([response.status, response.headers.get("x-a")], [200, "b"]);
    assertEquals(await response.text(), `PUT ${body}`);
  });

  it("reuses a connection for requests with the same CA", async () => {
    const send = async (ca: string) => {
      await (await fetchWithCa(url, { ca, method: "POST", body: "a" })).text();
      return connections;
    };
    const first = await send(ca);
    assertEquals(await send(ca), first);
    assertEquals(await send(OTHER_CA + ca), first + 1);
  });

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

  it("trusts a chain by its root or by its intermediate authority", async () => {
    const tls = () => HOSTS.chained;
    const other = await listen(LOCAL, answer, { tls });
    for (const ca of [OTHER_CA + CA, INTERMEDIATE]) {
      const at = `https://127.0.0.1:${other.address.port}`;
      const response = await fetchWithCa(at, { ca });
      assertEquals(response.status, 200, await response.text());
    }
    await other.close(0);
  });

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

describe("Servers", () => {
  useServer();

  const get = (endpoints: string, ca?: string) =>
    new Servers({ endpoints, tls: () => ({ ca }) }).call("/");

  it("suggests --ca if the server's CA is unknown", async () => {
    for (const trusted of [undefined, OTHER_CA]) {
      const { message } = await assertRejects(() => get(url, trusted), Error);
      assertMatch(message, /; use --ca with the authority of the server$/);
    }
    assertEquals((await get(url, ca)).status, 200);
  });

  it("explains that --ca implies HTTPS if the server has no TLS", async () => {
    const where = { host: "127.0.0.1", port: 0 };
    const plain = await listen(where, () => new Response());
    await assertRejects(
      () => get(`127.0.0.1:${plain.address.port}`, ca),
      Error,
      "does not use HTTPS",
    ).finally(() => plain.close(0));
  });

  it("suggests https:// if a server closes a plaintext connection", async () => {
    const silent = createServer((socket) => socket.end());
    silent.listen(0, "127.0.0.1");
    await once(silent, "listening");
    const address = silent.address();
    assert(typeof address === "object" && address !== null);
    for (const { port } of [server.address, address]) {
      const { message } = await assertRejects(
        () => get(`127.0.0.1:${port}`),
        Error,
      );
      assertMatch(message, /Raft port; if it uses HTTPS, write https:\/\/$/);
      assert(!message.includes("verbose"), message);
    }
    silent.close();
  });
});

describe("the HTTP server with TLS", () => {
  useServer();

  it("uses a new certificate for new connections", async () => {
    assertEquals(await shownName(), "host");
    certificate = HOSTS.renewed;
    assertEquals(await shownName(), "renewed");
  });

  it("refuses requests without TLS", async () => {
    await assertRejects(() => fetch(url.replace("https:", "http:")));
  });

  it("times out a connection that sends no handshake", async () => {
    const strict = await listen(LOCAL, answer, {
      tls: () => certificate,
      headMs: 50,
    });
    await new Promise<void>((resolve) => {
      const socket = connect(strict.address);
      socket.on("error", () => {});
      socket.on("close", () => resolve());
      socket.resume();
    });
    await strict.close(0);
  });

  it("closes a connection that is idle for too long", async () => {
    const strict = await listen(LOCAL, answer, {
      tls: () => certificate,
      idleMs: 50,
    });
    const client = new RawClient({ ...strict, ca })
      .send("GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    await client.closed;
    assertMatch(client.text, /^HTTP\/1.1 200 /);
    await strict.close(0);
  });
});
