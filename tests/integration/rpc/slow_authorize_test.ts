/** A slow `authorize` for one call neither delays another, nor fails its own. */
import { AsyncLocalStorage } from "node:async_hooks";
import { describe } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { Hono } from "hono";
import { HTTPException } from "hono/http-exception";
import { rpcApp, type RpcOptions } from "../../../src/rpc/mod.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { scaled } from "../../support/effort.ts";
import { OPTIONS } from "../../support/rpc/machine.ts";
import {
  failure,
  headers,
  test,
  URLS,
  type World,
} from "../../support/rpc/world.ts";
import { sleep } from "../../support/waiting.ts";
import { bodyOf, inSession } from "../../support/rpc/requests.ts";

type Client = ReturnType<World["sharing"]>;

/** The input says how many milliseconds `authorize` takes. It denies odd ones. */
async function authorize({ input }: { input: unknown }) {
  if (input) await sleep(input as number);
  return (input as number) % 2 !== 1 && "ada";
}

function serve({ apps, members }: World, given: RpcOptions["authorize"]): void {
  members.forEach((member, at) => {
    const rpc = rpcApp(member, { ...OPTIONS, authorize: given });
    apps[at] = new Hono().route("/rpc", rpc);
  });
}

const KINDS: Record<string, (client: Client, ms: number) => Promise<unknown>> =
  {
    command: ({ commands }, ms) => commands.pad(ms),
    "keyed command": ({ commands }, ms) =>
      commands.pad(ms, { idempotencyKey: crypto.randomUUID() }),
    query: ({ queries }, ms) => queries.page(ms),
    async "live query"({ live }, ms) {
      for await (const page of live.page(ms)) return page;
    },
  };

for (const [kind, call] of Object.entries(KINDS)) {
  describe(`A ${kind} that shares a request`, () => {
    /**
     * Each call must end as it would alone, at most `slackMs` later in virtual time.
     * Commands run in order, so each ends with the slowest one before it.
     */
    const check = (client: Client, delays: number[], slackMs: number) =>
      Promise.all(delays.map(async (ms, at) => {
        const calling = call(client, ms).then(
          (text) => `${text}`.length,
          (error) => error.code,
        );
        const dueMs = kind.endsWith("command")
          ? Math.max(...delays.slice(0, at + 1))
          : ms;
        const late = new AbortController();
        const limit = new Promise((resolve) => {
          const timer = setTimeout(resolve, dueMs + slackMs, "late");
          late.signal.onabort = () => clearTimeout(timer);
        });
        const outcome = await Promise.race([calling, limit]);
        late.abort();
        assertEquals(outcome, ms % 2 ? "forbidden" : ms, `${ms} of ${delays}`);
      }));
    const start = async (world: World) => {
      serve(world, authorize);
      const client = world.sharing();
      await client.commands.pad(0);
      return client;
    };

    test("is independent of one whose authorization is slow", async (world) => {
      const client = await start(world);
      await check(client, [4_000, 0], 200);
      await check(client, [0, 4_000], 200);
    }, { sessions: {} });

    test("is independent of any mix of authorizations", async (world) => {
      const client = await start(world);
      for (let seed = 1; seed <= scaled(12); seed++) {
        const random = seededRandom(seed);
        // From half of the seeds, no call is authorized early.
        const min = seed % 2 * 1_000;
        const delays = Array.from(
          { length: 2 + seed % 4 },
          () => min + Math.floor(6_000 ** random()),
        );
        await client.commands.pad(0);
        await check(client, delays, 750);
      }
    }, { sessions: {} });

    test("keeps sharing it if all are about equally slow", async (world) => {
      const client = await start(world);
      world.asked.length = 0;
      await check(client, [200, 210, 230], 200);
      assertEquals(world.asked.length, 1);
    }, { sessions: {} });
  });
}

describe("A call whose authorization is slow", () => {
  test("delays no other user of a client that has been idle", async (world) => {
    serve(world, authorize);
    const users = ["ada", "bob"];
    const { pad } = world.sharing({
      headers: () => ({ user: `${users.shift()}` }),
    }).commands;
    const [slow, fast] = [pad(6_000, { timeoutMs: 20_000 }), pad(0)];
    assertEquals(await Promise.race([fast, sleep(200)]), "");
    assertEquals((await slow).length, 6_000);
  }, { sessions: {} });

  test("holds up no live query that starts after it", async (world) => {
    serve(world, authorize);
    const client = world.sharing();
    const first = (ms: number) => KINDS["live query"]?.(client, ms);
    const slow = first(2_000);
    await sleep(100);
    const early = Promise.all([first(0), first(2)]);
    assertEquals(await Promise.race([early, sleep(700)]), ["", "éé"]);
    assertEquals(await Promise.race([first(0), sleep(100)]), "");
    assertEquals(await slow, "é".repeat(2_000));
    // The slow one is sent once, and the early ones share a request.
    assertEquals(world.asked.length, 3);
  });

  test("may have run if it is resent and then denied", async (world) => {
    let count = 0;
    // The token expires after the request and a proxy's copy of it.
    serve(world, async ({ name }) => {
      if (name !== "add") return "ada";
      if (++count === 2) await sleep(4_000);
      return count <= 2 && "ada";
    });
    const { add, pad } = world.sharing({
      async fetch(url, init) {
        const isFirst = count === 0 &&
          bodyOf(init).calls.some((call) => call?.name === "add");
        if (isFirst) await world.fetch(url, init);
        return await world.fetch(url, init);
      },
    }).commands;
    await pad(0);
    const [outcome] = await Promise.all([failure(add(1)), pad(0)]);
    assertEquals(outcome, "forbidden unknown");
    assertEquals(await world.member.queries.total(), 1);
  }, { sessions: {} });

  test("gets an answer that is too large to share", async (world) => {
    serve(world, ({ input }) => authorize({ input: input && 6_000 }));
    const { page } = world.sharing().queries;
    const [large] = await Promise.all([page(100_000), page(0)]);
    assertEquals(large.length, 100_000);
  });

  test("gets a large result, like those decided with it", async (world) => {
    serve(world, ({ input }) => authorize({ input: input && 200 }));
    const { pad } = world.sharing().commands;
    const lengths = [0, 40_000, 40_002, 40_004];
    const texts = await Promise.all(lengths.map((length) => pad(length)));
    assertEquals(texts.map(({ length }) => length), lengths);
  }, { sessions: {} });

  test("is answered where fetch has no streams", async (world) => {
    serve(world, authorize);
    const { page } = world.sharing({
      async fetch(url, init) {
        const response = await world.fetch(url, init);
        const { headers, status } = response;
        return { headers, status, text: () => response.text() } as Response;
      },
    }).queries;
    assertEquals((await Promise.all([page(200), page(2)]))[1], "éé");
    assertEquals(world.asked.length, 1);
  });

  test("is resent alone if the response breaks off", async (world) => {
    const inputs: unknown[] = [];
    serve(world, (call) => (inputs.push(call.input), authorize(call)));
    let breaks = false;
    const { add } = world.sharing({
      async fetch(url, init) {
        const response = await world.fetch(url, init);
        if (!breaks) return response;
        breaks = false;
        const [firstPart] = (await response.text()).split(/(?<=\n\n)/);
        return new Response(firstPart, response);
      },
    }).commands;
    await add(0);
    inputs.length = 0;
    breaks = true;
    assertEquals(await Promise.all([add(2), add(200)]), [2, 202]);
    assertEquals(inputs, [2, 200, 200]);
    assertEquals(await world.member.queries.total(), 202);
  }, { sessions: {} });

  test("holds up no retry of another call", async (world) => {
    let hasThrown = false;
    serve(world, (call) => {
      if (call.input !== 0 || hasThrown) return authorize(call);
      hasThrown = true;
      throw new Error("The database is down");
    });
    const { page } = world.sharing().queries;
    const [slow, fast] = [page(2_000), page(0)];
    assertEquals(await Promise.race([fast, sleep(200)]), "");
    await slow;
  });

  test(
    "runs in the context of its request",
    async ({ apps, members, sharing }) => {
      const users = new AsyncLocalStorage<string>();
      members.forEach((member, at) => {
        const authorize = () => sleep(200).then(() => users.getStore());
        apps[at] = new Hono().use((_, next) => users.run("ada", next))
          .route("/rpc", rpcApp(member, { ...OPTIONS, authorize }));
      });
      const { pad } = sharing().commands;
      await Promise.all(Array.from({ length: 10 }, () => pad(0)));
    },
    { sessions: {} },
  );

  test("gets the status of an exception after one retry", async (world) => {
    let count = 0;
    serve(world, async (call) => {
      if (call.input === 0) return "ada";
      count++;
      await sleep(700);
      throw new HTTPException(401);
    });
    const { page } = world.sharing().queries;
    const codes = [2, 0].map((input) => page(input).catch(({ code }) => code));
    assertEquals(await Promise.all(codes), ["forbidden", ""]);
    assertEquals(count, 2);
  });

  test("does not run if its response is read after the deadline", async (world) => {
    serve(world, authorize);
    const calls = [2, 200].map((input) => ({ name: "add", input }));
    const hints = { acceptsParts: true };
    const body = JSON.stringify({ ...inSession(), calls, hints });
    const init = { method: "POST", headers, body };
    const response = await world.fetch(`${URLS[0]}/v1`, init);
    await sleep(60_000);
    assertMatch(await response.text(), /authorization has expired/);
    assertEquals(await world.member.queries.total(), 0);
  });

  test("ends at its timeout, even for a stranger", async (world) => {
    serve(world, ({ input }) => input ? new Promise(() => {}) : false);
    const calls = [0, 1].map((input) => ({ name: "page", input }));
    const hints = { acceptsParts: true };
    const bodies = [
      { type: "live" },
      { type: "query", hints },
      { type: "query" },
    ];
    for (const fields of bodies) {
      const body = JSON.stringify({ ...fields, calls });
      const init = { method: "POST", headers, body };
      const text = world.fetch(`${URLS[0]}/v1`, init).then((it) => it.text());
      const ended = await Promise.race([text, sleep(10_100)]);
      assert(/forbidden.*unreachable/s.test(`${ended}`), body);
    }
  });

  test(
    "runs once, even if it is fast in a copy of its request",
    async (world) => {
      let random = seededRandom(0);
      serve(world, async () => {
        if (random() < 0.4) await sleep(random() * 1_000);
        return "ada";
      });
      const copies: Promise<unknown>[] = [];
      const { add } = world.sharing({
        async fetch(url, init) {
          const other = url.replace(/\/\/./, `//${"abc"[random() * 3 | 0]}`);
          // A member serves a part only when it is read.
          const copy = async () =>
            (await world.fetch(other, { ...init, signal: null })).text();
          if (random() < 0.5) copies.push(sleep(random() * 200).then(copy));
          const response = await world.fetch(url, init);
          return random() < 0.2
            ? new Response(null, { status: 502 })
            : response;
        },
      }).commands;
      const totals: number[] = [];
      for (let seed = 1; seed <= scaled(40); seed++) {
        random = seededRandom(seed);
        const wait = { timeoutMs: 60_000 };
        const calls = Array.from({ length: 5 }, () => add(1, wait));
        totals.push(...await Promise.all(calls));
      }
      assert((await Promise.all(copies)).length > 0);
      assertEquals(new Set(totals), new Set(totals.map((_, at) => at + 1)));
      assertEquals(await world.member.queries.total(), totals.length);
    },
    { sessions: {} },
  );
});
