/** Browses and repairs a named group with `balsa`, through the admin app. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import type { ServerResponse } from "node:http";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import {
  defineMachine,
  type GroupOf,
  HandlerError,
  RaftHost,
  Table,
} from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startCatalog } from "@balsa/raft/catalog";
import {
  MemoryNetwork,
  MemoryStorage,
  startTestCluster,
} from "@balsa/raft/testing";
import { getRequestListener } from "@hono/node-server";
import * as fc from "fast-check";
import type { Hono } from "hono";
import * as z from "zod";
import { assertRefused, call } from "../../support/admin/cluster.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { defineLinks } from "../../support/machines/define/links.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { operate } from "../../support/cli/operator.ts";
import { balsa, withServer } from "../../support/cli/run.ts";

interface Setup {
  readonly app: Hono;
  readonly member: GroupOf<ReturnType<typeof defineLinks>>;
  readonly log: string[];
  /** Returns the output, or the exit code and the error. */
  run(...args: string[]): Promise<string>;
}

function withGroup(test: (setup: Setup) => Promise<void>): Promise<void> {
  return withVirtualTime(async () => {
    const log: string[] = [];
    const host = await RaftHost.start({
      deployment: "data",
      address: "host:1",
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      log: { error() {}, warn: (line) => log.push(line) },
    });
    const catalog = await startCatalog(host, {
      members: ["host:1"],
      newMachine: defineLinks(1),
    });
    await catalog.create("other");
    const member = await catalog.create("shop");
    const app = adminApp(catalog, { insecure: true });
    const listener = getRequestListener(app.fetch, {
      overrideGlobalObjects: false,
    });
    await withServer(listener, (address) =>
      test({
        app,
        log,
        member,
        async run(...args) {
          if (args[0] !== "backup") args.push("--group", "shop");
          const { code, err, out } = await balsa(
            ...args,
            "--endpoint",
            address,
          );
          return code === 0 ? out : `${code}: ${err}`;
        },
      })).finally(() => host.stop());
  }, { realIo: true });
}

function parseLines(text: string) {
  return text.split("\n").map((line) => JSON.parse(line));
}

describe("balsa call", () => {
  const newCounter = (idempotency = {}) =>
    defineMachine({
      state: { total: 0 },
      commands: { add: { run: (state) => ++state.total } },
      queries: { total: (state) => state.total },
      idempotency,
    });
  const losses: Record<string, (response: ServerResponse) => unknown> = {
    "a broken connection": (response) => response.destroy(),
    "a proxy's timeout": (response) => response.writeHead(504).end("Timeout"),
    "the member's timeout": (response) =>
      response.writeHead(503).end(JSON.stringify({
        error: { code: "timeout", message: "late", outcome: "unknown" },
      })),
  };
  for (const [loss, lose] of Object.entries(losses)) {
    it(`names the key with which a retry after ${loss} runs once`, async () => {
      await using cluster = await startTestCluster(newCounter());
      const app = adminApp(cluster.member(1), { insecure: true });
      let key = "";
      await withServer(async (request, response) => {
        const headers = request.headers as Record<string, string>;
        await call(app, "POST /data/call", await text(request), headers);
        lose(response);
      }, async (address) => {
        const { err } = await balsa(
          "call",
          "add",
          "--json",
          "--endpoint",
          address,
        );
        const { idempotencyKey, message } = JSON.parse(err).error;
        key = `--idempotency-key=${idempotencyKey}`;
        assert(message.endsWith(key), message);
      });
      assertEquals(await operate(cluster.member(2), "call", "add", key), "1");
      assertEquals(await operate(cluster.member(2), "call", "add"), "2");
      assertEquals(await operate(cluster.member(2), "call", "add"), "3");
      assertEquals(await operate(cluster.member(2), "call", "total", key), "3");
    });
  }

  it("works when there is no room for keys, unless it is given a key", async () => {
    await using cluster = await startTestCluster(
      newCounter({ maxBytes: 1_024 }),
    );
    const member = cluster.member(1);
    for (let total = 1; total <= 10; total++) {
      assertEquals(await operate(member, "call", "add"), `${total}`);
    }
    const retry = await operate(member, "call", "add", "--idempotency-key=a");
    assertMatch(retry, /^1: .*limit for idempotency keys/);
  });
});

describe("balsa data", () => {
  it("writes every kind of key and value back unchanged, and logs no values", () =>
    withGroup(async ({ log, member, run }) => {
      const value = {
        absent: undefined,
        $date: "secret\x1b[2J\x9b\u202e\ud800",
        all: [new Date(5), 2n ** 70n, Uint8Array.of(1), NaN, -0, undefined],
        map: new Map([[{ a: undefined }, new Set([null])]]),
      };
      const keys = [7, Infinity, "", "7", "\0\ud800", [], ["a", -1.5]];
      await member.commands.put(
        keys.map((key) => [key, key === 7 ? undefined : value]),
      );
      const before = await run("data", "misc", "--json");
      assert(!/[^\n -~…]/.test(before + await run("data", "misc")));
      for (const { etag, key, value } of parseLines(before)) {
        const args = [key, value].map((it) => JSON.stringify(it));
        assertMatch(
          await run("row", "set", "misc", ...args, "--expect", etag),
          /^committed/,
        );
      }
      assertEquals(await run("data", "misc", "--json"), before);
      assertMatch(
        await run("row", "delete", "misc", "7", "--expect", "x"),
        /^1: .*changed/,
      );
      assertMatch(log.join("\n"), /group shop: .* set state.misc\[7\]: done/);
      assertMatch(log.join("\n"), /delete state.misc\[7\]: refused/);
      assert(!log.join().includes("secret"));
    }));

  it("finds, sets and deletes a text key that looks like JSON", () =>
    withGroup(async ({ member, run }) => {
      const keys = [
        ...["12345", "-1", "1.10", "1e3", " 5", "12345678901234567890", "007"],
        ...["true", "null", "[]", '["a",1]', '{"a":1}', '{"$date":1}', "[1"],
        ...(await fc.sample(fc.json({ maxDepth: 1 }), { seed: 1, numRuns: 8 }))
          .filter((text) => !text.startsWith('"')),
      ];
      // The second round mixes them with keys of other types.
      for (const others of [[], [7, ["b"]]]) {
        await member.commands.put(others.map((key) => [key, 0]));
        for (const key of keys) {
          await member.commands.put([[key, 0]]);
          const read = async (flag: string) =>
            JSON.parse(await run("data", "misc", `--${flag}=${key}`, "--json"));
          const repair = async (action: string, ...value: string[]) => {
            const expect = `--expect=${(await read("key")).etag}`;
            const output = await run(
              "row",
              action,
              "misc",
              key,
              ...value,
              expect,
            );
            assertMatch(output, /^committed/);
          };
          await repair("set", "\ufeff[\r\n1]\r");
          // The prefix [] selects all tuples.
          const row = await read(key === "[]" ? "key" : "prefix");
          assertEquals([row.key, row.value], [key, [1]]);
          await repair("delete");
        }
      }
      const rest = parseLines(await run("data", "misc", "--json"));
      assertEquals(rest.map(({ key }) => key), [7, ["b"]]);
    }));

  it("takes digits for a string key, unless the table has numeric keys", () =>
    withGroup(async ({ member, run }) => {
      const find = async () =>
        JSON.parse(await run("data", "misc", "--key", "12", "--json")).key;
      await member.commands.put([["12", null]]);
      assertEquals(await find(), "12");
      await member.commands.put([[12, null]]);
      assertEquals(await find(), 12);
    }));

  it("reads bounded pages, and prints the same from a backup", () =>
    withGroup(async ({ app, member, run }) => {
      const keys = Array.from({ length: 1_200 }, (_, at) => [`${at % 2}`, at]);
      await member.commands.put(keys.map((key) => [key, 0]));
      await member.snapshot();
      const long = "x".repeat(200_000);
      await member.commands.add({ 12: long, 123: long, 2: "" });
      const get = (query: string) =>
        call(app, `GET /groups/shop/data/rows?table=${query}`);
      assertEquals((await get("misc&limit=9999")).json.rows.length, 500);
      assertEquals((await get("links")).json.rows.length, 1);
      assertRefused(await get("$keys"), 400, "badRequest");
      assertRefused(await get("$meta"), 404, "noSuchTable");
      assertRefused(await get("misc&key={}"), 400, "badRequest");
      assertRefused(await call(app, "GET /data"), 404, "noTables");
      const file = `${temporaryDirectory()}/backup`;
      await run("backup", file);
      const counts = {
        "data": 6,
        "data misc": 1_200,
        "data misc --limit 501": 501,
        "data misc --prefix 1": 600,
        "data links --prefix 12": 2,
      };
      for (const [line, count] of Object.entries(counts)) {
        const args = [...line.split(" "), "--json"];
        const live = await run(...args);
        assertEquals(new Set(live.split("\n")).size, count, line);
        assertEquals(await run(...args, "--backup", file), live);
      }
      assertMatch(await run("data"), /^links +3 +39\d\.\d KiB$/m);
      assertMatch(await run("data", "misc"), /^1150 more/m);
    }));

  it("corrects a field, but only to a valid value", () =>
    withGroup(async ({ member, run }) => {
      await member.commands.connect();
      const shown = await run("data", "$fields", "--key", "isOnline");
      assert(!shown.includes("row delete"), shown);
      const target = ["$fields", "isOnline"];
      const expect = `${/--expect=\S+/.exec(shown)}`;
      assertMatch(await run("row", "delete", ...target, expect), /^1: /);
      const set = (value: string) =>
        run("row", "set", ...target, value, expect);
      assertMatch(await set("0"), /^1: .*expected boolean/);
      assertMatch(await set("false"), /^committed/);
      assertMatch(await run("data"), /"isOnline" +false/);
    }));

  it("runs calls, and retries and cancels timers", () =>
    withGroup(async ({ member, run }) => {
      assertEquals(await run("call", "add", '{"a":"b"}'), "done");
      assertEquals(JSON.parse(await run("call", "get", '"a"')), { url: "b" });
      assertMatch(await run("call", "notify"), /^1: .*offline/);
      assertMatch(await run("call", "$migrate"), /^1: .*expected one of/);
      const id = JSON.parse(await run("call", "schedule", "0"));
      await until(() => member.problems().length > 0);
      assertMatch(
        await run("timers"),
        /timer +notify +waiting +\d+ +The mail server is offline/,
      );
      assertMatch(await run("timers", "retry", id), /^committed/);
      assertMatch(await run("timers", "cancel", id), /^committed/);
      assertEquals(await run("timers", "--json"), "");
    }));
});

describe("balsa call", () => {
  const echo = { input: z.unknown(), run: (_: unknown, it: unknown) => it };
  const refuse = {
    input: z.unknown(),
    run(_: unknown, data: unknown) {
      throw new HandlerError("no", "Refused", data);
    },
  };
  const newEcho = defineMachine({
    state: {},
    commands: { echo, refuse },
    queries: { echo, refuse },
  });
  const VALUES = 'null false 0 "" [] {} {"$bigint":"0"} {"$map":[]} {"free":3}';

  for (const [kind, nothing] of [["query", "undefined"], ["command", "done"]]) {
    it(`shows each result of a ${kind}, and the data of its error`, async () => {
      await using cluster = await startTestCluster(newEcho, { size: 1 });
      const { fetch } = adminApp(await cluster.leader(), { insecure: true });
      const listener = getRequestListener(fetch, {
        overrideGlobalObjects: false,
      });
      await withServer(listener, async (address) => {
        const run = (...args: string[]) =>
          balsa("call", ...args, `--kind=${kind}`, "--endpoint", address);
        assertEquals((await run("echo")).out, nothing);
        assertEquals((await run("echo", "--json")).out, "{}");
        assertMatch((await run("refuse")).err, /Refused$/);
        for (const json of VALUES.split(" ")) {
          const value = JSON.parse(json);
          assertEquals(JSON.parse((await run("echo", json)).out), value);
          const { out } = await run("echo", json, "--json");
          assertEquals(JSON.parse(out), { result: value });
          const { code, err } = await run("refuse", json);
          assertEquals([code, err.split("; data: ")[1]], [1, json]);
          const refused = await run("refuse", json, "--json");
          assertEquals(JSON.parse(refused.err).error.data, value);
        }
      });
    });
  }
});

describe("balsa release accept", () => {
  const newCalendar = (from: Date) =>
    defineMachine({
      state: { due: new Table({ key: z.int(), row: z.date().min(from) }) },
      commands: {
        add: {
          input: z.date(),
          run: ({ due }, at, ctx) => due.set(ctx.id, at),
        },
      },
    });

  it("is the first thing that explain suggests", () =>
    withVirtualTime(async () => {
      await using cluster = await startTestCluster(newCalendar(new Date(0)));
      await cluster.member(1).commands.add(new Date(0));
      const member = await cluster.restart(1, newCalendar(new Date(1)));
      await until(() => member.status().versions?.problem !== undefined);
      await Promise.all([cluster.crash(2), cluster.crash(3)]);
      await until(() => member.explain().reasons.length > 1);
      assertMatch(`${member.explain().reasons[0]}`, /^releaseRefused: /);
    }));

  it("takes the command from the refusal, and makes the member serve", async () => {
    const [now, later] = [new Date(), new Date(Date.now() + 1)];
    await using cluster = await startTestCluster(newCalendar(now), { size: 1 });
    await cluster.member(1).commands.add(now);
    const member = await cluster.restart(1, newCalendar(later));
    const { fetch } = adminApp(member, { insecure: true });
    const listener = getRequestListener(fetch, {
      overrideGlobalObjects: false,
    });
    await withServer(listener, async (address) => {
      const run = (...args: string[]) => balsa(...args, "--endpoint", address);
      const { out } = await run("explain");
      const [, id = ""] = /balsa release accept (\w+)/.exec(out) ?? [];
      assertMatch((await run("release", "accept", "x")).err, /release ID from/);
      assertMatch(
        (await run("release", "accept", "deadbeef")).err,
        /not refused a release with this ID/,
      );
      assertMatch(
        (await run("release", "accept", id, "--group=number:1")).out,
        /^committed/,
      );
      await member.commands.add(later);
      assert(member.status().ready);
      assertMatch((await run("explain")).out, /rejects 1 row of due/);
    });
  });
});

it("balsa data ends with the tables if the machine has no fields", async () => {
  await using cluster = await startTestCluster(defineMachine({
    state: { notes: new Table({ key: z.string(), row: z.string() }) },
    commands: { add: { run: ({ notes }) => void notes.set("a", "b") } },
  }));
  const out = await operate(cluster.member(1), "data");
  assertMatch(out, /^notes +0/m);
  assert(!out.includes("KEY"), out);
});
