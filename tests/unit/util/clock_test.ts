import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { SystemClock, systemClock } from "../../../src/util/clock.ts";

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

  it("forgets a callback that the runtime has refused", async () => {
    let isFull = true;
    const take = (callback: () => void) => {
      if (isFull) throw new Error("too many timers");
      return setTimeout(callback);
    };
    const clock = new SystemClock({
      Date,
      performance,
      clearTimeout: (timer) => clearTimeout(timer),
      setTimeout: take,
      setImmediate: take,
    });
    const first = await new Promise((resolve) => {
      assertThrows(() => clock.schedule(() => resolve("refused")));
      isFull = false;
      clock.schedule(() => resolve("accepted"));
    });
    assertEquals(first, "accepted");
  });

  it("interrupts a busy loop of awaits with timers, which only Deno needs", async () => {
    let now = 0;
    let timerCount = 0;
    const clock = new SystemClock({
      Date,
      performance: { now: () => now },
      clearTimeout,
      setImmediate: (callback) => setTimeout(callback),
      setTimeout(callback) {
        timerCount++;
        return setTimeout(callback);
      },
    });
    const pause = async () =>
      await new Promise<void>((it) => clock.schedule(it));
    for (; now <= 30; now += 10) await pause();
    // Being idle ends the burst.
    await new Promise((it) => setTimeout(it));
    await pause();
    assertEquals(timerCount, "Deno" in globalThis ? 3 : 0);
  });
});
