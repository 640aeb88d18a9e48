/** Tests how much memory a peer can use before it completes a handshake. */
import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { openStream } from "../../support/transports/http/http_peer.ts";
import { freeAddress } from "../../support/ports.ts";
import {
  completeHandshake,
  encodeHello,
} from "../../support/transports/tcp/tcp_peer.ts";
import { usedBytes } from "../../support/codec/wire_fuzz.ts";

const CONNECTIONS = 1_000;

it("the TCP transport needs less than 32 KiB for a connection without a handshake (H132)", async () => {
  const address = await freeAddress();
  const deployment = "d";
  const transport = new TcpTransport({
    insecure: true,
    tuning: { maxHalfOpen: CONNECTIONS + 1 },
  });
  const target = new Host(transport, { deployment, address });
  await target.start();
  const { host: hostname, port } = parseAddress(address);
  const before = usedBytes();
  const idle: Deno.TcpConn[] = [];
  for (let i = 0; i < CONNECTIONS; i++) {
    idle.push(await Deno.connect({ hostname, port }));
  }
  // The host accepts connections in order, so it has accepted the others, too.
  const peer = { target: address, from: "attacker:1", deployment };
  const last = await completeHandshake(peer);
  const growth = usedBytes() - before;
  assert(growth < CONNECTIONS * (32 << 10), `${growth} bytes`);
  await last.destroy();
  for (const connection of idle) connection.close();
  await transport.close();
});

it("the HTTP transport accepts at most 64 KiB of unread data from a peer before the handshake (H132)", async () => {
  const address = await freeAddress();
  const target = new Host(new HttpTransport({ insecure: true }), {
    deployment: "d",
    address,
  });
  await target.start();
  const { session, status, stream } = openStream(address);
  const peer = { target: address, from: "attacker:1", deployment: "d" };
  const hello = encodeHello(peer);
  await new Promise((resolve) => session.once("remoteSettings", resolve));
  assertEquals(session.remoteSettings.initialWindowSize, 65_535);
  stream.write(hello);
  assertEquals(await status, 200);
  session.destroy();
  await target.transport.close();
});
