/** Follows the advice on live lists in docs/guides/live-queries.md. */
import { it } from "node:test";
import assert from "node:assert/strict";
import { defineMachine, Table } from "@balsa/raft";
import { startTestCluster } from "@balsa/raft/testing";
import * as z from "zod";

it("a live list with a higher limit shows each row once", async () => {
  const newBoard = defineMachine({
    state: { posts: new Table({ key: z.int(), row: z.string() }) },
    commands: {
      post: {
        input: z.string(),
        run: ({ posts }, text, { id }) => posts.set(id, text),
      },
    },
    queries: {
      newest: {
        input: z.int().min(1).max(500),
        run({ posts }, limit) {
          const { entries, next } = posts.page({ reverse: true, limit });
          const texts = entries.map(([, text]) => text);
          return { texts, hasMore: next !== undefined };
        },
      },
    },
  });

  await using cluster = await startTestCluster(newBoard);
  const { commands, live } = cluster.member(1);
  for (const text of "123456") await commands.post(text);

  let list = live.newest(3)[Symbol.asyncIterator]();
  async function assertShows(texts: string, hasMore: boolean) {
    assert.deepEqual((await list.next()).value, { texts: [...texts], hasMore });
  }
  await assertShows("654", true);

  // The user clicks "Show more".
  await list.return?.();
  list = live.newest(6)[Symbol.asyncIterator]();
  await assertShows("654321", false);

  await commands.post("7");
  await cluster.advance(100);
  await assertShows("765432", true);
  await list.return?.();
});
