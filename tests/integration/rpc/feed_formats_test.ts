/** A client and a reader of plain JSON each get events in their own format. */
import { it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import * as z from "zod";
import { defineMachine } from "../../../mod.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";

const newMachine = defineMachine({
  state: {},
  event: z.unknown(),
  commands: { clear: { run: (_, __, ctx) => ctx.emit({ token: undefined }) } },
  queries: { cursor: (_state, _: void, { cursor }) => cursor },
});

it("Only a client's feed keeps undefined properties", () =>
  withVirtualTime(async () => {
    await using cluster = await startTestCluster(newMachine, { size: 1 });
    const member = cluster.member(1);
    const app = rpcApp(member, { expose: ["$watch"], authorize: () => "ada" });
    const after = await member.queries.cursor();
    await member.commands.clear();

    // The plain reader stays connected, so its encoding stays in the cache.
    const { body } = await app.request(`/v1?after=${after}`);
    const plain = present(body ?? undefined).getReader();
    await plain.read();
    const { value } = await plain.read();
    assertStringIncludes(new TextDecoder().decode(value), "data: {}\n");

    const client = connect<typeof newMachine>("http://a", {
      fetch: app.request,
    });
    const feed = client.watch({ after })[Symbol.asyncIterator]();
    assertEquals(Object.keys((await feed.next()).value.event), ["token"]);
    await feed.return?.();
    await plain.cancel();
  }));
