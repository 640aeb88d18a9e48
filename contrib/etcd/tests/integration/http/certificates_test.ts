/** Runs the server's TLS client and ports against every kind of certificate (H130). */
import { assertEquals } from "@std/assert";
import { afterEach, describe, it } from "node:test";
import {
  closeAll,
  closers,
  findTrustedServers,
  host,
  member,
  MISNAMED,
  send,
  start,
  startTunnel,
  TRUSTED,
} from "../../../../../tests/support/transports/certificate_checks.ts";
import { OWN } from "../../../../../tests/support/transports/identities.ts";
import { LONG_TIMEOUT } from "../../../../../tests/support/ports.ts";
import { listen } from "../../../http/listen.ts";
import { webSocketTransport } from "../../../server/websocket.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";
import { OTHER_CA } from "../../../../../tests/support/certificates.ts";
import { until } from "../../../../../tests/support/waiting.ts";

describe("The server's WebSocket transport", () => {
  afterEach(closeAll);

  const create = (ca = () => OWN.ca) =>
    webSocketTransport({ ...LONG_TIMEOUT, insecure: true }, ca);

  it("sends data only to a good certificate", async () => {
    const client = member(
      () => create().transport,
      (from, address) => send(from, `wss://${address}`),
      "wss://localhost:1",
    );
    assertEquals(await findTrustedServers(client), TRUSTED);
  });

  it("stays connected through a port with TLS until its CA is removed", async () => {
    const { serveWebSocket, transport } = create();
    const options = { serveWebSocket, tls: () => OWN };
    const server = await listen(
      { host, port: 0 },
      () => new Response(),
      options,
    );
    closers.push(() => server.close(0));
    const to = await start(transport, `wss://localhost:${server.address.port}`);
    let ca = OWN.ca;
    const from = await start(create(() => ca).transport, "wss://localhost:1");
    await from.connect(to);
    ca = OTHER_CA;
    await until(() => from.states(to.address).at(-1)?.type !== "connected");
  });
});

describe("A client needs a good certificate for", () => {
  afterEach(closeAll);

  const options = { tls: () => OWN, clientCa: () => OWN.ca };
  async function checkClientPort(port: number): Promise<void> {
    const { address, findTrusted } = await startTunnel(port, "http/1.1");
    const trusted = await findTrusted(async () => {
      const headers = { connection: "close" };
      const response = await fetch(`http://${address}/version`, { headers });
      assertEquals(response.status, 200, await response.text());
    });
    // Clients, unlike members, may have any name.
    assertEquals(trusted, [...MISNAMED, ...TRUSTED]);
  }

  it("the admin port", async () => {
    const server = await listen(
      { host, port: 0 },
      () => new Response(),
      options,
    );
    closers.push(() => server.close(0));
    await checkClientPort(server.address.port);
  });

  it(
    "the etcd port",
    onOneMember(({ server }) => checkClientPort(server.port), options),
  );
});
