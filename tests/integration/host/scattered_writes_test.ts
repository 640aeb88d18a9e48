import { describe, it } from "node:test";
import { assert } from "@std/assert";
import { type TestGroup, withWorld } from "../../support/host/world.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";

describe("writes that are scattered over many groups", () => {
  it("take at most eight messages each", () =>
    withWorld(3, async (world) => {
      const { clock, network } = world;
      const members: TestGroup[] = [];
      for (let group = 1; group <= 100; group++) {
        const tuning = { quiesceTicks: 20 };
        members.push(...await world.group({ group, tuning }));
      }
      await world.advance(4_000);
      const draw = drawFrom(1);
      const arrivals = new Map<string, number>();
      // Each link keeps the order of its frames.
      network.drop = (frame) => {
        const link = `${frame.from} ${frame.to}`;
        const at = Math.max(
          arrivals.get(link) ?? 0,
          clock.now() + 1 + draw(20),
        );
        arrivals.set(link, at);
        clock.setTimer(() => network.deliverFrame(frame), at - clock.now());
        return true;
      };
      network.sent.length = 0;
      let writeCount = 0;
      const callers = Array.from({ length: 63 }, async () => {
        while (writeCount < 3_000) {
          writeCount++;
          await present(members[draw(members.length)]).propose("a");
        }
      });
      await world.value(Promise.all(callers));
      const { length } = network.sent.flatMap(({ envelopes }) => envelopes);
      assert(length <= 8 * writeCount, `${length / writeCount} messages`);
    }));
});
