/** Tests the problem `linkStalled` behind relays that cut connections. */
import { connect as connectTcp, createServer, type Socket } from "node:net";
import { once } from "node:events";
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Transport } from "../../../src/contracts/transport.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { WebSocketTransport } from "../../../transports/websocket/mod.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { freeAddress } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { SECRET as secret } from "../../support/transports/link/secret_peer.ts";
import {
  assertRecovers,
  assertStalls,
  findLeader,
  type Proxied,
  put,
  stalledLinks,
  startProxied,
} from "../../support/transports/proxied_group.ts";
import {
  connect,
  serveWithWs,
} from "../../support/transports/websocket/servers.ts";
import { sleep, until } from "../../support/waiting.ts";

const LIMIT = 200_000;
const KINDS = ["TCP", "HTTP/2", "WebSocket"] as const;

/** Ends each connection once its client has sent `maxBytes`. */
async function openRelay(target: string) {
  const sockets = new Set<Socket>();
  const server = createServer((client) => {
    if (relay.isDown) return void client.destroy();
    const upstream = connectTcp(parseAddress(target));
    for (const socket of [client, upstream]) {
      sockets.add(socket.setNoDelay(true).on("error", () => {}));
    }
    let bytes = 0;
    client.on("data", (chunk: Uint8Array) => {
      upstream.write(chunk.subarray(0, relay.maxBytes - bytes));
      if ((bytes += chunk.length) < relay.maxBytes) return;
      relay.limitedCount++;
      client.destroy();
    }).on("close", () => upstream.end());
    upstream.on("data", (chunk) => client.write(chunk))
      .on("close", () => client.destroy());
  });
  const relay = {
    address: await freeAddress(),
    maxBytes: LIMIT,
    limitedCount: 0,
    isDown: false,
    cut: () => sockets.forEach((socket) => socket.destroy()),
    async close() {
      relay.cut();
      await once(server.close(), "close");
    },
  };
  await once(server.listen(parseAddress(relay.address)), "listening");
  return relay;
}

type Relay = Awaited<ReturnType<typeof openRelay>>;

function withGroup(
  kind: typeof KINDS[number],
  test: (
    all: Proxied[],
    leader: Proxied,
    /** The leader's relay comes last. */
    relays: Relay[],
  ) => Promise<void>,
): Promise<void> {
  const stops: (() => unknown)[] = [];
  const create = async (listen: string): Promise<Transport> => {
    if (kind === "TCP") return new TcpTransport({ insecure: true, listen });
    if (kind === "HTTP/2") return new HttpTransport({ listen, secret });
    const transport = new WebSocketTransport({ connect, secret });
    stops.push(await serveWithWs(transport, parseAddress(listen).port));
    return transport;
  };
  return withVirtualTime(async () => {
    try {
      const listens = [
        await freeAddress(),
        await freeAddress(),
        await freeAddress(),
      ];
      const relays = await Promise.all(listens.map(openRelay));
      stops.push(...relays.map(({ close }) => close));
      const members = relays.map(({ address }) =>
        kind === "WebSocket" ? `ws://${address}/raft` : address
      );
      const all: Proxied[] = [];
      stops.unshift(() => Promise.all(all.map((one) => one.stop())));
      for (const [at, listen] of listens.entries()) {
        const member = await startProxied(
          at + 1,
          members,
          await create(listen),
        );
        all.push(member);
      }
      const leader = await findLeader(all);
      relays.push(...relays.splice(all.indexOf(leader), 1));
      await test(all, leader, relays);
    } finally {
      for (const stop of stops) await stop();
    }
  }, { realIo: true });
}

// The groups mostly wait for timers, so the variants of a test run at once.
describe("A link that keeps reconnecting", () => {
  it("is taken down while a command cannot pass, on every transport", async () => {
    await Promise.all(
      KINDS.map((kind) =>
        withGroup(kind, async (all, leader, relays) => {
          const written = put(leader, 2 * LIMIT);
          written.catch(() => {});
          await assertStalls(all, leader);
          for (const relay of relays) relay.maxBytes = Infinity;
          // The new leader has discarded the command, so it is proposed again.
          await written;
          await assertRecovers(all);
        })
      ),
    );
  });

  it("is no longer a problem once the peer is down", () =>
    withGroup("TCP", async (all, leader, [first, second]) => {
      present(first).maxBytes = Infinity;
      await put(leader, 2 * LIMIT);
      await until(() => all.flatMap(stalledLinks).length === 2);
      present(second).isDown = true;
      await until(() => all.flatMap(stalledLinks).length === 0);
    }));

  it("is no problem while commands get through", () =>
    withGroup("TCP", async (all, leader, relays) => {
      while (relays.slice(0, 2).some(({ limitedCount }) => limitedCount < 8)) {
        let isWritten = false;
        await Promise.all([
          put(leader, 0.6 * LIMIT).then(() => assertRecovers(all))
            .finally(() => isWritten = true),
          until(() => {
            assertEquals(all.flatMap(stalledLinks), []);
            return isWritten;
          }),
        ]);
      }
    }));

  it("is no problem if a peer comes and goes, in an idle or a busy group", async () => {
    await Promise.all(
      [true, false].map((isIdle) =>
        withGroup("TCP", async (all, leader, relays) => {
          const relay = present(relays[0]);
          for (let round = 0; round < 8; round++) {
            relay.isDown = true;
            relay.cut();
            if (!isIdle) await put(leader, 10);
            await sleep(round === 0 ? 3_000 : 100);
            assertEquals(all.flatMap(stalledLinks), []);
            relay.isDown = false;
            await sleep(600);
            await assertRecovers(all);
          }
        })
      ),
    );
  });
});
