/** Only a crash counts toward the quarantine of a timer. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine } from "../../../../../mod.ts";
import {
  readAttempts,
  scheduledTimers,
} from "../../../../../src/machines/define/timers/timer_table.ts";
import type { Store } from "../../../../../src/machines/define/store/store.ts";
import { withTrio } from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";
import { Random } from "../../../../support/random.ts";

const newBell = defineMachine({
  state: { rings: 0 },
  commands: {
    set: {
      input: z.object({ count: z.int(), ms: z.int() }),
      run(_, { count, ms }, ctx) {
        for (let at = 0; at < count; at++) ctx.after(ms, "ring");
      },
    },
    ring: { run: (state) => state.rings++ },
  },
  queries: { rings: (state) => state.rings },
});

/** Returns the most crashes that any timer has been blamed for. */
function countBlames(store: Store) {
  const counts = [...scheduledTimers(store)]
    .map(({ id }) => readAttempts(store, id).count - 1);
  return Math.max(0, ...counts);
}

describe("a leader that leaves on purpose", () => {
  for (const [seed, count] of [[1, 1], [2, 5], [3, 200]] as const) {
    it(`counts as a crash for none of ${count} due timers`, () =>
      withTrio(newBell, async ({ trio, world }) => {
        const random = new Random(seed);
        const findLeader = () =>
          trio.members.find((it) => it.status().role === "leader");
        const rings = () => world.value(present(findLeader()).queries.rings());
        await world.value(
          present(findLeader()).commands.set({ count, ms: 100 }),
        );
        // The timers become due without a leader, so they are suspects.
        const { id } = present(findLeader());
        await trio.crash(id);
        await trio.restart(id, newBell);
        let blames = 0;
        world.network.drop = (frame) => {
          world.clock.setTimer(() => world.network.deliverFrame(frame), 20);
          const leader = findLeader();
          if (leader) blames += countBlames(trio.storeOf(leader.id));
          return true;
        };
        for (let round = 0; round < 12; round++) {
          await world.until("there is a leader", () => !!findLeader());
          const leader = present(findLeader());
          let steps = random.below(4);
          await world.until("some steps have passed", () => steps-- <= 0);
          const other = present(trio.members.find((it) => it !== leader));
          const asked = [leader, other][random.below(3)];
          if (asked) await world.value(asked.transferLeadership(other.id));
          else await world.value(leader.stop());
          if (!asked) await trio.start(leader.id, newBell);
        }
        await world.advance(2_000);
        assertEquals([await rings(), blames], [count, 0]);
      }));
  }

  it("goes on firing timers if its transfer fails", () =>
    withTrio(newBell, async ({ leader, trio, world }) => {
      await world.value(leader.commands.set({ count: 200, ms: 100 }));
      await trio.crash(leader.id);
      const { leader: next } = await trio.roles();
      const failure = await world.value(
        next.transferLeadership(leader.id).catch((error) => error),
      );
      assert(failure instanceof Error);
      await world.advance(500);
      assertEquals(await world.value(next.queries.rings()), 200);
    }));
});
