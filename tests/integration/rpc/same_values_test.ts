/** A typed client sends and receives the values that a member's caller does. */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, HandlerError } from "@balsa/raft";
import { connect } from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";
import { encodeCbor } from "../../../src/codec/cbor.ts";

const VALUE = {
  token: undefined,
  groups: Object.assign(Object.create(null), { $date: [-0, "\ud800"] }),
};

const newEcho = defineMachine({
  state: {},
  event: z.unknown(),
  commands: {
    emit: {
      input: z.unknown(),
      run: (_, input, ctx) => (ctx.emit(input), input),
    },
    fail: {
      input: z.unknown(),
      run(_, input) {
        throw new HandlerError("no", "No", input);
      },
    },
  },
  queries: { echo: { input: z.unknown(), run: (_, input) => input } },
});

async function first<T>(items: AsyncIterable<T>): Promise<T | undefined> {
  for await (const item of items) return item;
}

it("A client keeps undefined properties and null prototypes on every path", async () => {
  await using cluster = await startTestCluster(newEcho, { size: 1 });
  const app = rpcApp(await cluster.leader(), {
    expose: ["emit", "fail", "echo", "$watch"],
    authorize: () => "ada",
  });
  let open = () => {};
  const opened = new Promise<void>((resolve) => open = resolve);
  const { commands, live, queries, watch } = connect<typeof newEcho>(
    "http://a",
    {
      async fetch(url, init) {
        const response = await app.request(url, init);
        if (!init.body) open();
        return response;
      },
    },
  );
  const watching = first(watch());
  await opened;
  const values = {
    answer: await queries.echo(VALUE),
    live: await first(live.echo(VALUE)),
    data: await commands.fail(VALUE).catch(({ data }) => data),
    result: await commands.emit(VALUE),
    event: (await watching)?.event,
  };
  for (const [path, value] of Object.entries(values)) {
    assertEquals(encodeCbor(value), encodeCbor(VALUE), path);
  }
});
