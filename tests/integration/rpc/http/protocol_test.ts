import { describe } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { inSession } from "../../../support/rpc/requests.ts";
import { RaftError } from "../../../../mod.ts";
import { encodeCbor } from "../../../../src/codec/cbor.ts";
import { assertMentions } from "../../../support/messages.ts";
import { test as testLive } from "../../../support/rpc/live_world.ts";
import {
  failure,
  headers,
  test,
  URLS,
  type World,
} from "../../../support/rpc/world.ts";

const CBOR = { headers: { "content-type": "application/cbor" } };

function first<T>(items: AsyncIterable<T>): Promise<IteratorResult<T>> {
  return items[Symbol.asyncIterator]().next();
}

/** Returns a client whose responses pass through `proxy.damage`. */
function throughProxy({ client, fetch }: World) {
  const proxy = { damage: (bytes: Uint8Array) => bytes };
  const { commands, queries } = client({
    async fetch(url, init) {
      const bytes = await (await fetch(url, init)).arrayBuffer();
      return new Response(
        proxy.damage(new Uint8Array(bytes)) as BodyInit,
        CBOR,
      );
    },
  });
  return { commands, proxy, queries };
}

describe("The remote protocol", () => {
  test("refuses another version after one request to each member", async ({ asked, client, fetch }) => {
    const later = client({
      fetch: (url, init) => fetch(url.replace("/v1", "/v2"), init),
    });
    assertEquals(
      await failure(later.commands.add(1)),
      "unsupportedProtocol notAppended",
    );
    await assertRejects(() => later.queries.total(), RaftError, "only /v1");
    await assertRejects(() => first(later.live.total()), RaftError, "only /v1");
    await assertRejects(() => first(later.watch()), RaftError, "only /v1");
    assertEquals(asked.length, 4 * URLS.length);
  });

  test("runs no command whose key is misspelt or misplaced, or that is sent as a query", async (world) => {
    const call = { name: "add", input: 1 };
    const shared = inSession();
    for (
      const [code, body] of [
        ["invalidCommand", { ...call, idempotency_key: "a" }],
        ["unsupportedProtocol", {
          ...shared,
          calls: [{ ...call, idempotencykey: "a" }],
        }],
        ["unsupportedProtocol", {
          ...shared,
          calls: [call],
          idempotencyKey: "a",
        }],
        ["unsupportedProtocol", { ...shared, calls: [call], name: "total" }],
        ["unknownCommand", { type: "query", calls: [call] }],
        ["unknownCommand", { type: "live", calls: [call] }],
      ] as const
    ) {
      const response = await world.post(body);
      assertEquals((response.results?.[0] ?? response).error.code, code);
    }
    assertEquals(await world.member.queries.total(), 0);
  });

  test("refuses a query parameter that is unknown or repeated", async (world) => {
    const { cursor } = await world.member.queries.at();
    const after = `after=${cursor}`;
    const body = JSON.stringify({ name: "add", input: 1 });
    for (
      const [query, problem, init] of [
        [`After=${cursor}`, `"After" is unknown`],
        [`${after}&since=1`, `"since" is unknown`],
        [`after%20=${cursor}`, `"after " is unknown`],
        [`${after}&${after}`, `"after" is repeated`],
        ["idempotencyKey=a", `"idempotencyKey" is unknown`, { body }],
        [after, `"after" is unknown`, { body }],
      ] as const
    ) {
      const response = await world.fetch(`${URLS[0]}/v1?${query}`, {
        headers,
        ...init && { ...init, method: "POST" },
      });
      assertEquals(response.status, 400);
      assertMentions((await response.json()).error.message, problem);
    }
    assertEquals(await world.member.queries.total(), 0);
    for (const query of ["", after, `exact&${after}`]) {
      const { body, status } = await world.fetch(`${URLS[0]}/v1?${query}`);
      assertEquals(status, 200);
      await body?.cancel();
    }
  });

  test("refuses a Set or Map whose colliding hashes could take long", async (world) => {
    const keys = Array.from({ length: 1_001 }, (_, at) => at);
    for (
      const input of [{ $set: keys }, [{ $map: keys.map((it) => [it, 0]) }]]
    ) {
      const { error } = await world.post({ name: "add", input });
      assertMentions(error.message, "at most 1000", "array");
    }
    const input = new Array(9).fill({ $set: keys.slice(0, 600) });
    const { error } = await world.post({ name: "add", input });
    assertMentions(error.message, "$set of 600");
  });

  test("refuses a body that is no object, and a day that does not exist", async (world) => {
    assertMentions((await world.post('"abc"')).error.message, "expected {");
    const input = { $date: "2030-02-31T12:00:00Z" };
    const { error } = await world.post({ name: "echo", input });
    assertMentions(error.message, "malformed $date");
  });

  testLive(
    "lets a rate limiter count each live query once",
    async ({ client, leader, rules }) => {
      const ids = new Set<unknown>();
      rules.authorize = ({ streamId }) => {
        if (ids.size < 40 || ids.has(streamId)) {
          return ids.add(
            streamId ?? Symbol(),
          ) && "ada";
        }
        throw new RaftError("overloaded", "Too many calls");
      };
      const { live } = client();
      const names = Array.from({ length: 40 }, (_, at) => `${at}`);
      const queries = names.map((it) => live.inbox(it)[Symbol.asyncIterator]());
      for (const query of queries) await query.next();
      await leader.commands.put([names, 0, "x"]);
      assertMentions(await failure(first(live.inbox("more"))), "overloaded");
      for (const query of queries) {
        assertEquals((await query.next()).value, [
          "x",
        ]);
      }
      for (const query of queries) await query.return?.();
    },
  );
});

describe("A client", () => {
  test(
    "reports a truncated or malformed response as an unknown outcome",
    async (world) => {
      const { commands, proxy, queries } = throughProxy(world);
      const cuts = Array.from(
        { length: 45 },
        (_, end) => (bytes: Uint8Array) => {
          assert(end < bytes.length);
          return bytes.subarray(0, end % 2 ? -end : end);
        },
      );
      const served = { isLeader: true, index: 1 };
      const cutMap = encodeCbor(new Map([["a", "b"]])).subarray(0, 3);
      const results = [
        7,
        "a",
        [],
        {},
        { error: null },
        { error: 7 },
        { cbor: 7 },
        {
          cbor: cutMap,
        },
      ];
      const bodies = [
        ...[
          null,
          7,
          [],
          served,
          { results: [{ value: 1 }] },
          { results: [null] },
        ],
        ...[null, "a", [], [null, null]].map((results) => ({
          ...served,
          results,
        })),
        ...results.map((result) => ({ ...served, results: [result] })),
        { ...served, index: "1", results: [{}] },
      ].map((body) => () => encodeCbor(body));
      for (const [count, damage] of [...cuts, ...bodies].entries()) {
        proxy.damage = (bytes) => bytes;
        assertEquals(await queries.total(), count);
        proxy.damage = damage;
        assertEquals(await failure(commands.add(1)), "unreachable unknown");
        assertEquals(await failure(queries.total()), "unreachable undefined");
      }
    },
    { sessions: {} },
  );

  test("passes on the error code of a later release, without a retry", async (world) => {
    const { proxy, queries } = throughProxy(world);
    const error = { code: "later", message: "No" };
    proxy.damage = () => encodeCbor({ results: [{ error }] });
    assertEquals(await failure(queries.total()), "later undefined");
    assertEquals(world.asked.length, 1);
  });

  test("passes on a later code that refuses a whole request, too", async (world) => {
    const error = { code: "later", message: "No", outcome: "notAppended" };
    for (const status of [409, 503]) {
      let requests = 0;
      const { queries } = world.client({
        fetch:
          () => (requests++,
            Promise.resolve(Response.json({ error }, { status }))),
      });
      const [code] = (await failure(queries.total())).split(" ");
      assertEquals([code, requests], ["later", 1]);
    }
  });
});
