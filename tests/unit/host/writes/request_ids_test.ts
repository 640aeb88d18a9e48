import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import {
  addressOf,
  withGroup,
  type World,
} from "../../../support/host/world.ts";

/**
 * Returns the request numbers that member `id` has used so far: the contexts of
 * its reads and the request ids of its proposals.
 */
function usedRequestIds(world: World, id: number): number[] {
  return world.network.sent
    .filter(({ from }) => from === addressOf(id))
    .flatMap(({ envelopes }) => envelopes.map(({ message }) => message))
    .flatMap((message) => {
      if (message.type === "readIndex") return [message.context];
      return message.type === "propose" ? [message.requestId] : [];
    });
}

describe("a restarted member", () => {
  it("does not reuse a request number (H96)", () =>
    withGroup(3, async ({ world, members, leader }) => {
      const id = leader.id === 2 ? 3 : 2;
      const follower = members[id - 1];
      assert(follower !== undefined);
      await world.value(follower.read(null));
      await world.value(follower.propose("first"));
      const before = usedRequestIds(world, id);
      const again = await world.restart(id);
      await world.value(again.ready);
      await world.value(again.read(null));
      await world.value(again.propose("second"));
      const after = usedRequestIds(world, id).slice(before.length);
      assert(before.length >= 2 && after.length >= 2);
      assertEquals(after.filter((name) => before.includes(name)), []);
    }));
});
