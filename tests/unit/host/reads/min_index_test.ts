import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { assertMentions } from "../../../support/messages.ts";
import { codeAndOutcome, isolate } from "../../../support/host/outcomes.ts";
import {
  watch,
  withGroup,
  withWorld,
  write,
} from "../../../support/host/world.ts";

describe("a read with minIndex", () => {
  it("waits on a follower until the write of another member has arrived", () =>
    withGroup(3, async ({ follower, leader, world }) => {
      isolate(world, follower);
      const { index: minIndex } = await world.value(leader.propose("a"));
      const consistency = "stale";
      const read = watch(follower.read(null, { consistency, minIndex }));
      assertEquals(await world.value(follower.read(null, { consistency })), []);
      assertEquals(read().type, "pending");
      world.network.heal();
      assertEquals(await world.value(read), ["a"]);
    }));

  for (const consistency of ["linearizable", "lease", "stale"] as const) {
    it(`is answered once that index is applied, with consistency ${consistency}`, () =>
      withWorld(3, async (world) => {
        const { leader } = await world.ledGroup({
          tuning: { leaseReads: true },
        });
        const { index } = await world.value(leader.propose("a"));
        const reads = [2, 0, 1].map((ahead) =>
          leader.read(null, { consistency, minIndex: index + ahead })
        );
        for (const line of ["b", "c"]) {
          await world.advance(200);
          await write(world, leader, [line]);
        }
        const answers = await world.value(Promise.all(reads));
        assertEquals(answers.map((lines) => lines.join("")), [
          "abc",
          "a",
          "ab",
        ]);
      }));
  }

  it("rejects on timeout or abort, even in an idle group", () =>
    withWorld(3, async (world) => {
      const { follower } = await world.ledGroup({
        tuning: { quiesceTicks: 20 },
      });
      await world.until("the group is idle", () => follower.status().quiesced);
      const options = { consistency: "stale", minIndex: 999 } as const;
      const controller = new AbortController();
      const { signal } = controller;
      const aborted = watch(follower.read(null, { ...options, signal }));
      controller.abort("enough");
      assertEquals(await world.error(aborted), "enough");
      const error = await world.error(
        follower.read(null, { ...options, timeoutMs: 3_000 }),
      );
      assertEquals(codeAndOutcome(error)[0], "timeout");
      assertMentions(String(error), "minIndex", "999");
      assertEquals(follower.pendingCount, 0);
    }));

  it("is refused if the value is not a log index", () =>
    withGroup(1, async ({ leader }) => {
      for (const minIndex of [-1, 0.5, NaN, Infinity, ...JSON.parse('["1"]')]) {
        const read = () => leader.read(null, { minIndex });
        const type = typeof minIndex === "number" ? RangeError : TypeError;
        await assertRejects(read, type, "minIndex");
      }
    }));
});
