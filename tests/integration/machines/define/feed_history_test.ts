import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import { defineMachine, RaftError } from "../../../../mod.ts";
import { startTestCluster } from "../../../../src/testing/mod.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";

const COUNT = 50;

const newMachine = defineMachine({
  state: {},
  event: z.string(),
  commands: {
    emit: { run: (_state, _input, ctx) => ctx.emit("x".repeat(50_000)) },
  },
  queries: { cursor: (_state, _input, ctx) => ctx.cursor },
});

/** Emits events for five seconds, and counts those that survive a restart. */
async function countAfterRestart(snapshots: { entries?: number }) {
  await using cluster = await startTestCluster(newMachine, { snapshots });
  const leader = await cluster.leader();
  await leader.commands.emit();
  const after = await leader.queries.cursor();
  for (let i = 0; i < COUNT; i++) {
    await leader.commands.emit();
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  await cluster.stop(leader.id);
  const member = await cluster.restart(leader.id);
  let count = 0;
  for await (const _ of member.watch({ after })) if (++count === COUNT) break;
  return count;
}

describe("the feed of a small, busy state after a restart", () => {
  it("has lost its early events to a snapshot", () =>
    withVirtualTime(async () => {
      const error = await assertRejects(() => countAfterRestart({}), RaftError);
      assertEquals(error.code, "compacted");
    }));

  it("still has them if snapshots.entries is set", () =>
    withVirtualTime(async () => {
      assertEquals(await countAfterRestart({ entries: 100_000 }), COUNT);
    }));
});
