import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { sleep, Ticker } from "../../../src/util/timers.ts";
import { ManualClock } from "../../support/host/manual_clock.ts";

describe("sleep()", () => {
  it("resolves after the given delay", async () => {
    const clock = new ManualClock();
    const slept = sleep(30, { clock });
    assertEquals([clock.fireNext(29), clock.fireNext(30)], [false, true]);
    await slept;
  });

  it("resolves early and leaves no timer if its signal aborts", async () => {
    const clock = new ManualClock();
    const controller = new AbortController();
    const options = { clock, signal: controller.signal };
    const before = sleep(30, options);
    controller.abort();
    await Promise.all([before, sleep(30, options)]);
    assertEquals(clock.timerCount, 0);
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

  it("coalesces missed ticks into one, which runs after pending network I/O (H116)", () => {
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

  it("waits a full interval after a late tick unless `phase` is set", () => {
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
