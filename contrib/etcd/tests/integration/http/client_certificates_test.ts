/** Tests both ports with clients that must present a certificate. */
import {
  assertEquals,
  assertMatch,
  assertNotMatch,
  assertRejects,
} from "@std/assert";
import type { Buffer } from "node:buffer";
import { describe, it, mock } from "node:test";
import { connect, type ConnectionOptions } from "node:tls";
import { fetchWithCa } from "../../../../../src/http/fetch_with_ca.ts";
import {
  CA,
  EXPIRED_CA,
  HOSTS,
  INTERMEDIATE,
  OTHER_CA,
} from "../../../../../tests/support/certificates.ts";
import { START } from "../../../../../tests/support/transports/http/http2/raw_client.ts";
import {
  EXPIRING,
  LATER,
  OWN,
} from "../../../../../tests/support/transports/identities.ts";
import { listen } from "../../../http/listen.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";
import { withListener } from "../../support/ports.ts";

const LOCAL = { host: "127.0.0.1", port: 0 };
const REFUSED = ["untrusted", "expired", "forged", "serverOnly"] as const;
const tls = () => HOSTS.host;

/** Connects, and sends a request after the handshake. */
function send(
  port: number,
  request: string | Uint8Array,
  options: ConnectionOptions,
) {
  const socket = connect(
    { ...LOCAL, port, ...options, ca: CA },
    () => socket.write(request),
  );
  const client = {
    socket,
    session: undefined as Buffer | undefined,
    closed: new Promise((resolve) => socket.on("close", resolve)),
    /** The first data from the server, or nothing if it closes. */
    answer: new Promise<string>((resolve) => {
      socket.on("data", (bytes) => resolve(`${bytes}`));
      socket.on("close", () => resolve(""));
    }),
  };
  socket.on("session", (session) => client.session = session);
  socket.on("error", () => {});
  return client;
}

const get = (path: string) => `GET ${path} HTTP/1.1\r\nHost: localhost\r\n\r\n`;

/** Returns the status for `/status`, or "" if there is no response. */
async function fetchStatus(port: number, options: ConnectionOptions) {
  const client = send(port, get("/status"), options);
  const status = (await client.answer).slice(9, 12);
  client.socket.destroy();
  return { status, session: client.session };
}

function withPort(
  clientCa: () => string,
  use: (port: number) => Promise<void>,
): Promise<void> {
  return withListener({ tls, clientCa }, ({ address }) => use(address.port));
}

describe("the admin port with a client CA", () => {
  for (const maxVersion of ["TLSv1.2", "TLSv1.3"] as const) {
    it(`serves only trusted clients with ${maxVersion}, even if they resume a session`, () =>
      withPort(() => CA, async (port) => {
        const clients = [
          ["host", HOSTS.host, "200"],
          ["chained", HOSTS.chained, "200"],
          ["elsewhere", HOSTS.elsewhere, "200"],
          ["missing", {}, "401"],
          ...REFUSED.map((name) => [name, HOSTS[name], "401"] as const),
        ] as const;
        for (const [name, certificate, expected] of clients) {
          const options = { ...certificate, maxVersion };
          const first = await fetchStatus(port, options);
          const { session } = first;
          const second = await fetchStatus(port, { ...options, session });
          // A runtime may refuse a damaged chain during the handshake.
          const statuses = [first, second].map(({ status }) => status || "401");
          assertEquals(statuses, [expected, expected], name);
        }
      }));
  }

  it("allows a client without a certificate one health check per connection", () =>
    withPort(() => CA, async (port) => {
      for (const path of ["/livez", "/readyz?groups=all"]) {
        const client = send(port, get(path), {});
        assertMatch(await client.answer, /^HTTP\/1.1 200 /);
        await client.closed;
      }
      for (const path of ["/", "/metrics", "/livez/../status", "/data/livez"]) {
        const client = send(port, get(path), {});
        assertMatch(await client.answer, /^HTTP\/1.1 401 /);
        await client.closed;
      }
    }));

  it("does not let such a client upgrade to a WebSocket", () => {
    const serveWebSocket = mock.fn();
    const options = { tls, clientCa: () => CA, serveWebSocket };
    return withListener(options, async ({ address }) => {
      const upgrade = "\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n";
      const request = get("/livez").replace("\r\n", upgrade);
      assertEquals(await send(address.port, request, {}).answer, "");
      assertEquals(serveWebSocket.mock.callCount(), 0);
    });
  });

  it("trusts an intermediate CA without its root", () =>
    withPort(() => INTERMEDIATE, async (port) => {
      assertEquals((await fetchStatus(port, HOSTS.chained)).status, "200");
      assertEquals((await fetchStatus(port, HOSTS.host)).status, "401");
    }));

  it("reloads its CAs, and ends the connections and sessions of a removed one", async () => {
    let ca = CA;
    await withPort(() => ca, async (port) => {
      const old = send(port, get("/status"), HOSTS.host);
      assertMatch(await old.answer, /^HTTP\/1.1 200 /);
      ca = OTHER_CA;
      assertEquals((await fetchStatus(port, HOSTS.untrusted)).status, "200");
      await old.closed;
      const resuming = { ...HOSTS.host, session: old.session };
      assertEquals((await fetchStatus(port, resuming)).status, "401");
    });
  });

  it("serves a trusted client that offers a TLS session from another port or from before a CA change", async () => {
    let ca = CA + OTHER_CA;
    await withPort(() => ca, async (port) => {
      const { session } = await fetchStatus(port, HOSTS.host);
      const resuming = { ...HOSTS.host, session };
      await withPort(() => ca, async (other) => {
        assertEquals((await fetchStatus(other, resuming)).status, "200");
      });
      const newest = await fetchStatus(port, HOSTS.host);
      ca = CA;
      const again = { ...HOSTS.host, session: newest.session };
      assertEquals((await fetchStatus(port, again)).status, "200");
    });
  });

  it("accepts the certificate that fetchWithCa() presents", () =>
    withPort(() => CA, async (port) => {
      const url = `https://127.0.0.1:${port}/status`;
      const statuses = [];
      for (const options of [HOSTS.host, {}, HOSTS.chained, HOSTS.untrusted]) {
        const response = await fetchWithCa(url, { ...options, ca: CA });
        await response.text();
        statuses.push(response.status);
      }
      assertEquals(statuses, [200, 401, 200, 401]);
    }));

  it("keeps its CAs if the new PEM data has none", async () => {
    let ca = CA;
    await withPort(() => ca, async (port) => {
      ca = "";
      assertEquals((await fetchStatus(port, HOSTS.host)).status, "200");
      assertEquals((await fetchStatus(port, {})).status, "401");
    });
  });

  it("closes a connection when any certificate that it relies on expires", async () => {
    const { intermediate, leaf, root } = EXPIRING;
    const pairs = [
      ...[leaf, intermediate, root].map((client) => ({ client, own: OWN })),
      ...[leaf, intermediate].map((own) => ({ client: OWN, own })),
    ];
    // An endless response, so that no idle timeout closes the connection.
    const respond = () =>
      new Response(
        new ReadableStream({ start: (it) => it.enqueue(new Uint8Array(1)) }),
      );
    const ports = await Promise.all(pairs.map(async ({ client, own }) => {
      const options = { tls: () => own, clientCa: () => client.ca };
      const server = await listen(LOCAL, respond, options);
      const open = ({ cert, key }: typeof OWN) =>
        send(server.address.port, get("/status"), {
          ...{ cert, key },
          rejectUnauthorized: false,
        });
      const first = open(client);
      assertMatch(await first.answer, /^HTTP\/1.1 200 /);
      return { client, first, open, server };
    }));
    const clock = mock.method(Date, "now", () => LATER);
    try {
      await Promise.all(ports.map(({ first }) => first.closed));
      for (const { client, open } of ports.slice(0, 3)) {
        assertNotMatch(await open(client).answer, /^HTTP\/1.1 200 /);
        assertMatch(await open(OWN).answer, /^HTTP\/1.1 200 /);
      }
    } finally {
      clock.mock.restore();
      await Promise.all(ports.map(({ server }) => server.close(0)));
    }
  });

  it("does not trust an expired CA", async () => {
    for (const ca of [EXPIRED_CA, EXPIRED_CA + OTHER_CA]) {
      await withPort(() => ca, async (port) => {
        assertEquals((await fetchStatus(port, HOSTS.host)).status, "401");
      });
    }
  });

  it("refuses to start without TLS or without a CA", async () => {
    const start = (options: Parameters<typeof listen>[2]) =>
      listen(LOCAL, () => new Response(), options);
    const clientCa = () => CA;
    await assertRejects(() => start({ clientCa }), RangeError, "`tls`");
    await assertRejects(() => start({ tls, clientCa: () => "" }), Error);
  });
});

describe("the etcd port with a client CA", () => {
  it("reports why it refuses a client", () => {
    const refusals: string[] = [];
    const onRefused = (address: string, reason: string) =>
      void refusals.push(`${address}: ${reason}`);
    return onOneMember(async ({ server: { port } }) => {
      await send(port, get("/livez"), {}).closed;
      assertMatch(refusals.join("\n"), /^127\.0\.0\.1: .*certificate/m);
    }, { tls, clientCa: () => CA, onRefused })();
  });

  it(
    "sends nothing to a client without a trusted certificate",
    onOneMember(async ({ server: { port } }) => {
      for (const request of [START, get("/health"), get("/livez")]) {
        const trusted = send(port, request, HOSTS.host);
        assertMatch(await trusted.answer, /./s);
        trusted.socket.destroy();
        assertEquals(await send(port, request, {}).answer, "");
      }
    }, { tls, clientCa: () => CA }),
  );
});
