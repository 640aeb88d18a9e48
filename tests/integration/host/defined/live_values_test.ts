/** Tests that a live query yields what the same query would return now. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import { defineMachine, RaftError } from "@balsa/raft";
import { startTestCluster } from "@balsa/raft/testing";
import * as z from "zod";
import { Consumer } from "../../../support/rpc/inbox.ts";
import { until } from "../../../support/waiting.ts";

const newBoard = defineMachine({
  state: { names: ["ada", "bob"] },
  commands: { reverse: { run: ({ names }) => void names.reverse() } },
  queries: {
    nextDay: {
      input: z.object({ day: z.date() }),
      run({ names }, { day }, { caller }) {
        day.setDate(day.getDate() + 1);
        return `${names[0]} ${day.getDate()} ${caller}`;
      },
    },
    ranking: ({ names }) => Object.fromEntries(names.map((it) => [it, true])),
    host: { input: z.instanceof(URL), run: (_state, url) => url.host },
  },
});

const start = () => startTestCluster(newBoard, { size: 1 });

describe("A live query", () => {
  it("reruns with its original input, whatever the handler does to it", async () => {
    await using cluster = await start();
    const { commands, live, queries } = await cluster.leader();
    const input = { day: new Date(2030, 0, 1) };
    await queries.nextDay(input);
    const { results } = new Consumer(live.nextDay(input, { caller: "eve" }));
    await until(() => results.length === 1);
    await commands.reverse();
    await until(() => results.length === 2);
    assertEquals(results, ["ada 2 eve", "bob 2 eve"]);
  });

  it("ignores its caller's later changes to the arguments", async () => {
    await using cluster = await start();
    const { live } = await cluster.leader();
    const [day, options] = [new Date(2030, 0, 1), { caller: "eve" }];
    const query = live.nextDay({ day }, options);
    day.setDate(20);
    options.caller = "admin";
    const { results } = new Consumer(query);
    await until(() => results.length === 1);
    assertEquals(results, ["ada 2 eve"]);
  });

  it("refuses an input that it cannot copy, like an ordinary query", async () => {
    await using cluster = await start();
    const { live, queries } = await cluster.leader();
    const url = new URL("https://example.com");
    await assertRejects(() => queries.host(url), RaftError, "instance of URL");
    let huge: unknown = 0;
    for (let depth = 0; depth < 60; depth++) huge = [huge, huge];
    const codes = [url, huge as URL].map((input) =>
      assertThrows(() => live.host(input), RaftError).code
    );
    assertEquals(codes, ["invalidCommand", "tooLarge"]);
  });

  it("yields a result whose properties have only changed their order", async () => {
    await using cluster = await start();
    const { commands, live } = await cluster.leader();
    const { results } = new Consumer(live.ranking());
    await until(() => results.length === 1);
    await commands.reverse();
    await until(() => results.length === 2);
    assertEquals(results.map(Object.keys), [["ada", "bob"], ["bob", "ada"]]);
  });
});
