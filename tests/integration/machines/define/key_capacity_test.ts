/** Checks the capacity for idempotency keys that the guide promises. */
import { it } from "node:test";
import { assertAlmostEquals, assertEquals, assertThrows } from "@std/assert";
import { defineMachine } from "../../../../mod.ts";
import { defaultQuota } from "../../../../src/host/limits/state_memory.ts";
import {
  assertCode,
  hooksOf,
  Leader,
  withWallClock,
} from "../../../support/machines/define/support.ts";

/** Dividing both the quota and the rate by this saves 300,000 calls. */
const SCALE = 30;
const QUOTA = defaultQuota({ process: 2 * 2 ** 30, heap: 2 ** 30 }, 1) / SCALE;
const UUID = "0b0e7c1e-52f4-4f0b-9d53-6a1f3c8e2d77";

const newShop = defineMachine({
  state: {},
  commands: { order: { run: () => UUID } },
});

it("A server of 2 GiB sustains 30 keyed calls per second from one caller", () =>
  withWallClock((clock) => {
    const leader = new Leader(newShop);
    const { limitState, stateBytes } = hooksOf(leader.machine);
    limitState((scale) => scale * QUOTA, () => QUOTA);
    /** Returns the peak size of the state. */
    const runForAnHour = (perSecond: number) => {
      let peak = 0;
      for (let left = 3_600 * perSecond / SCALE; left > 0; left--) {
        clock.now += Math.round(1_000 * SCALE / perSecond);
        const idempotencyKey = `${clock.now}`;
        leader.execute({ name: "order", caller: UUID, idempotencyKey });
        leader.apply();
        peak = Math.max(peak, stateBytes());
        leader.runAllDue();
      }
      return peak;
    };
    runForAnHour(30);
    // A state that has stopped growing can go on indefinitely.
    assertEquals(runForAnHour(30), runForAnHour(30));

    const stated = /([\d.]+) from one caller/.exec(leader.problems.join());
    assertAlmostEquals(Number(stated?.[1]) * SCALE, 30, 1);
    assertCode(assertThrows(() => runForAnHour(33)), "tooManyKeys");
  }));
