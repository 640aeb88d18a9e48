/** Tests the option `idleMs` with simulated connections and time. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  HELLO,
  type Host,
} from "../../../../src/testing/suites/transport_host.ts";
import {
  sampleAppend,
  SAMPLES,
} from "../../../../src/testing/suites/transport_samples.ts";
import type { LinkOptions } from "../../../../transports/link/options.ts";
import { Network } from "./network.ts";

const BEAT = [{ group: 1, message: SAMPLES.heartbeat }];

async function pair(options: LinkOptions) {
  const network = new Network();
  const from = await network.host("a:1", options);
  const to = await network.host("b:1", options);
  const send = () => from.transport.send(to.address, BEAT);
  return { network, from, to, send };
}

function statesOf(host: Host, peer = "b:1"): string[] {
  return host.states(peer).map(({ type }) => type);
}

describe("The end of a peer's connection", () => {
  for (const idleMs of [undefined, 60_000]) {
    it(
      idleMs ? "is expected with idleMs" : "is reported until the next pong",
      async () => {
        const { network, from, to, send } = await pair({ idleMs });
        await network.run(50, send);
        const inbound = [...network.dials];
        to.transport.send(from.address, BEAT);
        await network.run(50);
        for (const end of inbound) end.destroy();
        await network.run(500);
        assertEquals(
          statesOf(to, from.address).slice(1),
          idleMs ? [] : ["unreachable", "connected"],
        );
      },
    );
  }

  it("is not reported while a second connection is open", async () => {
    const { network, from, to, send } = await pair({});
    await network.run(50, send);
    const [, control] = network.dials;
    assert(control !== undefined);
    to.transport.send(from.address, BEAT);
    await network.run(50);
    control.destroy();
    await network.run(500);
    assertEquals(statesOf(to, from.address), ["connected"]);
  });
});

describe("With idleMs, a link", () => {
  it("stays open while in use, closes silently without leaving a timer, and reconnects", async () => {
    const { network, from, to, send } = await pair({ idleMs: 500 });
    assertEquals(network.clock.timerCount, 0);
    for (const round of [1, 2]) {
      await network.run(2_000, send);
      await network.run(800);
      assertEquals(network.clock.timerCount, 0);
      assertEquals(network.dials.length, round);
      assertEquals(statesOf(from), Array(round).fill("connected"));
    }
    assertEquals([to.received.length, to.refusals], [400, []]);
  });

  it("delivers frames once and in order if they race with the close", async () => {
    // A round trip takes 200 ms, so several pings are in flight.
    const { network, from, to } = await pair({
      idleMs: 10,
      tuning: { keepaliveMs: 70 },
    });
    network.condition = "distant";
    const groups = Array.from({ length: 60 }, (_, at) => at + 1);
    for (const group of groups) {
      const frame = [{ group, message: SAMPLES.timeoutNow, isOrdered: true }];
      assert(from.transport.send(to.address, frame));
      await network.run(10 * group);
    }
    assertEquals(
      to.received.map(({ envelopes }) => envelopes[0]?.group),
      groups,
    );
    assert(network.dials.length > 5);
    assertEquals(new Set(statesOf(from)), new Set(["connected"]));
  });

  it("reports a peer that fails to acknowledge the last frame", async () => {
    const { network, from, send } = await pair({ idleMs: 100 });
    await network.run(50, send);
    for (const end of network.dials) end.condition = "lost";
    send();
    await network.run(20_000);
    assertEquals(statesOf(from).at(-1), "unreachable");
    assertEquals(network.clock.timerCount, 0);
  });

  it("stops dialling an unreachable peer", async () => {
    const { network, from } = await pair({ idleMs: 500 });
    from.transport.send("c:1", HELLO);
    await network.run(1_100);
    assertEquals(statesOf(from, "c:1")[0], "unreachable");
    assertEquals(network.clock.timerCount, 0);
  });

  it("keeps its queued frames when it restarts a hung dial", async () => {
    const { network, from, to, send } = await pair({ idleMs: 100 });
    network.condition = "lost";
    send();
    await network.run(500);
    network.condition = "clear";
    to.transport.send(from.address, HELLO);
    await network.run(100);
    assertEquals(to.received.length, 1);
  });

  it("opens a control connection only for bulk data, and closes it once it has delivered everything", async () => {
    const { network, from, to, send } = await pair({ idleMs: 150 });
    await network.run(200, send);
    assertEquals(network.dials.length, 1);
    network.condition = "slow";
    from.transport.send(to.address, [sampleAppend(1, new Uint8Array(40_000))]);
    await network.run(50);
    for (let count = 0; count < 3_000; count++) send();
    await network.run(4_000);
    assertEquals([network.dials.length, to.received.length], [2, 3_021]);
    assertEquals(network.clock.timerCount, 0);
  });

  it("is disconnected when its secret is revoked, even after an idle period", async () => {
    let secret = "an old secret with 32 bytes or more";
    const network = new Network();
    const from = await network.host("a:1", { idleMs: 500, secret });
    await network.host("b:1", { idleMs: 500, secret: () => secret });
    const send = () => from.transport.send("b:1", BEAT);
    send();
    await network.run(1_000);
    await network.run(100, send);
    secret = "the new secret with 32 bytes or more";
    await network.run(10_500, send);
    assertEquals(statesOf(from).at(-1), "handshakeRefused");
  });
});

describe("An unused control connection", () => {
  for (const idleMs of [undefined, 500]) {
    it(`stays open while data is in transit, with idleMs ${idleMs}`, async () => {
      const { network, from, to, send } = await pair({ idleMs });
      network.condition = "slow";
      // These take 16 seconds.
      const frame = [sampleAppend(1, new Uint8Array(800_000))];
      for (let i = 0; i < 2; i++) from.transport.send(to.address, frame);
      await network.run(12_000);
      send();
      await network.run(100);
      assertEquals([network.dials.length, to.received.length], [2, 2]);

      await network.run(12_000);
      send();
      await network.run(100);
      assertEquals([network.dials.length, to.received.length], [3, 4]);
    });
  }
});
