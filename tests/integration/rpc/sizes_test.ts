/** A client may send what its member accepts. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import { defineMachine, RaftError, RaftHost } from "../../../mod.ts";
import { startCatalog } from "../../../src/catalog/mod.ts";
import { MAX_INPUT_VALUES } from "../../../src/codec/value_size.ts";
import { connect } from "../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import {
  MemoryNetwork,
  MemoryStorage,
  startTestCluster,
} from "../../../src/testing/mod.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { assertMentions } from "../../support/messages.ts";
import { drawFrom } from "../../support/random.ts";

const MIB = 1 << 20;
const measure = {
  input: z.any(),
  run: (_: unknown, input: { length: number }) => input.length,
};
const newMachine = defineMachine({
  state: {},
  commands: { put: measure },
  queries: { look: measure },
});
const INPUTS = [
  (bytes: number) => new Uint8Array(bytes),
  (bytes: number) => "x".repeat(bytes),
  (bytes: number) => "語".repeat(bytes / 3) + "x".repeat(bytes % 3),
];

async function start(maxEntryBytes?: number) {
  const cluster = await startTestCluster(newMachine, {
    size: 1,
    limits: { maxEntryBytes },
  });
  const member = cluster.member(1);
  const app = rpcApp(member, { expose: ["put", "look"], authorize: () => "a" });
  const client = connect<typeof newMachine>("http://a", { fetch: app.request });
  return { app, client, cluster, member };
}

function test(
  name: string,
  maxEntryBytes: number | undefined,
  run: (world: Awaited<ReturnType<typeof start>>) => Promise<void>,
) {
  it(name, () =>
    withVirtualTime(async () => {
      const world = await start(maxEntryBytes);
      await run(world).finally(() => world.cluster.stop());
    }));
}

async function assertTooLarge(call: Promise<unknown>, ...words: string[]) {
  const error = await assertRejects(() => call, RaftError);
  assertEquals([error.code, error.outcome], ["tooLarge", "notAppended"]);
  assertMentions(error.message, ...words);
}

describe("A client's input", () => {
  for (const limit of [4_096 + drawFrom(1)(4_096), 70_000]) {
    test(`has the same limit near ${limit} bytes`, limit, async (world) => {
      const options = { caller: "a" };
      for (const create of INPUTS) {
        let bytes = limit - 100;
        const fits = () =>
          world.member.commands.put(create(bytes), options).catch(() => 0);
        while (!await fits()) bytes--;
        const { put } = world.client.commands;
        assertEquals(await put(create(bytes)), create(bytes).length);
        await assertTooLarge(put(create(bytes + 1)), "maxEntryBytes");
      }
    });
  }

  for (const [limit, text] of [[8 * MIB, "8.0"], [12 * MIB, "12.0"]] as const) {
    const option = limit === 8 * MIB ? undefined : limit;
    test(`may have ${text} MiB`, option, async ({ client }) => {
      const { put } = client.commands;
      assertEquals(await put(new Uint8Array(limit - 200)), limit - 200);
      await assertTooLarge(put(new Uint8Array(limit)), "maxEntryBytes");
      const early = put(new Uint8Array(limit + MIB));
      await assertTooLarge(early, `${text} MiB`, "maxEntryBytes");
    });
  }

  test("has its own count of values", undefined, async ({ client, member }) => {
    const most = Array(MAX_INPUT_VALUES - 1).fill(0);
    for (const { commands: { put } } of [member, client]) {
      await Promise.all([put(most), put(most)]);
      await assertTooLarge(put([...most, 0]), `${MAX_INPUT_VALUES} values`);
    }
  });

  test("of a query ignores maxEntryBytes", 4_096, async ({ client }) => {
    const input = new Uint8Array(8 * MIB - 1);
    assertEquals(await client.queries.look(input), input.length);
    const live = client.live.look(input)[Symbol.asyncIterator]();
    assertEquals((await live.next()).value, input.length);
    await live.return?.();
    const larger = new Uint8Array(8 * MIB);
    const error = await assertRejects(
      () => client.queries.look(larger),
      RaftError,
    );
    assertEquals(error.code, "tooLarge");
  });

  test(
    "may have few keys that V8 cannot hash",
    undefined,
    async ({ client }) => {
      const { put } = client.commands;
      const texts = (count: number) =>
        Array.from({ length: count }, (_, at) => `${at}`.padStart(16_400));
      const pairs = (count: number) =>
        texts(count).map((it) => [it, 0] as const);
      await put(new Map(texts(100).entries()));
      for (
        const create of [
          (count: number) => new Set(texts(count)),
          (count: number) => new Map(pairs(count)),
          (count: number) => Object.fromEntries(pairs(count)),
        ]
      ) {
        await put(create(64));
        const error = await assertRejects(() => put(create(65)), RaftError);
        assertMentions(error.message, "more than 64 keys");
      }
    },
  );

  test("may have only 1 MiB as JSON", undefined, async ({ app }) => {
    const response = await app.request("/v1", {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ name: "put", input: "x".repeat(MIB) }),
    });
    assertMentions((await response.json()).error.message, "1.0 MiB of JSON");
  });

  it("follows a named group's limit, which a stranger cannot see", () =>
    withVirtualTime(async () => {
      const host = await RaftHost.start({
        deployment: "shop",
        address: "a:1",
        storage: new MemoryStorage(),
        transport: new MemoryNetwork().transport(),
      });
      try {
        const catalog = await startCatalog(host, {
          members: ["a:1"],
          newMachine,
          groupOptions: (name) => ({
            limits: { maxEntryBytes: name === "large" ? 10 * MIB : MIB },
          }),
        });
        await catalog.create("large");
        await catalog.create("small");
        const app = rpcApp(host, {
          newMachine,
          expose: ["put"],
          authorize: ({ request }) => request.headers.get("user"),
        });
        const put = (group: string, user: string) =>
          connect<typeof newMachine>(`http://a/${group}`, {
            fetch: app.request,
            headers: { user },
          }).commands.put(new Uint8Array(9 * MIB));
        assertEquals(await put("large", "a"), 9 * MIB);
        await assertTooLarge(put("small", "a"), "1.0 MiB", "maxEntryBytes");
        for (const group of ["large", "small", "absent"]) {
          const error = await assertRejects(() => put(group, ""), RaftError);
          assertEquals(error.code, "forbidden");
        }
      } finally {
        await host.stop();
      }
    }));
});
