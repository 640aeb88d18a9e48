import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine } from "../../../../mod.ts";
import {
  MAX_RESUMED_PER_TURN,
  TURN_MS,
} from "../../../../src/host/limits/turn_budget.ts";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import { KvMachine } from "../../../../src/machines/kv/mod.ts";
import { FeedReader } from "../../../support/host/feeds.ts";
import { Journal } from "../../../support/host/machines.ts";
import { busiestTurn } from "../../../support/host/turns.ts";
import {
  memberAt,
  withWorld,
  type World,
  write,
} from "../../../support/host/world.ts";
import { withTrio } from "../../../support/machines/define/support.ts";
import { present } from "../../../support/present.ts";

const READERS = 300;
const WRITES = 10;
const HANDLER_MS = 0.25;

async function startKv(world: World) {
  const machine = new KvMachine();
  const member = await world.value(
    world.place(1).host
      .startGroup({ group: 1, id: 1, members: [memberAt(1)], machine }),
  );
  await world.value(member.ready);
  return { machine, member };
}

type Kv = Awaited<ReturnType<typeof startKv>>;

const SOURCES: Record<string, (kv: Kv) => AsyncIterable<unknown>> = {
  "member.watch": ({ member }) => member.watch(),
  "KvMachine.watch": ({ machine }) => machine.watch(),
  async *"KvMachine.changed"({ machine }) {
    yield await machine.changed();
  },
};

describe("many readers in the member's thread (H110)", () => {
  for (const [name, open] of Object.entries(SOURCES)) {
    it(`take turns with Raft: ${name}`, () =>
      withWorld(1, async (world) => {
        const kv = await startKv(world);
        const wanted = name === "KvMachine.changed" ? 1 : WRITES;
        let [spentMs, doneCount] = [0, 0];
        const follow = async () => {
          let count = 0;
          for await (const _ of open(kv)) {
            world.clock.skip(HANDLER_MS);
            spentMs += HANDLER_MS;
            if (++count === wanted) break;
          }
          doneCount++;
        };
        for (let n = 0; n < READERS; n++) void follow();
        await world.settle();
        const put = { type: "put", key: "a", value: Uint8Array.of(1) } as const;
        void kv.member.proposeAll(Array(WRITES).fill(put));
        const longestMs = await busiestTurn(
          world,
          () => spentMs,
          () => doneCount === READERS,
        );
        const limitMs = TURN_MS + MAX_RESUMED_PER_TURN * HANDLER_MS;
        assert(longestMs <= limitMs, `A turn took ${longestMs} ms`);
      }));
  }

  it("get a large value of a KvMachine one at a time", () =>
    withWorld(1, async (world) => {
      const { machine, member } = await startKv(world);
      let count = 0;
      const watches = Array.from({ length: 5 }, () => machine.watch());
      for (const watch of watches) void watch.next().then(() => count++);
      await world.settle();
      const value = new Uint8Array(1 << 20);
      void member.propose({ type: "put", key: "a", value });
      assertEquals(await busiestTurn(world, () => count, () => count === 5), 1);
    }));

  it("decode a large entry once, and still get copies of their own", () => {
    const newMachine = defineMachine({
      state: {},
      event: z.object({ text: z.string(), bytes: z.instanceof(Uint8Array) }),
      commands: {
        publish: {
          run: (_, __, ctx) =>
            ctx.emit({ text: "x".repeat(1e5), bytes: Uint8Array.of(1) }),
        },
      },
    });
    return withTrio(newMachine, async ({ leader, world }) => {
      const { runner } = present(LocalGroup.memberOf(leader));
      const eventsIn = runner.eventsIn.bind(runner);
      let count = 0;
      runner.eventsIn = (...args) => (count++, eventsIn(...args));
      const reads = Array.from({ length: READERS }, async () => {
        for await (const { event } of leader.watch()) {
          const seen = `${event.text.length} ${event.bytes}`;
          event.text = "";
          event.bytes.fill(0);
          return seen;
        }
      });
      await world.value(leader.commands.publish());
      const seen = new Set(await world.value(Promise.all(reads)));
      assertEquals([[...seen], count], [["100000 1"], 1]);
    });
  });

  it("sleep through entries without events", () =>
    withWorld(1, async (world) => {
      const machine = Object.assign(new Journal(), { eventsOf: () => [] });
      const { leader } = await world.ledGroup({ machines: [machine] });
      const reader = new FeedReader(leader.watch());
      await write(world, leader, ["a"]);
      const { budget } = present(LocalGroup.memberOf(leader)).feed;
      const { resume } = budget;
      let count = 0;
      budget.resume = (work) => (count++, resume(work));
      await write(world, leader, ["b"]);
      assertEquals([count, reader.state], [0, "open"]);
    }));
});
