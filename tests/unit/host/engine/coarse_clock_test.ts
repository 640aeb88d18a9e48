import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { systemClock } from "../../../../src/util/clock.ts";
import type { DueCommands } from "../../../../src/contracts/state_machine.ts";
import { Journal } from "../../../support/host/machines.ts";
import { withWorld, type World } from "../../../support/host/world.ts";

/** A timer loop that does not advance the time fails after this many timers. */
const MAX_TIMERS = 1_000;

/**
 * Gives the clock the rules of Cloudflare Workers: it drops the fraction of a
 * delay, and a callback sees exactly its planned time. Returns a function that
 * counts the timers.
 */
function roundDelaysDown({ clock }: World): () => number {
  const setTimer = clock.setTimer.bind(clock);
  let count = 0;
  clock.setTimer = (callback, delayMs) =>
    // Slow an endless loop down, so that the test ends and reports the count.
    setTimer(callback, ++count > MAX_TIMERS ? 50 : Math.floor(delayMs));
  return () => count;
}

/** Proposes "late" at a time that is not a whole millisecond. */
class Alarm extends Journal {
  #at: number | undefined;

  dueCommands(now: number): DueCommands<string> {
    this.#at ??= now + 100.5;
    if (now < this.#at) return { commands: [], nextAt: this.#at };
    return { commands: this.lines.length === 0 ? ["late"] : [] };
  }
}

describe("a clock that rounds delays down to whole milliseconds", () => {
  it("lets three members commit a write within 200 timers", () =>
    withWorld(3, async (world) => {
      const timerCount = roundDelaysDown(world);
      const { leader } = await world.ledGroup();
      await world.value(leader.propose("a"));
      assert(timerCount() <= 200, `${timerCount()} timers`);
    }));

  it("still fires at a fractional `nextAt`", () =>
    withWorld(1, async (world) => {
      const timerCount = roundDelaysDown(world);
      const machine = new Alarm();
      await world.member(1, machine);
      await world.until("the alarm fired", () => machine.lines.length > 0);
      assert(timerCount() <= 200, `${timerCount()} timers`);
    }));

  it("gets only whole delays from the system clock", () => {
    const delays: unknown[] = [];
    const original = setTimeout;
    Reflect.set(globalThis, "setTimeout", (_: unknown, ms: unknown) => {
      delays.push(ms);
    });
    try {
      const clock = systemClock();
      clock.setTimer(() => {}, 0.25);
      clock.setTimer(() => {}, 7);
    } finally {
      Reflect.set(globalThis, "setTimeout", original);
    }
    assertEquals(delays, [1, 7]);
  });
});
