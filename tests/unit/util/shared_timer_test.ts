import { it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as fc from "fast-check";
import type { TimerClock } from "../../../src/util/clock.ts";
import { SharedTimer } from "../../../src/util/shared_timer.ts";
import { ManualClock } from "../../support/host/manual_clock.ts";

const steps = fc.array(
  fc.record({
    type: fc.constantFrom("set", "set", "nest", "clear", "wait", "stall"),
    n: fc.nat(20),
  }),
  { size: "medium" },
);

it("fires like separate timers, and holds one only while any is pending", async () => {
  await fc.assert(
    fc.property(steps, (steps) => {
      const [own, platform] = [new ManualClock(), new ManualClock()];
      const runs = [own, new SharedTimer(platform)].map((clock: TimerClock) => {
        const fired: [number, number][] = [];
        const timers: number[] = [];
        const set = (ms: number, isNested: boolean) => {
          const at = timers.length;
          timers.push(clock.setTimer(() => {
            fired.push([at, clock.now()]);
            if (isNested) set(ms, false);
          }, ms));
        };
        return { clock, fired, set, timers };
      });
      for (const { n, type } of [...steps, { type: "wait", n: 100 }]) {
        for (const { clock, set, timers } of runs) {
          if (type === "clear") clock.clearTimer(timers[n] ?? 0);
          if (type === "set" || type === "nest") set(n, type === "nest");
        }
        for (const clock of [own, platform]) {
          if (type === "stall") clock.skip(n);
          const limit = clock.now() + n;
          while (type === "wait" && clock.fireNext(limit));
        }
        assertEquals(platform.timerCount, Math.min(own.timerCount, 1));
      }
      assertEquals(runs[1]?.fired, runs[0]?.fired);
      assert(platform.timerCount === 0);
    }),
    { seed: 1 },
  );
});
