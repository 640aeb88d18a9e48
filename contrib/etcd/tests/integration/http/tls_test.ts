/** Tests a port with TLS. */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { connect } from "node:net";
import { after, before, describe, it } from "node:test";
import { connect as connectTls } from "node:tls";
import { type HttpServer, listen } from "../../../http/listen.ts";
import { CA, HOSTS } from "../../../../../tests/support/certificates.ts";
import { RawClient } from "../../../../../tests/support/raw_client.ts";

const LOCAL = { host: "127.0.0.1", port: 0 };

const ca = CA;
/** The certificate of the server. */
let certificate = HOSTS.host;
let server: HttpServer;
let url = "";

const answer = () => new Response("ok");

function useServer(): void {
  before(async () => {
    server = await listen(LOCAL, answer, { tls: () => certificate });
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

describe("A port with TLS", () => {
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
