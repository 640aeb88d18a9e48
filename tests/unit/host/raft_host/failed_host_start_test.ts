import { describe, it } from "node:test";
import { assert, assertEquals, assertInstanceOf } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { watch } from "../../../support/host/world.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";

function code(error: unknown): string {
  assertInstanceOf(error, RaftError);
  return error.code;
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

describe("RaftHost.start()", () => {
  it("closes the storage if the transport cannot start", async () => {
    const disk = new MemoryDisk();
    const transport = {
      ...new FakeNetwork().transport(),
      start: () =>
        Promise.reject(new RaftError("listenFailed", "The port is taken")),
    };
    const starting = watch(RaftHost.start({
      log: false,
      deployment: "tests",
      address: "only:1",
      storage: disk.storage(),
      transport,
      clock: new ManualClock(),
    }));
    await runUntil(new ManualClock(), () => starting().type !== "pending");
    const state = starting();
    assert(state.type === "rejected");
    assertEquals(code(state.error), "listenFailed");
    assertEquals(disk.closed, true);
  });
});
