/** Tests that a link is up exactly if it can carry its data. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertLess } from "@std/assert";
import type { Host } from "../../../../src/testing/suites/transport_host.ts";
import { SAMPLES } from "../../../../src/testing/suites/transport_samples.ts";
import type { LinkOptions } from "../../../../transports/link/options.ts";
import { Network } from "./network.ts";

const BEAT = [{ group: 1, message: SAMPLES.heartbeat }];

function entryOf(bytes: number) {
  const data = new Uint8Array(bytes);
  const entries = [{ type: "command", term: 1, index: 8, data } as const];
  return [{ group: 2, message: { ...SAMPLES.appendEntries, entries } }];
}

function stalls({ transport }: Host) {
  return transport.problems?.().map(({ subject }) => subject);
}

/** A leader that sends heartbeats, and resends its entry on each new connection. */
async function start(options: LinkOptions = {}) {
  const network = new Network();
  const from = await network.host("a:1", options);
  const to = await network.host("b:1", options);
  let sentAt = 0;
  const link = {
    network,
    from,
    to,
    isUp: () => from.states(to.address).at(-1)?.type === "connected",
    count: (group: number) =>
      to.envelopes.filter((one) => one.group === group).length,
    run: (ms: number, entryBytes?: number) =>
      network.run(ms, () => {
        from.transport.send(to.address, BEAT);
        const { length } = from.states(to.address);
        if (entryBytes === undefined || length === sentAt) return;
        if (link.isUp()) from.transport.send(to.address, entryOf(entryBytes));
        sentAt = length;
      }),
  };
  await link.run(500);
  return link;
}

describe("A link that cannot carry a message", () => {
  const limits = [
    { maxBytes: 1_450, how: "lost", withinMs: 5_500 },
    { maxBytes: 9_000, how: "lost", withinMs: 5_500 },
    { maxBytes: 500_000, how: "lost", withinMs: 11_000 },
    { maxBytes: 1_450, how: "reset", withinMs: 1_000 },
    { maxBytes: 500_000, how: "reset", withinMs: 2_000 },
  ] as const;
  for (const { how, maxBytes, withinMs } of limits) {
    for (const idleMs of [undefined, 500]) {
      it(`carries no heartbeats either: ${how} above ${maxBytes} bytes, idleMs ${idleMs}`, async () => {
        const { count, from, isUp, network, run, to } = await start({ idleMs });
        network.limit = { maxBytes, how };
        await run(withinMs, maxBytes + 500);
        const beats = count(1);
        await run(12_000, maxBytes + 500);
        assertEquals([isUp(), count(1)], [false, beats]);
        assertEquals([stalls(from), stalls(to)], [["to b:1"], ["from a:1"]]);
        network.limit = undefined;
        await run(6_000, maxBytes + 500);
        assertEquals([isUp(), count(2)], [true, 1]);
        assertEquals([stalls(from), stalls(to)], [[], []]);
      });
    }
  }

  it("stays down although it was unused for a while", async () => {
    const { isUp, network, run } = await start();
    network.limit = { maxBytes: 1_450, how: "lost" };
    await run(6_000, 2_000);
    await network.run(60_000);
    await run(1_000);
    assert(!isUp());
  });

  it("returns after 30 s if only a large command could not pass", async () => {
    const { from, isUp, network, run, to } = await start();
    network.limit = { maxBytes: 100_000, how: "reset" };
    await run(28_000, 200_000);
    assert(!isUp());
    await run(4_000);
    assertEquals([isUp(), stalls(from), stalls(to)], [true, [], []]);
  });

  it("is no longer listed once the peer is down", async () => {
    const { from, network, run, to } = await start();
    network.limit = { maxBytes: 1_450, how: "reset" };
    await run(5_000, 2_000);
    assertEquals(stalls(from), ["to b:1"]);
    network.kill(to.address);
    await run(16_000);
    assertEquals(stalls(from), []);
  });
});

describe("A working link", () => {
  it("needs no probe after resets between which data arrives", async () => {
    const { count, network, run } = await start();
    for (let round = 0; round < 5; round++) {
      await run(1_500, 200_000);
      for (const end of network.dials) end.destroy();
    }
    assertEquals([count(2), network.dials.length], [5, 2 * 5]);
  });

  it("needs no probe after its peer was unreachable", async () => {
    const { isUp, network, run } = await start();
    network.condition = "lost";
    for (const end of network.dials) end.condition = "lost";
    await run(8_000);
    network.condition = "clear";
    network.limit = { maxBytes: 1_450, how: "lost" };
    await run(3_000);
    assert(isUp());
  });

  it("stays up while a leader halves its appends until they pass", async () => {
    const { count, from, isUp, network, run, to } = await start();
    network.limit = { maxBytes: 100_000, how: "reset" };
    for (let bytes = 1_000_000; count(2) === 0; bytes >>= 1) {
      assert(isUp());
      from.transport.send(to.address, entryOf(bytes));
      await run(300);
    }
  });

  it("stays up although a forwarded command is too large for it", async () => {
    const { from, isUp, network, run, to } = await start();
    network.limit = { maxBytes: 100_000, how: "reset" };
    const message = { ...SAMPLES.propose, commands: [new Uint8Array(200_000)] };
    for (let round = 0; round < 8; round++) {
      from.transport.send(to.address, [{ group: 2, isOrdered: true, message }]);
      await run(300);
      assert(isUp());
    }
  });

  it("keeps a data connection that is silent for 4 s while heartbeats pass", async () => {
    const { from, network, run, to } = await start();
    const [data] = network.dials;
    assert(data);
    data.condition = "lost";
    await run(4_000);
    data.condition = "clear";
    await run(500);
    const isLost = from.states(to.address).some((state) =>
      state.type === "unreachable" && !state.isOpen
    );
    assert(!isLost);
    assertLess(network.dials.length, 3);
  });
});
