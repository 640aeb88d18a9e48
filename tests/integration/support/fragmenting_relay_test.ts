import { assert, assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { describe, it } from "node:test";
import { parseAddress } from "../../../transports/link/channel.ts";
import {
  assertValue,
  checkedValue,
  MAX_VALUE_BYTES,
} from "../../support/checked_values.ts";
import { FragmentingRelay } from "../../support/fragmenting_relay.ts";
import { freeAddress } from "../../support/ports.ts";
import { RawSocket } from "../../support/raw_sockets.ts";
import { sleep, until } from "../../support/waiting.ts";

/** Runs `test` with the two ends of a relayed connection. */
async function withConnection(
  test: (client: Socket, peer: Socket, relay: FragmentingRelay) => unknown,
): Promise<void> {
  const address = await freeAddress();
  const server = createServer({ allowHalfOpen: true });
  await once(server.listen({ ...parseAddress(address) }), "listening");
  const relay = await FragmentingRelay.open(address, { seed: 1 });
  const client = connect({
    ...parseAddress(relay.address),
    allowHalfOpen: true,
  });
  const [peer] = await once(server, "connection") as [Socket];
  try {
    await test(client, peer, relay);
  } finally {
    for (const socket of [client, peer]) socket.on("error", () => {}).destroy();
    await relay.close();
    await once(server.close(), "close");
  }
}

/** Returns the chunks that arrive until the other side ends its direction. */
async function readChunks(socket: Socket): Promise<Uint8Array[]> {
  const chunks: Uint8Array[] = [];
  await once(socket.on("data", (chunk: Buffer) => chunks.push(chunk)), "end");
  return chunks;
}

describe("FragmentingRelay", () => {
  it("relays a response after the client has ended its direction", () =>
    withConnection(async (client, peer, relay) => {
      for (const [from, to] of [[client, peer], [peer, client]] as const) {
        from.end(checkedValue(MAX_VALUE_BYTES));
        assertValue(Buffer.concat(await readChunks(to)), MAX_VALUE_BYTES);
      }
      assertEquals(relay.relayedBytes, 2 * MAX_VALUE_BYTES);
    }));

  it("splits even short messages, in both directions", () =>
    withConnection(async (client, peer) => {
      for (const [from, to] of [[client, peer], [peer, client]] as const) {
        const lengths: number[] = [];
        to.on("data", (chunk: Buffer) => lengths.push(chunk.length));
        await until(() => {
          from.write(new Uint8Array(100));
          return lengths.includes(1);
        }, { what: "receive a single byte", everyMs: 1 });
      }
    }));

  it("stops reading while the receiver does", () =>
    withConnection(async (client, peer, relay) => {
      const total = 64 * MAX_VALUE_BYTES;
      peer.pause();
      client.write(new Uint8Array(total));
      await until(async () => {
        const before = relay.relayedBytes;
        await sleep(50);
        return before > 0 && relay.relayedBytes === before;
      });
      const stalledAt = relay.relayedBytes;
      assert(stalledAt < total / 2, `it has read ${stalledAt} bytes`);
      peer.resume();
      await until(() => relay.relayedBytes > stalledAt);
    }));

  it("closes the connection if the target refuses it", async () => {
    const relay = await FragmentingRelay.open(await freeAddress(), { seed: 1 });
    await (await RawSocket.open(relay.address)).closed();
    await relay.close();
  });
});
