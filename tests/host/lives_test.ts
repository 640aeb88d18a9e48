import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { HostEngine } from "../../src/host/engine/turns.ts";
import { FakeNetwork } from "./support/fake_network.ts";
import { MemoryDisk } from "./support/memory_disk.ts";
import { ManualClock } from "./support/manual_clock.ts";
import { addressOf, TICK_MS, withGroup, type World } from "./support/world.ts";

/**
 * Returns the request numbers that member `id` has used so far: the contexts of
 * its reads and the request ids of its proposals.
 */
function requestsOf(world: World, id: number): number[] {
  return world.network.sent
    .filter(({ from }) => from === addressOf(id))
    .flatMap(({ envelopes }) => envelopes.map(({ message }) => message))
    .flatMap((message) => {
      if (message.type === "readIndex") return [message.context];
      return message.type === "propose" ? [message.requestId] : [];
    });
}

describe("a restarted member", () => {
  it("never reuses a request number, even if its random numbers repeat (H96)", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const id = leader.id === 2 ? 3 : 2;
      const follower = members[id - 1];
      assert(follower !== undefined);
      await world.value(follower.read(null));
      await world.value(follower.propose("first"));
      const before = requestsOf(world, id);
      const again = await world.restart(id);
      await world.value(again.ready);
      await world.value(again.read(null));
      await world.value(again.propose("second"));
      const after = requestsOf(world, id).slice(before.length);
      assert(before.length >= 2 && after.length >= 2);
      assertEquals(after.filter((name) => before.includes(name)), []);
    }));
});

describe("a host with connections from many unknown hosts", () => {
  it("remembers only the latest 4 096 addresses (H126)", () => {
    const engine = new HostEngine({
      clock: new ManualClock(),
      storage: new MemoryDisk().storage(),
      transport: new FakeNetwork().transport(),
      tickMs: TICK_MS,
      address: addressOf(1),
      clientAddress: null,
    });
    const type = "connected";
    for (let i = 0; i <= 4_096; i++) {
      const clientAddress = `web-${i}:80`;
      const state = { type, clientAddress, incarnation: null } as const;
      engine.peerState(`host-${i}:1`, state);
    }
    assertEquals(engine.clientAddressAt("host-0:1"), null);
    assertEquals(engine.clientAddressAt("host-2:1"), "web-2:80");
    assertEquals(engine.clientAddressAt("host-4096:1"), "web-4096:80");
    engine.close();
  });
});
