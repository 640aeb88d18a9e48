import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { EMPTY_CONF } from "../../../../src/core/types.ts";
import { noop, Tasks } from "../../../../src/util/tasks.ts";
import { WritePipeline } from "../../../../src/host/engine/write_pipeline.ts";
import { MemoryDisk } from "../../../support/host/memory_disk.ts";
import { ManualClock } from "../../../support/host/manual_clock.ts";
import { microtasks } from "../../../support/host/world.ts";

describe("WritePipeline", () => {
  async function pipeline(disk: MemoryDisk): Promise<{
    readonly writes: WritePipeline;
    readonly failures: unknown[];
  }> {
    const storage = disk.storage();
    await storage.open({ deployment: "tests" });
    const failures: unknown[] = [];
    const writes = new WritePipeline({
      clock: new ManualClock(),
      storage,
      tasks: new Tasks(noop),
      onFailure: (error) => failures.push(error),
    });
    return { writes, failures };
  }
  const conf = { ...EMPTY_CONF, voters: [1] };
  const create = {
    group: 1,
    create: { id: 1, snapshot: { index: 0, term: 0, conf } },
    entries: [],
  };
  const empty = { group: 1, entries: [] };

  it("limits commands only while several groups write, and raises the limit while ticks are on time", async () => {
    const { writes } = await pipeline(new MemoryDisk());
    const owner = { written: () => {} };
    const entries = [{ type: "noop", term: 1, index: 1 } as const];
    writes.add(owner, 1, { group: 1, entries }, { sync: true });
    assertEquals(writes.maxCommands, Infinity);
    writes.add(owner, 1, { group: 2, entries }, { sync: true });
    assertEquals(writes.maxCommands, 48);
    for (let tick = 0; tick < 100; tick++) writes.ticked(1);
    assertEquals(writes.maxCommands, 248);
    writes.ticked(20);
    assertEquals(writes.maxCommands, 124);
    for (let tick = 0; tick < 10; tick++) writes.ticked(20);
    assertEquals(writes.maxCommands, 48);
  });

  it("notifies the owner of each write in order, and only after the write is durable", async () => {
    const disk = new MemoryDisk();
    const { writes } = await pipeline(disk);
    const told: string[] = [];
    const a = { written: (number: number) => told.push(`a${number}`) };
    const b = { written: (number: number) => told.push(`b${number}`) };
    disk.hold = true;
    writes.add(a, 1, create, { sync: true });
    writes.flush();
    writes.add(a, 2, empty, { sync: false });
    writes.add(b, 1, empty, { sync: true });
    writes.flush();
    await microtasks();
    assertEquals(told, []);
    assertEquals(disk.writes.length, 1);
    disk.release();
    await microtasks();
    assertEquals(told, ["a1", "a2", "b1"]);
    writes.add(a, 3, empty, { sync: false });
    writes.flush();
    await microtasks();
    assertEquals(disk.writes.map(({ batch, sync }) => [batch.length, sync]), [
      [1, true],
      [2, true],
      [1, false],
    ]);
  });

  it("flushes a shared batch if any of its writes needs it", async () => {
    const disk = new MemoryDisk();
    const { writes } = await pipeline(disk);
    const owner = { written: noop };
    writes.add(owner, 1, create, { sync: true });
    writes.flush();
    await microtasks();
    for (let bits = 0; bits < 8; bits++) {
      for (const bit of [1, 2, 4]) {
        writes.add(owner, 1, empty, { sync: (bits & bit) !== 0 });
      }
      writes.flush();
      await microtasks();
      assertEquals(disk.writes.at(-1)?.sync, bits !== 0);
    }
  });

  it("divides a large batch into several writes", async () => {
    const disk = new MemoryDisk();
    const { writes } = await pipeline(disk);
    const told: (number | string)[] = [];
    const owner = { written: (number: number) => told.push(number) };
    disk.hold = true;
    writes.add(owner, 1, create, { sync: true });
    writes.flush();
    for (const index of [1, 2, 3]) {
      const data = new Uint8Array(9 << 20);
      const entries = [{ type: "command", term: 1, index, data } as const];
      writes.add(owner, 1 + index, { group: 1, entries }, { sync: true });
    }
    const barrier = writes.barrier().then(() => told.push("barrier"));
    disk.release();
    await barrier;
    writes.add(owner, 5, empty, { sync: false });
    writes.flush();
    await writes.barrier();
    assertEquals(told, [1, 2, 3, 4, "barrier", 5]);
    assertEquals(disk.writes.map(({ batch, sync }) => [batch.length, sync]), [
      [1, true],
      [2, true],
      [1, true],
      [1, false],
    ]);
  });

  it("never writes again after a failure, and resolves all barrier() calls (H44)", async () => {
    const disk = new MemoryDisk();
    const { writes, failures } = await pipeline(disk);
    const told: number[] = [];
    const owner = { written: (number: number) => told.push(number) };
    disk.hold = true;
    writes.add(owner, 1, create, { sync: true });
    writes.flush();
    writes.add(owner, 2, empty, { sync: true });
    const barriers = Promise.all([writes.barrier(), writes.barrier()]);
    disk.fail = true;
    disk.release();
    await barriers;
    disk.fail = false;
    writes.add(owner, 3, empty, { sync: true });
    writes.flush();
    await writes.barrier();
    await microtasks();
    assertEquals(told, []);
    assertEquals(failures.length, 1);
    assertEquals(disk.writes.length, 1);
  });
});
