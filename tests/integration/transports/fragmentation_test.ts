/** What a transport delivers must not depend on how its bytes are split. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { Transport } from "../../../src/contracts/transport.ts";
import { Host } from "../../../src/testing/suites/transport_host.ts";
import {
  CONF,
  sampleAppend,
} from "../../../src/testing/suites/transport_samples.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { createTransport } from "../../../transports/link/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { nodeSockets } from "../../../transports/tcp/sockets_node.ts";
import { WebSocketTransport } from "../../../transports/websocket/mod.ts";
import { HOSTS } from "../../support/certificates.ts";
import {
  assertValue,
  BOUNDARY_SIZES,
  checkedValue,
  drawSize,
} from "../../support/checked_values.ts";
import { scaled } from "../../support/effort.ts";
import { FragmentingRelay } from "../../support/fragmenting_relay.ts";
import { freeAddress, LONG_TIMEOUT } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";
import { until } from "../../support/waiting.ts";
import {
  denoServe,
  nodeServe,
  type Serve,
} from "../../support/transports/http/mounted.ts";
import { SECRET } from "../../support/transports/link/secret_peer.ts";
import {
  connect,
  SERVERS,
  serveWithWs,
} from "../../support/transports/websocket/servers.ts";

const PLAIN = { "in plaintext": { insecure: true } };
const ENCRYPTED = { "with a secret": { secret: SECRET } };
const TLS = { "with TLS": { insecure: true, tls: HOSTS.host } };
const SNAPSHOT_BYTES = 300_000;

/** A transport that listens at `listen`, and the server that it may need. */
type Create = (options: object, listen: string) => {
  readonly transport: Transport;
  /** Returns a function that stops the server. */
  readonly serve?: () => Promise<() => unknown>;
};

function mountedOn(serve: Serve): Create {
  return (options, listen) => {
    const transport = new HttpTransport({ ...options, mounted: true });
    const fetch = (request: Request) => transport.fetch(request);
    return { transport, serve: async () => (await serve(listen, fetch)).close };
  };
}

/** Sends entries of all sizes and a snapshot from each host to the other. */
async function exchange(hosts: readonly [Host, Host], seed: number) {
  const random = new Random(seed);
  const [a, b] = hosts;
  await Promise.all(([[a, b], [b, a]] as const).map(async ([from, to]) => {
    const sizes = [
      ...from === a ? BOUNDARY_SIZES : [],
      ...Array.from({ length: scaled(50) }, () => drawSize(random, 100_000)),
    ];
    await from.connect(to);
    const entries = () =>
      to.received.flatMap(({ envelopes }) => envelopes).flatMap(({ message }) =>
        message.type === "appendEntries" ? message.entries : []
      );
    for (const [at, size] of sizes.entries()) {
      const append = sampleAppend(at + 1, checkedValue(size, at));
      await until(() => from.transport.send(to.address, [append]));
    }
    await until(() => entries().length >= sizes.length || to.refusals[0]);
    assertEquals(to.refusals, []);
    assertEquals(entries().length, sizes.length);
    for (const [at, entry] of entries().entries()) {
      assert(entry.type === "command");
      assertValue(entry.data, present(sizes[at]), at);
    }
    await from.sendSnapshot(to, {
      ...{ group: 1, from: 1, to: 2, term: 1 },
      meta: { index: 1, term: 1, conf: CONF },
      async *chunks() {
        yield checkedValue(SNAPSHOT_BYTES);
      },
    });
    assertValue(present(to.snapshots[0]).bytes, SNAPSHOT_BYTES);
  }));
}

let nextSeed = 1;

function check(
  name: string,
  protections: Readonly<Record<string, object>>,
  create: Create,
  toAddress = (hostAndPort: string) => hostAndPort,
): void {
  describe(`${name} behind a fragmenting relay`, () => {
    for (const [how, protection] of Object.entries(protections)) {
      const seed = nextSeed++;
      it(`delivers messages and snapshots ${how}`, async () => {
        const stops: (() => unknown)[] = [];
        const start = async (seed: number) => {
          const listen = await freeAddress();
          const relay = await FragmentingRelay.open(listen, { seed });
          const options = { ...LONG_TIMEOUT, ...protection };
          const { transport, serve } = create(options, listen);
          const address = toAddress(relay.address);
          const host = new Host(transport, { deployment: "d", address });
          stops.unshift(() => transport.close(), () => relay.close());
          await host.start();
          if (serve !== undefined) stops.push(await serve());
          return host;
        };
        try {
          await exchange([await start(seed), await start(-seed)], seed);
        } finally {
          for (const stop of stops) await stop();
        }
      });
    }
  });
}

check(
  "TcpTransport",
  { ...PLAIN, ...ENCRYPTED, ...TLS },
  (options, listen) => ({
    transport: new TcpTransport({ insecure: true, ...options, listen }),
  }),
);
check(
  "HttpTransport",
  { ...PLAIN, ...ENCRYPTED, ...TLS },
  (options, listen) => ({
    transport: new HttpTransport({ insecure: true, ...options, listen }),
  }),
);
check(
  "HttpTransport on @hono/node-server",
  { ...PLAIN, ...ENCRYPTED },
  mountedOn(nodeServe),
);
if ("Deno" in globalThis) {
  check(
    "HttpTransport on Deno.serve",
    { ...PLAIN, ...ENCRYPTED },
    mountedOn(denoServe),
  );
  // On the other runtimes, `TcpTransport` uses these sockets.
  check("createTransport() on node:net", PLAIN, (options, listen) => ({
    transport: createTransport(nodeSockets, { ...options, listen }),
  }));
}
// The key-value example uses `node:http` on every runtime.
const servers = { ...SERVERS, "node:http": serveWithWs };
for (const [server, serve] of Object.entries(servers)) {
  check(
    `WebSocketTransport on ${server}`,
    // Hono uses the same sockets as another server, so each tests one setting.
    server === "Hono" ? ENCRYPTED : PLAIN,
    (options, listen) => {
      const transport = new WebSocketTransport({ ...options, connect });
      const { port } = parseAddress(listen);
      return { transport, serve: async () => await serve(transport, port) };
    },
    (hostAndPort) => `ws://${hostAndPort}/raft`,
  );
}
