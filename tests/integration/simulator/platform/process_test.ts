import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RawNode } from "../../../../src/core/raw_node.ts";
import { SimRandom } from "../../../../src/simulator/mod.ts";
import { SimClock } from "../../../../src/simulator/platform/process.ts";
import { newProcess, newTime } from "../../../support/simulator/fixtures.ts";
import { runBuiltin } from "../../../support/simulator/run_builtin.ts";

describe("SimProcess", () => {
  it("keeps the order of scheduled callbacks", async () => {
    const time = newTime();
    const process = newProcess(time, { turnMs: 50 });
    const turns: number[] = [];
    for (let turn = 0; turn < 20; turn++) {
      process.schedule(() => turns.push(turn));
    }
    assertEquals(turns, [], "a callback ran synchronously");
    await time.runUntil(50);
    assertEquals(turns, Array.from({ length: 20 }, (_, turn) => turn));
  });

  it("can fire timers late but never early, measured by its own clock (H119)", async () => {
    for (const rate of [0.9, 1, 1.1]) {
      const time = newTime();
      const clock = new SimClock(rate);
      const process = newProcess(time, { clock, jitterMs: 30 });
      const random = new SimRandom(rate * 1000);
      const lateness: number[] = [];
      for (let i = 0; i < 100; i++) {
        const dueAt = process.now() + random.below(500) / 10;
        process.setTimer(
          () => lateness.push(process.now() - dueAt),
          dueAt - process.now(),
        );
        await time.runUntil(time.now + random.below(20));
      }
      await time.runUntil(time.now + 200);
      assertEquals(lateness.length, 100);
      assert(Math.min(...lateness) >= 0, `${Math.min(...lateness)} ms`);
      assert(Math.max(...lateness) > 10, "no timer is late");
    }
  });

  it("can round delays down and fire timers at exactly their planned time (H119)", async () => {
    const time = newTime();
    const process = newProcess(time, { jitterMs: 30, roundsDown: true });
    const times: number[] = [];
    for (const delayMs of [0.9, 7, 20.5]) {
      process.setTimer(() => times.push(process.now()), delayMs);
    }
    await time.runUntil(100);
    assertEquals(times, [0, 7, 20]);
  });

  it("does not fire cleared timers", async () => {
    const time = newTime();
    const process = newProcess(time);
    const fired: string[] = [];
    process.clearTimer(process.setTimer(() => fired.push("cleared"), 5));
    const timer = process.setTimer(() => fired.push("kept"), 5);
    await time.runUntil(100);
    process.clearTimer(timer);
    assertEquals(fired, ["kept"]);
  });

  it("pauses its timers while the server is suspended (H117)", async () => {
    const time = newTime();
    const clock = new SimClock(1);
    const process = newProcess(time, { clock });
    const fired: number[] = [];
    process.setTimer(() => fired.push(time.now), 100);
    await time.runUntil(50);
    process.stop();
    clock.suspend(time.now);
    await time.runUntil(1_000);
    clock.wake(time.now);
    process.resume();
    await time.runUntil(2_000);
    assertEquals(fired, [1_050]);
  });

  it("runs all deferred callbacks when it resumes", async () => {
    const orders = new Set<string>();
    for (let seed = 0; seed < 20; seed++) {
      const time = newTime();
      const process = newProcess(time, { random: new SimRandom(seed) });
      const seen: string[] = [];
      process.setTimer(() => seen.push("timer"), 10);
      process.stop();
      process.enter(() => seen.push("message 1"));
      process.enter(() => seen.push("message 2"));
      await time.runUntil(500);
      assertEquals(seen, []);
      assertEquals(process.resume(), true);
      await time.runUntil(500);
      orders.add(seen.join());
      assertEquals(process.resume(), false, "no callback was deferred");
    }
    // Runtimes differ in whether timers or I/O callbacks run first (H116).
    assertEquals([...orders].sort(), [
      "message 1,message 2,timer",
      "timer,message 1,message 2",
    ]);
  });

  it("runs no callbacks after it was killed", async () => {
    const time = newTime();
    const process = newProcess(time);
    const seen: string[] = [];
    const note = (what: string) => () => void seen.push(what);
    const later = new Promise<void>((resolve) => {
      time.later(10, { type: "answer" }, resolve);
    });
    process.setTimer(note("timer"), 10);
    process.schedule(note("turn"));
    process.outside(later).then(note("answer"));
    process.outside(later.then(() => Promise.reject(new Error("no"))))
      .catch(note("refusal"));
    process.kill();
    process.enter(note("message"));
    process.run(() => Promise.resolve()).then(note("work"));
    await time.runUntil(100);
    assertEquals(seen, []);
    assertEquals([process.isOver, process.isStopped], [true, false]);
  });
});

describe("SimClock", () => {
  it("runs at its own rate", () => {
    assertEquals(new SimClock(1).mono(1_000), 1_000);
    assertEquals(new SimClock(0.9).mono(1_000), 900);
    assertEquals(new SimClock(1.1).wall(1_000), 1_100);
  });

  it("stops its monotonic clock but not its wall clock while the server is suspended (H117)", () => {
    const clock = new SimClock(1);
    clock.suspend(1_000);
    assertEquals(clock.mono(5_000), 1_000);
    assertEquals(clock.wall(5_000), 5_000);
    clock.wake(5_000);
    assertEquals(clock.mono(5_500), 1_500);
    assertEquals(clock.wall(5_500), 5_500);
  });

  it("steps the wall clock without changing the monotonic clock (H118)", () => {
    const clock = new SimClock(1);
    clock.step(-700);
    assertEquals([clock.wall(1_000), clock.mono(1_000)], [300, 1_000]);
  });

  it("keeps mono() monotonic, with toVirtualTime() as its inverse", () => {
    const random = new SimRandom(1);
    for (const rate of [0.9, 0.999, 1, 1.001, 1.1]) {
      const clock = new SimClock(rate);
      let now = 0;
      let last = 0;
      for (let i = 0; i < 500; i++) {
        now += random.below(40);
        if (random.chance(0.05)) clock.suspend(now);
        if (random.chance(0.1)) clock.wake(now);
        const mono = clock.mono(now);
        assert(mono >= last);
        last = mono;
      }
      clock.wake(now);
      const wanted = clock.mono(now) + 17;
      const time = clock.toVirtualTime(wanted, now);
      assert(clock.mono(time) >= wanted && clock.mono(time - 1) < wanted);
    }
  });
});

describe("Ticks of a simulated host", () => {
  it("follow the rate of the host's own clock (H118)", async () => {
    const rates = [0.9, 1, 1.1];
    const counts = [0, 0, 0];
    class Counted extends RawNode {
      override tick(now: number): void {
        counts[this.id - 1] = (counts[this.id - 1] ?? 0) + 1;
        super.tick(now);
      }
    }
    const { failure } = await runBuiltin({
      seed: 3,
      overrides: {
        members: 3,
        groups: 1,
        ticks: 400,
        tail: "all",
        core: { quiesceTicks: 0 },
        clock: { tickMs: 50, jitterMs: 0, rates },
        faults: { kinds: ["clog"] },
        protocol: { kinds: [] },
      },
      hooks: { createCore: (options) => new Counted(options) },
    });
    assertEquals(failure, undefined);
    const [slow = 0, exact = 0, fast = 0] = counts;
    assert(slow < exact && exact < fast, `${counts}`);
    assert(Math.abs(fast / slow - 1.1 / 0.9) < 0.02, `${counts}`);
  });
});
