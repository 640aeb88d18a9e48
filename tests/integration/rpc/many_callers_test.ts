/** The time per turn and the memory of requests do not grow with their number. */
import { EventEmitter } from "node:events";
import { PassThrough } from "node:stream";
import { describe, it } from "node:test";
import { assertEquals, assertLessOrEqual, assertRejects } from "@std/assert";
import { Hono } from "hono";
import * as z from "zod";
import { defineMachine } from "../../../mod.ts";
import { adminApp } from "../../../src/admin/mod.ts";
import { TURN_MS } from "../../../src/host/limits/turn_budget.ts";
import {
  MAX_HELD_BYTES,
  STALLED_MS,
} from "../../../src/rpc/server/large_bodies.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { MAX_PIPELINED } from "../../../src/rpc/server/node_connections.ts";
import { busiestTurn } from "../../support/host/turns.ts";
import { memberAt, withWorld, type World } from "../../support/host/world.ts";
import { present } from "../../support/present.ts";
import { until } from "../../support/waiting.ts";
import { times } from "../../support/shapes.ts";

const TOKEN = "operator-token";
const HEADERS = {
  "authorization": `Bearer ${TOKEN}`,
  "content-type": "application/json",
};
const LARGE = 1_000_000;
const FITTING = Math.ceil(MAX_HELD_BYTES / LARGE);

const text = { input: z.int(), run: (_: unknown, n: number) => "x".repeat(n) };
const newTexts = defineMachine({
  state: {},
  commands: { make: text },
  queries: { text, length: { input: z.string(), run: (_, it) => it.length } },
});

async function start(world: World, authorized: Promise<void> | void) {
  const member = await world.value(
    world.place(1).host
      .startGroup({
        group: 1,
        id: 1,
        members: [memberAt(1)],
        machine: newTexts(),
      }),
  );
  await world.value(member.ready);
  const rpc = rpcApp(member, {
    expose: ["length", "make", "text"],
    authorize: async (
      { request },
    ) => (await authorized, request.headers.get("user") ?? ""),
  });
  const app = new Hono().route("/rpc", rpc)
    .route("/admin", adminApp(member, { token: TOKEN }));
  const get = async (path: string) =>
    await app.request(path, { headers: HEADERS });
  let count = 0;
  const post = async (
    name: string,
    input: unknown,
    user = `user ${++count}`,
  ) => {
    const body = JSON.stringify({ name, input });
    const init = { method: "POST", headers: { ...HEADERS, user }, body };
    return await app.request("/rpc/v1", init);
  };
  return { app, get, post };
}

describe("large responses", () => {
  it("of one caller leave room for the others", () =>
    withWorld(1, async (world) => {
      const { post } = await start(world);
      const ask = async (user: string) =>
        (await world.value(post("text", LARGE, user))).status;
      while (await ask("eve") === 200);
      assertEquals(await ask("ada"), 200);
    }));

  for (
    const [type, name] of [["query", "text"], ["command", "make"]] as const
  ) {
    it(`to a ${type} share a limit, and only stalled ones make room`, () =>
      withWorld(1, async (world) => {
        const { post } = await start(world);
        const ask = (length: number) => world.value(post(name, length));
        const held: Response[] = [];
        while (held.length < FITTING) held.push(await ask(LARGE));
        assertEquals(
          (await (await ask(LARGE)).json()).error.code,
          "overloaded",
        );
        assertEquals((await ask(1_000)).status, 200);

        const [slow, stalled, cancelled, complete] = held;
        const reader = present(present(slow).body ?? undefined).getReader();
        await world.advance(STALLED_MS);
        await reader.read();
        assertEquals((await ask(LARGE)).status, 200);
        await assertRejects(() => present(stalled).text());
        while (!(await reader.read()).done);

        await present(cancelled).body?.cancel();
        assertEquals((await present(complete).json()).value.length, LARGE);
        for (let freed = 0; freed < 3; freed++) {
          assertEquals((await ask(LARGE)).status, 200);
        }
        // Nothing had to make room for these three.
        await present(held[4]).text();
      }));
  }
});

it("Large requests share a limit until their calls end", () =>
  withWorld(1, async (world) => {
    const authorized = Promise.withResolvers<void>();
    const { post } = await start(world, authorized.promise);
    const send = async (length: number) =>
      (await post("length", "x".repeat(length))).status;
    const waiting = [];
    while (waiting.length < FITTING) {
      waiting.push(send(LARGE));
      await world.settle();
    }
    assertEquals(await world.value(send(LARGE)), 503);
    waiting.push(send(1_000));
    await world.settle();
    authorized.resolve();
    const statuses = await world.value(Promise.all(waiting));
    assertEquals(new Set(statuses), new Set([200]));
    assertEquals(await world.value(send(LARGE)), 200);
  }));

describe("a flood of GET requests", () => {
  const COST_MS = 2;
  const paths = [
    ...["/rpc/openapi.json", "/admin/openapi.json", "/admin/readyz?groups=all"],
    ...["/admin/status", "/admin/metrics", "/admin/explain", "/admin/groups"],
  ];
  for (const path of paths) {
    it(`for ${path} is spread over many turns (H110)`, () =>
      withWorld(1, async (world) => {
        const { get } = await start(world);
        let [created, isDone] = [0, false];
        const spend = () => void (created++, world.clock.skip(COST_MS));
        // Every handler ends by creating its response.
        const original = Response;
        globalThis.Response = class extends original {
          constructor(...args: ConstructorParameters<typeof Response>) {
            super(...args);
            spend();
          }

          static override json(data: unknown, init?: ResponseInit) {
            spend();
            return original.json(data, init);
          }
        };
        try {
          void Promise.all(times(100, () => get(path))).then(() =>
            isDone = true
          );
          const most = await busiestTurn(world, () => created, () => isDone);
          assertEquals(created, 100);
          assertLessOrEqual(most * COST_MS, 3 * TURN_MS);
        } finally {
          globalThis.Response = original;
        }
      }));
  }
});

it("A connection of node:http is closed if it pipelines too many requests", () =>
  withWorld(1, async (world) => {
    const { app } = await start(world);
    const closed = new Set<string>();
    const sockets = Object.fromEntries(
      ["eve", "ada"].map((it) => [it, { destroy: () => closed.add(it) }]),
    );
    const pipeline = (name: string, count: number) =>
      times(count, async () => {
        const socket = sockets[name];
        const incoming = { socket, headers: {}, push() {}, destroy() {} };
        return await app.request("/rpc/openapi.json", {}, { incoming });
      });
    for (let round = 0; round < 2; round++) {
      await world.value(Promise.all([
        ...pipeline("eve", MAX_PIPELINED + 1),
        ...pipeline("ada", MAX_PIPELINED),
      ]));
    }
    assertEquals([...closed], ["eve"]);
  }));

it("The other connections of node:http wait after one is closed for pipelining", () =>
  withWorld(1, async (world) => {
    const { app } = await start(world);
    const server = new EventEmitter();
    const socket = { server, destroy() {} };
    const request = async () => {
      const incoming = { socket, headers: {}, push() {}, destroy() {} };
      return await app.request("/rpc/openapi.json", {}, { incoming });
    };
    await world.value(request());
    const other = new PassThrough().resume();
    server.emit("connection", other);
    const responses = Promise.all(times(MAX_PIPELINED + 1, request));
    assertEquals(other.isPaused(), true);
    await Promise.all([until(() => !other.isPaused()), world.value(responses)]);
  }));
