import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { HostEngine } from "../../../../src/host/engine/host_engine.ts";
import { StateMemory } from "../../../../src/host/limits/state_memory.ts";
import { Log } from "../../../../src/util/log.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { addressOf, TICK_MS } from "../../../support/host/world.ts";

describe("a host with connections from many unknown hosts", () => {
  it("remembers only the latest 4 096 addresses (H126)", () => {
    const engine = new HostEngine({
      memory: new StateMemory(),
      log: new Log(undefined, "host"),
      clock: new ManualClock(),
      storage: new MemoryDisk().storage(),
      storageId: "disk-1",
      transport: new FakeNetwork().transport(),
      tickMs: TICK_MS,
      address: addressOf(1),
      clientAddress: null,
    });
    const type = "connected";
    for (let i = 0; i <= 4_096; i++) {
      const clientAddress = `web-${i}:80`;
      const state = { type, clientAddress, storageId: null } as const;
      engine.peerState(`host-${i}:1`, state);
    }
    assertEquals(engine.connections.clientAddressAt("host-0:1"), null);
    assertEquals(engine.connections.clientAddressAt("host-2:1"), "web-2:80");
    assertEquals(
      engine.connections.clientAddressAt("host-4096:1"),
      "web-4096:80",
    );
    engine.close();
  });
});
