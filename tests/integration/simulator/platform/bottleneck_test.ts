import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { newBottlenecks } from "../../../support/simulator/bottleneck.ts";
import { newTime } from "../../../support/simulator/fixtures.ts";

describe("A simulated bottleneck", () => {
  it("shares its bandwidth in one direction, and delays a small flow by about one queue", async () => {
    const time = newTime();
    const bottleneckOf = newBottlenecks(time, {
      bytesPerMs: 1_000,
      queueMs: 100,
    });
    const send = (from: number, to: number, unsentBytes: number) => {
      const flow = {
        unsentBytes,
        doneAt: 0,
        sent(bytes: number, delayMs: number) {
          flow.unsentBytes -= bytes;
          flow.doneAt = time.now + delayMs;
        },
      };
      bottleneckOf({ from, to }).send(flow);
      return flow;
    };
    const flows = [send(1, 2, 1_000_000), send(1, 2, 1_000), send(2, 1, 1_000)];
    await time.runUntil(2_000);
    assertEquals(flows.map(({ doneAt }) => doneAt), [1_001, 121, 1]);
  });
});
