import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { ConfChange, Entry } from "../../../../src/core/types.ts";
import {
  addressOf,
  collectEvents,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

/** Sends entries to member 1. The sender is member 2, the leader of term 3. */
async function append(
  world: World,
  entries: readonly Entry[],
  commitIndex: number,
): Promise<void> {
  world.network.inject(addressOf(2), addressOf(1), [{
    group: 1,
    message: {
      type: "appendEntries",
      from: 2,
      to: 1,
      term: 3,
      prevLogIndex: 0,
      prevLogTerm: 0,
      commitIndex,
      entries,
    },
  }]);
  await world.settle();
}

const ADD_FOURTH: ConfChange = {
  transition: "auto",
  steps: [{ type: "addLearner", id: 4, address: "fourth:1" }],
};

describe("an applied membership change", () => {
  it("takes effect, causes an event, is stored, and lets the new member send messages", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const collected = collectEvents(member);
      const fromFourth = {
        group: 1,
        message: {
          type: "readIndex",
          from: 4,
          to: 1,
          term: 0,
          context: 1,
        },
      } as const;
      const entry: Entry = {
        type: "confChange",
        term: 3,
        index: 1,
        change: ADD_FOURTH,
      };
      world.network.inject("fourth:1", addressOf(1), [fromFourth]);
      await append(world, [entry], 1);
      assertEquals(world.place(1).host.status().ignoredCount, 1);
      const { conf, members } = member.status();
      assertEquals(conf.learners, [4]);
      assertEquals(members.at(-1)?.address, "fourth:1");
      const last = collected.events.findLast(({ type }) =>
        type === "membership"
      );
      assertEquals(last, {
        type: "membership",
        conf,
        index: 1,
      });
      await world.advance(200);
      const stored = await world.value(world.place(1).disk.stored());
      assertEquals(stored?.conf, { index: 1, conf });
      world.network.inject("fourth:1", addressOf(1), [fromFourth]);
      await world.settle();
      assertEquals(world.place(1).host.status().ignoredCount, 1);
      assert(member.status().members.at(-1)?.lastContactMs !== null);
      collected.stop();
    }));

  it("is not required before following a newly added leader (thesis §4.1)", () =>
    withWorld(3, async (world) => {
      const member = await world.member(1);
      const type = "heartbeat";
      const header = { from: 4, to: 1, term: 3, commitIndex: 0 };
      world.network.inject("fourth:1", addressOf(1), [{
        group: 1,
        message: { type, ...header, round: 0, sentAt: 0 },
      }]);
      await world.settle();
      assertEquals(world.place(1).host.status().ignoredCount, 0);
      assertEquals(member.status().leader, 4);
    }));

  it("takes effect again when the log is replayed", () =>
    withWorld(3, async (world) => {
      const entry: Entry = {
        type: "confChange",
        term: 3,
        index: 1,
        change: ADD_FOURTH,
      };
      await world.member(1);
      await append(world, [entry], 1);
      await world.advance(200);
      const again = await world.restart(1);
      await world.settle();
      assertEquals(again.status().conf.learners, [4]);
    }));
});
