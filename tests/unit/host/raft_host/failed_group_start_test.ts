/**
 * Symptom: the start of a new group failed. The next attempt stopped the
 * storage and all groups of the host with "Cannot write to storage".
 *
 * Cause: the first attempt had created the group in the storage before it
 * failed. The second attempt created it again, which the storage refused. The
 * host treats a refused write as a failed disk (H44).
 *
 * Why no test found it: the storage in the host's tests accepts every write.
 * The failed starts in these tests fail before the group is created.
 */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { systemClock } from "../../../../src/util/clock.ts";
import { RaftHost } from "../../../../src/host/raft_host.ts";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { FakeNetwork } from "../../../support/host/fake_network.ts";
import { Journal } from "../../../support/host/machines.ts";

describe("the start of a new group", () => {
  it("can be retried after a failure and does not affect other groups", async () => {
    const clock = systemClock();
    const host = await RaftHost.start({
      log: false,
      clock,
      deployment: "tests",
      address: "host-1:1",
      storage: new MemoryStorage(),
      transport: new FakeNetwork().transport(),
    });
    const members = [{ id: 1, address: "host-1:1" }];
    const start = (group: number) =>
      host.startGroup({ id: 1, members, machine: new Journal(), group });
    const other = await start(2);
    const works = clock.random;
    clock.random = () => {
      throw new Error("no entropy");
    };
    const failing = start(1);
    await assertRejects(() => failing, Error, "no entropy");
    clock.random = works;
    const group = await start(1);
    assertEquals((await group.propose("a")).result, 1);
    assertEquals(other.status().stopped, null);
    await host.stop();
  });
});
