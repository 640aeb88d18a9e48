/** Large calls succeed, and every kind of work ends at the same limit everywhere. */
import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import * as z from "zod";
import {
  type CommandContext,
  defineMachine,
  Table,
} from "../../../../../mod.ts";
import { connect } from "../../../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";
import { newBlog } from "../../../../support/machines/define/blog.ts";
import {
  assertCode,
  Leader,
  withWallClock,
} from "../../../../support/machines/define/support.ts";

describe("a blog", () => {
  const longTimeout = { timeoutMs: 120_000 };
  const start = () =>
    startTestCluster(newBlog, { size: 1, limits: longTimeout });

  it("lists 5,000 comments, and deletes an article with as many favourites", async () => {
    await using cluster = await start();
    const member = cluster.member(1);
    await member.commands.write([0, 1]);
    await member.commands.react([0, 5_000]);
    const app = rpcApp(member, {
      expose: ["comments"],
      authorize: () => "ada",
    });
    const client = connect<typeof newBlog>("http://localhost", {
      fetch: async (...request) => await app.request(...request),
    });
    assertEquals((await client.queries.comments(0, longTimeout)).length, 5_000);
    assertEquals(await member.commands.deleteUser("ada"), 10_003);
  });

  it("deletes a user with 5,000 articles, and is warned of the limit", async () => {
    await using cluster = await start();
    const member = cluster.member(1);
    for (let at = 0; at < 5_000; at += 1_000) {
      await member.commands.write([at, at + 1_000]);
    }
    assertEquals(await member.commands.deleteUser("ada"), 15_000);
    assertEquals(
      member.problems().map(({ code, subject }) => [code, subject]),
      [["callNearLimit", "deleteUser"]],
    );
  });
});

describe("an endless loop fails after the same work, whether earlier writes are staged, applied or restored", () => {
  const key = z.tuple([z.int(), z.int()]);
  const row = z.object({ n: z.int() });
  const state = {
    count: 0,
    rows: new Table({ key, row, indexes: { byN: { on: [0, "n"] } } }),
  };
  type Step = (
    it: typeof state,
    n: number,
    ctx: CommandContext<unknown, number>,
  ) => unknown;
  const STEPS: Record<string, Step> = {
    "changes a field": (it) => it.count++,
    "reads rows": ({ rows }, n) => rows.get([n, 0]),
    "counts rows": ({ rows }, n) => rows.count({ prefix: [n] }),
    "skips rows": ({ rows }) => [...rows.keys({ offset: 499 })],
    "scans rows": ({ rows }) => [...rows.keys()],
    "inserts and deletes": (
      { rows },
      n,
    ) => (rows.set([n, 1], { n }), rows.delete([n, 1])),
    "deletes prefixes": (
      { rows },
      n,
    ) => (rows.set([n, 1], { n }), rows.deleteRange({ prefix: [n] })),
    "deletes other ranges": (
      { rows },
      n,
    ) => (rows.set([n, 1], { n }),
      rows.deleteRange({ from: [n, 0], to: [n, 2] })),
    "alternates writes and lookups": (
      { rows },
      n,
    ) => (rows.set([n, 0], { n: -1 }),
      [...rows.index("byN").values({ limit: 2 })]),
    "emits events": (_, n, ctx) => ctx.emit(n),
    "starts and cancels timers": (_, __, ctx) =>
      ctx.cancel(ctx.after(1, "fill")),
  };

  for (const [what, step] of Object.entries(STEPS)) {
    it(`if it ${what}`, () =>
      withWallClock(async () => {
        let count = 0;
        const newMachine = defineMachine({
          state,
          event: z.number(),
          commands: {
            fill: {
              run({ rows }) {
                for (let n = 0; n < 500; n++) rows.set([n, 0], { n });
              },
            },
            loop: {
              run(it, _, ctx) {
                for (count = 0; count < 1e6; count++) step(it, count, ctx);
              },
            },
          },
        });
        const leader = new Leader(newMachine);
        const measure = () => {
          assertCode(
            assertThrows(() => leader.call("loop")),
            "tooLarge",
            "rows",
          );
          return count;
        };
        leader.execute({ name: "fill" });
        const whileStaged = measure();
        leader.apply();
        assertEquals(measure(), whileStaged);
        await leader.restart(newMachine);
        assertEquals(measure(), whileStaged);
      }));
  }
});
