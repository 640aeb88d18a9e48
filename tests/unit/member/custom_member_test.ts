import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { FakeNetwork } from "../../support/host/fake_network.ts";
import { Journal } from "../../support/host/machines.ts";
import { ManualClock } from "../../support/host/manual_clock.ts";
import { MemoryDisk } from "../../support/host/memory_disk.ts";
import { type TestGroup, watch } from "../../support/host/world.ts";

function startSole(
  clock: ManualClock,
  network: FakeNetwork,
  disk: MemoryDisk = new MemoryDisk(),
): Promise<TestGroup> {
  return startCustomMember({
    log: false,
    deployment: "tests",
    address: "only:1",
    storage: disk.storage(),
    transport: network.transport(),
    clock,
    group: 1,
    id: 1,
    members: [{ id: 1, address: "only:1" }],
    machine: new Journal(),
  });
}

async function runUntil(
  clock: ManualClock,
  holds: () => boolean,
): Promise<void> {
  for (let count = 0; count < 5_000; count++) {
    for (let hops = 0; hops < 20; hops++) await Promise.resolve();
    if (holds()) return;
    if (!clock.runScheduled()) clock.fireNext(clock.now() + 10);
  }
  throw new Error("The condition was never met");
}

describe("startCustomMember()", () => {
  it("starts a host with one group, and stops the host with the group", async () => {
    const clock = new ManualClock();
    const disk = new MemoryDisk();
    const group = await startSole(clock, new FakeNetwork(), disk);
    await runUntil(clock, () => group.status().role === "leader");
    assertEquals(disk.closed, false);
    const stopping = watch(group[Symbol.asyncDispose]());
    await runUntil(clock, () => stopping().type === "resolved");
    assertEquals(disk.closed, true);
    assertEquals(clock.timerCount, 0);
  });

  it("leaves nothing running if the group cannot start", async () => {
    const disk = new MemoryDisk();
    disk.fail = true;
    const clock = new ManualClock();
    const starting = watch(
      startSole(clock, new FakeNetwork(), disk),
    );
    await runUntil(clock, () => starting().type !== "pending");
    assertEquals(starting().type, "rejected");
    assertEquals(disk.closed, true);
  });
});
