import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { FakeFrame } from "../../../support/host/fake_network.ts";
import {
  addressOf,
  type TestGroup,
  TICK_MS,
  withGroup,
} from "../../../support/host/world.ts";

describe("an unreachable peer", () => {
  function stateOf(
    leader: TestGroup,
    member: number,
  ): string | null | undefined {
    return leader.status().members.find(({ id }) => id === member)?.state;
  }

  it("is probed after the transport has reported it as unreachable", () =>
    withGroup(3, async ({ world, leader }) => {
      const peer = leader.id % 3 + 1;
      await world.value(leader.propose("a"));
      await world.advance(200);
      assertEquals(stateOf(leader, peer), "replicate");
      world.network.isolate(addressOf(peer));
      world.network.peerState(addressOf(leader.id), addressOf(peer), {
        type: "unreachable",
        reason: "refused",
        refused: true,
      });
      await world.settle();
      assertEquals(stateOf(leader, peer), "probe");
    }));

  it("gets each entry once although its queue was full", () =>
    withGroup(3, async ({ world, leader }) => {
      const peer = leader.id % 3 + 1;
      await world.value(leader.propose("a"));
      await world.advance(200);
      const sent: number[] = [];
      const held: FakeFrame[] = [];
      // Heartbeats overtake the appends.
      world.network.drop = (frame) => {
        const appends = frame.envelopes.map(({ message }) => message)
          .filter((message) => message.type === "appendEntries");
        if (frame.to !== addressOf(peer) || appends.length === 0) return false;
        sent.push(
          ...appends.flatMap(({ entries }) => entries).map(({ index }) =>
            index
          ),
        );
        held.push(frame);
        return true;
      };
      await world.value(leader.propose("b".repeat(1 << 20)));
      world.network.full.add(addressOf(peer));
      await world.value(leader.propose("c"));
      world.network.full.clear();
      await world.advance(2 * TICK_MS);
      world.network.drop = () => false;
      for (const { from, to, envelopes } of held) {
        world.network.inject(from, to, envelopes);
      }
      await world.advance(500);
      const { lastIndex } = leader.status();
      assertEquals(sent, [lastIndex - 1, lastIndex]);
      assertEquals(
        leader.status().members.find(({ id }) => id === peer)?.matchIndex,
        lastIndex,
      );
    }));
});
