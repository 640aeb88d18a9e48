import { describe, it } from "node:test";
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { EMPTY_CONF } from "../../src/core/types.ts";
import {
  entropicRandom,
  requestNumberBase,
  seededRandom,
} from "../../src/util/random.ts";
import { systemClock } from "../../src/util/clock.ts";
import { Ticker } from "../../src/util/timers.ts";
import { noop, Tasks } from "../../src/util/tasks.ts";
import { WritePipeline } from "../../src/host/engine/write_pipeline.ts";
import { MemoryDisk } from "./support/memory_disk.ts";
import { ManualClock } from "./support/manual_clock.ts";
import { microtasks } from "./support/world.ts";

function draw(random: () => number, count: number): number[] {
  return Array.from({ length: count }, random);
}

describe("seededRandom()", () => {
  it("gives equal numbers for equal seeds and different ones for similar seeds (H16)", () => {
    assertEquals(draw(seededRandom(7), 50), draw(seededRandom(7), 50));
    assertNotEquals(draw(seededRandom(7), 5), draw(seededRandom(8), 5));
    assertNotEquals(draw(seededRandom(7, 1), 5), draw(seededRandom(7, 2), 5));
  });

  it("is uniform in [0, 1)", () => {
    const random = seededRandom(1);
    const buckets = new Array<number>(10).fill(0);
    for (let count = 0; count < 100_000; count++) {
      const value = random();
      assert(value >= 0 && value < 1);
      const bucket = Math.floor(value * 10);
      buckets[bucket] = (buckets[bucket] ?? 0) + 1;
    }
    for (const count of buckets) assert(count > 9_500 && count < 10_500);
  });
});

describe("entropicRandom()", () => {
  it("gives different numbers for every member (H16)", () => {
    const draws = new Set(
      Array.from({ length: 20 }, () => draw(entropicRandom(), 4).join()),
    );
    assertEquals(draws.size, 20);
  });
});

describe("requestNumberBase()", () => {
  it("returns numbers that are far apart for different runs of a member (H96, H122)", () => {
    const draws = [0, 0.3, 0.3 + 2 ** -27, 1 - 2 ** -32];
    const bases = draws.map((value) =>
      requestNumberBase({ random: () => value })
    );
    for (const [at, base] of bases.entries()) {
      assert(Number.isSafeInteger(base + 2 ** 51));
      assert(at === 0 || base - (bases[at - 1] ?? 0) >= 2 ** 24);
    }
  });
});

describe("systemClock()", () => {
  it("runs scheduled callbacks in order, after all microtasks", async () => {
    const clock = systemClock();
    const order: string[] = [];
    const done = new Promise<void>((resolve) => {
      clock.schedule(() => order.push("first"));
      clock.schedule(() => {
        order.push("second");
        resolve();
      });
    });
    for (let count = 0; count < 10; count++) await Promise.resolve();
    order.push("microtasks");
    await done;
    assertEquals(order, ["microtasks", "first", "second"]);
  });

  it("fires timers once and in the order of their delays, and never fires cleared ones", async () => {
    const clock = systemClock();
    const fired: string[] = [];
    const timer = clock.setTimer(() => fired.push("cleared"), 1);
    clock.clearTimer(timer);
    clock.clearTimer(timer);
    await new Promise<void>((resolve) => {
      clock.setTimer(() => {
        fired.push("long");
        resolve();
      }, 20);
      clock.setTimer(() => fired.push("short"), 1);
    });
    assertEquals(fired, ["short", "long"]);
  });

  it("does not fire immediately for delays above 2^31 ms (H119)", async () => {
    const clock = systemClock();
    let fired = 0;
    const timer = clock.setTimer(() => fired++, 2 ** 40);
    await new Promise<void>((resolve) => clock.setTimer(resolve, 5));
    clock.clearTimer(timer);
    assertEquals(fired, 0);
  });
});

describe("Tasks", () => {
  it("passes every failure to its handler, and also waits for tasks that other tasks start (H125)", async () => {
    const tasks = new Tasks(noop);
    const seen: unknown[] = [];
    const second = async () => {
      await Promise.resolve();
      seen.push("second");
    };
    const first = async () => {
      await Promise.resolve();
      tasks.start(second(), () => {});
      throw new Error("first");
    };
    tasks.start(first(), (error) => seen.push(String(error)));
    assertEquals(tasks.size, 1);
    await tasks.idle();
    assertEquals(seen.map(String).sort(), ["Error: first", "second"]);
    assertEquals(tasks.size, 0);
  });
});

describe("Ticker", () => {
  function ticking(clock: ManualClock): { readonly ticks: number[] } {
    clock.random = () => 0.5;
    const ticks: number[] = [];
    const ticker = new Ticker({
      clock,
      tickMs: 50,
      phase: 0.5,
      onTick: () => ticks.push(clock.now()),
    });
    ticker.start();
    return { ticks };
  }

  it("keeps its interval even if timers fire late (H16)", () => {
    const clock = new ManualClock();
    const { ticks } = ticking(clock);
    for (let count = 0; count < 4; count++) {
      clock.skip(7);
      clock.fireNext(clock.now() + 50);
    }
    for (const at of ticks) assert((at - 25) % 50 <= 7);
    assertEquals(clock.timerCount, 1);
  });

  it("replaces all missed ticks with a single one, after the host has read the network (H116)", () => {
    const clock = new ManualClock();
    const { ticks } = ticking(clock);
    clock.fireNext(25);
    assertEquals(ticks, [25]);
    clock.skip(10_000);
    clock.fireNext(clock.now());
    // The first timer after the suspension causes no tick, so that the host can
    // read the network first.
    assertEquals(ticks, [25]);
    clock.fireNext(clock.now() + 1);
    assertEquals(ticks, [25, 10_026]);
    clock.fireNext(clock.now() + 50);
    assertEquals(ticks, [25, 10_026, 10_075]);
  });

  it("waits a whole interval after a late tick if it has no phase", () => {
    const clock = new ManualClock();
    const ticks: number[] = [];
    const onTick = () => ticks.push(clock.now());
    new Ticker({ clock, tickMs: 50, onTick }).start();
    clock.skip(99);
    while (clock.fireNext(200));
    assertEquals(ticks, [99, 149, 199]);
  });

  it("never ticks early, even if a timer fires early", () => {
    const clock = new ManualClock();
    const early = {
      now: () => clock.now(),
      setTimer: (callback: () => void, delayMs: number) =>
        clock.setTimer(callback, Math.ceil(delayMs / 2)),
      clearTimer: (timer: number) => clock.clearTimer(timer),
    };
    const ticks: number[] = [];
    new Ticker({
      clock: early,
      tickMs: 50,
      onTick: () => ticks.push(clock.now()),
    }).start();
    while (clock.now() < 150) clock.fireNext(150);
    assertEquals(ticks, [50, 100, 150]);
  });
});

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
    create: { node: 1, snapshot: { index: 0, term: 0, conf } },
    entries: [],
  };
  const empty = { group: 1, entries: [] };

  it("limits the commands only while several groups write, and allows more commands if the host has time left", async () => {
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
