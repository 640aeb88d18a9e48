/**
 * Symptom: a forwarded proposal took effect although its caller had received
 * `notAppended`.
 *
 * Cause: a transport may deliver a message twice. The leader refused the first
 * copy and accepted the second one later.
 *
 * Why no test found it: the simulator retries proposals, but treats the outcome
 * of a retried proposal as unknown.
 */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { addressOf, withGroup } from "../../../support/host/world.ts";

describe("a forwarded proposal that is delivered twice (H102, H104)", () => {
  it("is appended once", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const follower = members.find(({ id }) => id !== leader.id);
      assert(follower !== undefined);
      await world.value(follower.propose("once"));
      const to = addressOf(leader.id);
      const frame = world.network.sent.find((sent) =>
        sent.to === to &&
        sent.envelopes.some(({ message }) => message.type === "propose")
      );
      assert(frame !== undefined);
      const { lastIndex } = leader.status();
      world.network.inject(frame.from, to, frame.envelopes);
      await world.settle();
      assertEquals(leader.status().lastIndex, lastIndex);
      assertEquals(await world.value(leader.read(null)), ["once"]);
      await world.value(follower.propose("again"));
      assertEquals(await world.value(leader.read(null)), ["once", "again"]);
    }));
});
