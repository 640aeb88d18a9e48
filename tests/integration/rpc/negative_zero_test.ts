/** Arithmetic such as `-1 * 0` gives `-0`, which must remain a number in plain JSON. */
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import * as z from "zod";
import { defineMachine, HandlerError } from "@balsa/raft";
import { connect } from "@balsa/raft/client";
import { rpcApp } from "@balsa/raft/rpc";
import { startTestCluster } from "@balsa/raft/testing";

const newMachine = defineMachine({
  state: {},
  event: z.array(z.number()),
  commands: {
    run: { run: (_state, _: void, ctx) => (ctx.emit([-0]), [-0]) },
    fail: {
      run() {
        throw new HandlerError("no", "No", [-0]);
      },
    },
  },
  queries: { get: () => [-0], at: (_state, _: void, { cursor }) => cursor },
});

async function start() {
  const cluster = await startTestCluster(newMachine, { size: 1 });
  const member = cluster.member(1);
  const { request } = rpcApp(member, {
    expose: ["run", "fail", "get", "$watch"],
    authorize: () => "ada",
  });
  const after = await member.queries.at();
  return { after, request, [Symbol.asyncDispose]: () => cluster.stop() };
}

async function first<T>(items: AsyncIterable<T>): Promise<T | undefined> {
  for await (const item of items) return item;
}

describe("-0", () => {
  it("is 0 in plain JSON", async () => {
    await using served = await start();
    const post = (body: object) =>
      served.request("/v1", {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify(body),
      });
    for (
      const { body } of [
        await post({ name: "run" }),
        await post({ name: "fail" }),
        await post({ name: "get" }),
        await post({ type: "live", calls: [{ name: "get" }] }),
        await served.request(`/v1?after=${served.after}`),
      ]
    ) {
      let text = "";
      for await (const chunk of body ?? []) {
        text += new TextDecoder().decode(chunk);
        if (text.includes("]")) break;
      }
      assert.match(text, /\[0\]/);
    }
  });

  it("reaches a client exactly", async () => {
    await using served = await start();
    const { commands, live, queries, watch } = connect<typeof newMachine>(
      "http://a",
      { fetch: served.request },
    );
    assert.deepEqual(await commands.run(), [-0]);
    await assert.rejects(commands.fail(), { data: [-0] });
    assert.deepEqual(await queries.get(), [-0]);
    assert.deepEqual(await first(live.get()), [-0]);
    const item = await first(watch({ after: served.after }));
    assert.deepEqual(item?.event, [-0]);
  });
});
