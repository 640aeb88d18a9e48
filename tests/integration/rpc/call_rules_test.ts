/** Rules that hold for every kind of call. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import * as z from "zod";
import { defineMachine, RaftError, Table } from "../../../mod.ts";
import { connect, type ConnectOptions } from "../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../src/testing/mod.ts";
import { assertMentions } from "../../support/messages.ts";
import { tutorialFile } from "../../support/e2e/docs/tutorial.ts";
import { trickyTexts } from "../../support/tricky_text.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";

const SECRET = "secret";
const KEY = z.union([z.string(), z.tuple([z.string(), z.string()])]);
const FAULTS = {
  bytes: { data: SECRET.repeat(200_000) },
  values: { data: Array(60_000).fill(SECRET) },
  notPlain: { data: { [SECRET]: Symbol() } },
  duplicate: { name: `${SECRET} 2` },
  tooLong: { name: SECRET.repeat(1_000) },
  schema: { name: [SECRET] },
};

const newMachine = defineMachine({
  state: {
    rows: new Table({
      key: KEY,
      row: z.object({ name: z.string(), data: z.unknown().optional() }),
      indexes: { byName: { on: ["name"], unique: true } },
    }),
  },
  commands: {
    echo: {
      input: z.unknown(),
      run: (_, input, { caller }) => [input, caller],
    },
    reset: {
      input: KEY,
      run({ rows }, key) {
        rows.clear();
        rows.set(key, { name: SECRET });
        rows.set("other", { name: `${SECRET} 2` });
      },
    },
    spoil: {
      input: z.string(),
      run({ rows }, fault) {
        for (const row of rows.values()) {
          if (row.name === SECRET) {
            Object.assign(row, Reflect.get(FAULTS, fault));
          }
        }
      },
    },
  },
  queries: {
    look: {
      input: z.unknown(),
      run: (_, input, { caller }) => [input, caller],
    },
  },
});

async function start() {
  const cluster = await startTestCluster(newMachine, {
    size: 1,
    limits: { maxEntryBytes: 1 << 20 },
  });
  const member = cluster.member(1);
  const app = rpcApp(member, {
    expose: ["echo", "spoil", "look", "$watch"],
    authorize: ({ request }) => request.headers.get("caller") ?? "anyone",
  });
  const client = (options?: ConnectOptions) =>
    connect<typeof newMachine>("http://a", { fetch: app.request, ...options });
  return { client, cluster, member };
}

function test(
  name: string,
  run: (world: Awaited<ReturnType<typeof start>>) => Promise<void>,
) {
  it(name, () =>
    withVirtualTime(async () => {
      const world = await start();
      await run(world).finally(() => world.cluster.stop());
    }));
}

async function first(items: AsyncIterable<unknown>): Promise<unknown> {
  for await (const item of items) return item;
}

describe("A call", () => {
  test("captures its input and its caller when it is made", async ({ client, member }) => {
    const options = { caller: "" };
    const remote = client({ headers: options });
    const paths: ((input: unknown) => Promise<unknown>)[] = [
      (it) => member.commands.echo(it, options),
      (it) => member.queries.look(it, options),
      (it) => first(member.live.look(it, options)),
      (it) => remote.commands.echo(it),
      (it) => remote.queries.look(it),
      (it) => first(remote.live.look(it)),
    ];
    for (const call of paths) {
      const item = { n: 0 };
      const [bytes, date] = [new Uint8Array(1), new Date(0)];
      const input = [item, new Map([[0, item]]), new Set([item]), bytes, date];
      const expected: unknown[] = [];
      const results = [1, 2, 3].map((n) => {
        date.setTime(item.n = bytes[0] = n);
        expected.push([structuredClone(input), options.caller = `user ${n}`]);
        return call(input);
      });
      assertEquals(await Promise.all(results), expected, `${call}`);
    }
  });

  test("is not appended if its input is too large, and fits as a string", async ({ client, member }) => {
    const points = Array.from({ length: 4_000 }, (_, at) => [at / 7, at / 9]);
    for (const { commands } of [member, client()]) {
      const refuse = async (input: unknown) => {
        const error = await assertRejects(
          () => commands.echo(input),
          RaftError,
        );
        assertEquals([error.code, error.outcome], ["tooLarge", "notAppended"]);
        return error.message;
      };
      assertMentions(await refuse(points), "as a string");
      await commands.echo(JSON.stringify(points));
      await refuse(new Map(points.map((it) => [it[0], it])));
      await refuse("é".repeat(600_000));
      await refuse(new Uint8Array(2 << 20));
      const barely = await refuse("x".repeat(1 << 20));
      assert(!/(1\.0 MiB).*\1/.test(barely), barely);
    }
  });

  test("fails without quoting stored keys or values", async ({ client, member }) => {
    const { commands } = client();
    const texts = [
      SECRET.repeat(170),
      ...await trickyTexts(SECRET, 6),
    ];
    for (const text of texts) {
      for (const key of [text, ["]", text] as [string, string]]) {
        await member.commands.reset(key);
        for (const fault of Object.keys(FAULTS)) {
          const error = await assertRejects(() => commands.spoil(fault), Error);
          const shown = JSON.stringify([error.message, { ...error }]);
          assert(!shown.includes(SECRET), shown);
        }
      }
    }
    // The operator still learns which row it is.
    const problem = member.problems().find((it) => it.code === "callOverLimit");
    assertMentions(`${problem?.message}`, SECRET);
  });

  test("drops the headers that describe another request's transfer", async ({ client }) => {
    const kept = ["authorization", "cookie", "tenant", "x-forwarded-host"];
    const dropped =
      "Accept-Encoding Connection Content-Encoding Content-Length Expect Host HTTP2-Settings Keep-Alive Last-Event-ID Proxy-Authorization Proxy-Connection TE Trailer Transfer-Encoding Upgrade"
        .split(" ");
    // A visitor must not be able to remove a header through `Connection`.
    const given = new Headers(
      [...kept, ...dropped].map((it) => [it, "tenant"]),
    );
    for (const headers of [given, () => given]) {
      const sent: string[][] = [];
      const { commands, live, queries, watch } = client({
        headers,
        fetch(_, init) {
          sent.push(
            Object.keys(init.headers ?? {}).filter((it) => given.has(it)),
          );
          return new Response(null, { status: 403 });
        },
      });
      await Promise.allSettled(
        [
          commands.echo(1),
          queries.look(1),
          first(live.look(1)),
          first(watch()),
        ],
      );
      assertEquals(sent, Array(4).fill(kept));
    }
  });
});

describe("The manual's rate limiter", () => {
  function loadLimiter() {
    const code = tutorialFile("limit.ts", "docs/reference/rpc.md")
      .replace(/^import .*$/gm, "").replace(
        /: string|: RpcCall|<.*>|export/g,
        "",
      );
    return new Function("RaftError", `${code}; return limit`)(RaftError);
  }

  it("lets a page with 100 live queries mount another each second", () => {
    const limit = loadLimiter();
    // Mounting and unmounting each replace the connection.
    for (let change = 0; change < 120; change++) {
      const connection = new AbortController();
      for (let at = 0; at < 100; at++) {
        limit("ada", { request: connection, streamId: `${at}` });
      }
      limit("ada", { request: connection });
      connection.abort();
    }
  });

  it("bounds equal live queries, and renews streams after calls run out", () => {
    const limit = loadLimiter();
    const call = (user: string, count: number, streamId?: string) => {
      while (count-- > 0) {
        limit(user, { request: new AbortController(), streamId });
      }
    };
    assertThrows(() => call("eve", 2_800, "a"), RaftError);
    call("ada", 1, "a");
    assertThrows(() => call("ada", 600), RaftError);
    call("ada", 100, "a");
  });
});
