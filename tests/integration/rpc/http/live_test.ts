import { AsyncLocalStorage } from "node:async_hooks";
import { describe } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { LocalGroup } from "../../../../src/host/local_group.ts";
import { MAX_READERS } from "../../../../src/rpc/server/feeds.ts";
import {
  LargeBodies,
  MAX_HELD_BYTES,
} from "../../../../src/rpc/server/large_bodies.ts";
import { PING_MS } from "../../../../src/rpc/protocol.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { present } from "../../../support/present.ts";
import { Random } from "../../../support/random.ts";
import { Consumer, newStrictInbox } from "../../../support/rpc/inbox.ts";
import { type LiveWorld, test } from "../../../support/rpc/live_world.ts";
import { URLS } from "../../../support/rpc/world.ts";
import { sleep } from "../../../support/waiting.ts";

/** Keeps a minute of virtual time cheap. */
const QUIESCING = { tuning: { quiesceTicks: 20 } };

function post({ apps }: LiveWorld, calls: unknown, user = "ada") {
  return present(apps[0]).request("/v1", {
    method: "POST",
    headers: { user, "content-type": "application/json" },
    body: JSON.stringify({ type: "live", calls }),
  });
}

describe("client.live", () => {
  test(
    "shares one connection, and repeats no result when it is replaced",
    async ({ client, leader, open, streams }) => {
      const { live } = client();
      const large = new Consumer(live.padded(200_000));
      const a = new Consumer(live.inbox("a"));
      await sleep(500);
      assertEquals(streams.length, 1);
      const b = new Consumer(live.inbox("b"));
      await sleep(500);
      await leader.commands.put([["b"], 0, "x"]);
      await sleep(62_000);
      assertEquals([streams.length, open().length], [3, 1]);
      assert(streams.slice(1).every(({ bytes }) => bytes < 2_000));
      assertEquals(large.results.map((it) => it.length), [200_000]);
      assertEquals([a.results, b.results], [[[]], [[], ["x"]]]);
    },
    QUIESCING,
  );

  test("stops serving a query that has ended", async ({ client, leader, open, runs }) => {
    const { live } = client();
    const ending = new AbortController();
    const a = new Consumer(live.inbox("a", { signal: ending.signal }));
    const b = new Consumer(live.inbox("b"));
    await sleep(500);
    ending.abort();
    await sleep(PING_MS);
    runs.length = 0;
    await leader.commands.put([["a", "b"], 0, "x"]);
    await sleep(500);
    await b.stop();
    await sleep(10);
    await leader.commands.put([["a", "b"], 0, "y"]);
    await sleep(500);
    assertEquals([runs, open(), a.end, b.end], [["b"], [], "done", "done"]);
  });

  test("ends only the query that is at fault", async ({ client, leader, open, rules }) => {
    rules.authorize = ({ input }) => input === "secret" ? null : "ada";
    const { live } = client();
    const unknown = live as unknown as { ban: typeof live.inbox };
    const good = new Consumer(live.caller());
    const bad = [
      live.inbox("a"),
      live.inbox("secret"),
      live.inbox(5 as never),
      live.inbox("x".repeat(9 << 20)),
      unknown.ban("ada"),
    ].map((it) => new Consumer(it));
    await sleep(500);
    await leader.commands.ban("ada");
    await sleep(500);
    assertEquals(
      bad.map(({ end }) => end),
      ["banned", "forbidden", "invalidCommand", "tooLarge", "unknownCommand"],
    );
    assertEquals([good.results, good.end], [["ada"], undefined]);
    assertEquals(open().length, 1);
  });

  test("gives each query its own error if none is admitted", async ({ client }) => {
    const { live } = client({ headers: {} });
    const unknown = live as unknown as { ban: typeof live.inbox };
    const all = [live.inbox("a"), unknown.ban("")].map((it) =>
      new Consumer(it)
    );
    await sleep(1_000);
    assertEquals(all.map(({ end }) => end), ["forbidden", "unknownCommand"]);
  });

  test("finds the members that know its queries during a rollout", async ({ apps, client, serve }) => {
    apps.splice(0, 3, serve(0, ["inbox"]), serve(1, ["caller"]), serve(2, []));
    const { live } = client();
    const all = [new Consumer(live.inbox("a")), new Consumer(live.caller())];
    await sleep(2_000);
    assertEquals(all.map(({ results }) => results), [[[]], ["ada"]]);
    assertEquals(all.map(({ end }) => end), [undefined, undefined]);
  });

  test(
    "keeps each caller's identity, and authorizes again at a renewal",
    async ({ client, rules }) => {
      const user = new AsyncLocalStorage<string>();
      const { live } = client({
        headers: () => ({ user: `${user.getStore()}` }),
      });
      const all = ["ada", "bob", "eve"].map((name) =>
        user.run(name, () => new Consumer(live.caller()))
      );
      await sleep(500);
      rules.authorize = ({ request: { headers } }) =>
        headers.get("user") === "eve" ? null : headers.get("user");
      await sleep(62_000);
      assertEquals(all.map((it) => it.results), [["ada"], ["bob"], ["eve"]]);
      assertEquals(all.map((it) => it.end), [
        undefined,
        undefined,
        "forbidden",
      ]);
    },
    QUIESCING,
  );

  test("never goes back in time while members fail and queries come and go", async ({ client, isolate, network, open }) => {
    const { commands, live } = client();
    const random = new Random(1);
    const main = new Consumer(live.inbox("a"));
    for (let n = 1; n <= 16; n++) {
      if (n % 4 === 0) network.heal();
      if (n % 4 === 1) isolate((open()[0]?.at ?? 0) + 1);
      const other = new Consumer(live.inbox(`${n}`));
      await commands.put([["a"], 0, `${n}`]);
      await sleep(random.below(2_000));
      await other.stop();
    }
    await sleep(3_000);
    const seen = main.results.map(([text]) => Number(text ?? 0));
    assertEquals(seen, [...new Set(seen)].sort((a, b) => a - b));
    assertEquals([seen.at(-1), main.end], [16, undefined]);
  });

  test("leaves a member that is partitioned or stopped", async ({ client, isolate, members, network, open }) => {
    const { commands, live } = client();
    const all = [new Consumer(live.inbox("a")), new Consumer(live.inbox("a"))];
    await sleep(500);
    isolate(present(open()[0]).at + 1);
    await commands.put([["a"], 0, "x"]);
    await sleep(8_000);
    network.heal();
    await sleep(1_000);
    await members[present(open()[0]).at]?.stop();
    await commands.put([["a"], 0, "y"]);
    await sleep(2_000);
    for (const it of all) assertEquals(it.results, [[], ["x"], ["y"]]);
    assertEquals(open().length, 1);
  });

  test("leaves a member whose release is refused, like calls and feeds", async ({ client, leader, members, restart }) => {
    await leader.commands.put([["a"], 0, "x"]);
    await restart(0, { machine: newStrictInbox() });
    await sleep(3_000);
    assert(members[0]?.status().versions?.problem);
    const clock = Object.assign(systemClock(), { random: () => 0 });
    const { live } = client({ clock });
    const all = [
      live.inbox("a"),
      live.inbox("a"),
      client({ clock }).live.inbox("a"),
    ]
      .map((it) => new Consumer(it));
    const feed = new Consumer(client({ clock }).watch());
    assertEquals(await client().queries.inbox("a"), ["x"]);
    await sleep(1_000);
    await client().commands.put([["a"], 0, "y"]);
    await sleep(1_000);
    for (const it of all) assertEquals(it.results, [["x"], ["y"]]);
    assertEquals(feed.results.map(({ event }) => event), ["y"]);
  });

  test("downloads a result only once on a slow link", async ({ client, fetch, streams }) => {
    const throttle = () =>
      new TransformStream<Uint8Array, Uint8Array>({
        async transform(chunk, output) {
          await sleep(chunk.length / 50);
          output.enqueue(chunk);
        },
      });
    const { live } = client({
      async fetch(url, init) {
        const response = await fetch(url, init);
        return new Response(response.body?.pipeThrough(throttle()), response);
      },
    });
    const { results } = new Consumer(live.padded(400_000));
    await sleep(10_000);
    assertEquals([results.length, streams.length], [1, 1]);
  });

  test("outlives a query whose result finds no room", async ({ apps, client, leader, runs }) => {
    const { live } = client({ addresses: URLS.slice(0, 1) });
    const large = new Consumer(live.padded(100_000));
    const small = new Consumer(live.inbox("a"));
    await sleep(500);
    const held = [];
    for (let n = 0; n < 16; n++) {
      held.push(
        await present(apps[0]).request("/v1", {
          method: "POST",
          headers: { user: "ada", "content-type": "application/json" },
          body: JSON.stringify({ name: "padded", input: MAX_HELD_BYTES / 32 }),
        }),
      );
    }
    await leader.commands.put([["a"], 0, "x"]);
    await sleep(800);
    assertEquals([large.end, small.end], ["overloaded", undefined]);
    for (const { body } of held) await body?.cancel();
    runs.length = 0;
    await leader.commands.put([["a"], 0, "y"]);
    await sleep(500);
    assertEquals([small.results, runs], [[[], ["x"], ["y"]], ["a"]]);
  });

  test("throws a retryable error without a quorum, and can be iterated again", async ({ client, isolate, network }) => {
    const inbox = client().live.inbox("a");
    const first = new Consumer(inbox);
    await sleep(500);
    [1, 2].forEach(isolate);
    await sleep(20_000);
    assertEquals(first.end, "noLeader");
    network.heal();
    const second = new Consumer(inbox);
    await sleep(3_000);
    assertEquals(second.results, [[]]);
  });

  test(
    "lets the group quiesce between its pings",
    async ({ client, members }) => {
      new Consumer(client().live.inbox("a"));
      await sleep(15_000);
      for (let n = 0; n < 20; n++) {
        assert(members.every((it) => it.status().quiesced));
        await sleep(PING_MS / 10);
      }
    },
    QUIESCING,
  );

  test("opens another connection when one is full", async ({ client, open }) => {
    const { live } = client();
    const all = Array.from({ length: 120 }, () => new Consumer(live.caller()));
    await sleep(1_000);
    assert(all.every(({ results }) => results.length === 1));
    assertEquals(open().length, 2);
  });
});

describe("A hidden tab", () => {
  test("connects once, and catches up when it is shown", async ({ client, leader, open }) => {
    const document = Object.assign(new EventTarget(), {
      visibilityState: "hidden",
    });
    const show = async (visibilityState: string) => {
      document.visibilityState = visibilityState;
      document.dispatchEvent(new Event("visibilitychange"));
      await sleep(500);
    };
    const globals = { document, navigator: {}, BroadcastChannel: undefined };
    const saved = Object.getOwnPropertyDescriptors(globalThis);
    for (const [name, value] of Object.entries(globals)) {
      Object.defineProperty(globalThis, name, { value, configurable: true });
    }
    const tab = client();
    const feed = new Consumer(tab.watch());
    const inbox = new Consumer(tab.live.inbox("a"));
    try {
      await sleep(1_500);
      for (const text of ["x", "y"]) {
        assertEquals(open(), []);
        await leader.commands.put([["a"], 0, text]);
        await show("visible");
        await show("hidden");
      }
      assertEquals(feed.results.map(({ event }) => event), ["x", "y"]);
      assertEquals(inbox.results, [[], ["x"], ["y"]]);
    } finally {
      await Promise.all([feed.stop(), inbox.stop()]);
      for (const name of Object.keys(globals)) {
        Reflect.deleteProperty(globalThis, name);
        if (saved[name]) Object.defineProperty(globalThis, name, saved[name]);
      }
    }
  });
});

describe("A request for live queries", () => {
  test("holds one result for a reader that has stalled", async (world) => {
    const calls = Array(50).fill({ name: "padded", input: 10_000 });
    const { body } = await post(world, calls);
    for (let n = 0; n < 5; n++) {
      await world.leader.commands.put([["a"], 0, `${n}`]);
      await sleep(200);
    }
    assertEquals(world.runs.length, 1);
    await body?.cancel();
  });

  test("counts large results against their caller's share", async (world) => {
    const calls = [{ name: "padded", input: MAX_HELD_BYTES / 32 }];
    const stalled = [];
    for (let n = 0; n < 16; n++) stalled.push(await post(world, calls));
    await sleep(100);
    assert((await (await post(world, calls)).text()).includes("overloaded"));
    const { live } = world.client({ headers: { user: "bob" } });
    const other = new Consumer(live.padded(100_000));
    await sleep(100);
    assertEquals(other.results.length, 1);
    for (const { body } of stalled) await body?.cancel();
  });

  test("hashes a large result in slices, which count against its caller's share", async (world) => {
    const { budget } =
      present(LocalGroup.memberOf(present(world.members[0]))).context.engine;
    const run = budget.run.bind(budget);
    let sliceCount = 0;
    budget.run = async (work, queue): Promise<never> => {
      if (queue instanceof LargeBodies) {
        sliceCount++;
        await sleep(10);
      }
      return await run(work, queue) as never;
    };
    const calls = [{ name: "padded", input: MAX_HELD_BYTES / 16 }];
    const held = [];
    for (let n = 0; n < 8; n++) held.push(await post(world, calls));
    assert((await (await post(world, calls)).text()).includes("overloaded"));
    assert(sliceCount < 8 * 33);
    await sleep(500);
    assertEquals(sliceCount, 8 * 33);
    for (const { body } of held) await body?.cancel();
  });

  test("counts a large request as several readers", async (world) => {
    const calls = [{ name: "inbox", input: "x".repeat(15_000) }];
    const held = [];
    while (held.at(-1)?.status !== 503) held.push(await post(world, calls));
    assertEquals(held.length - 1, Math.floor(MAX_READERS / 2 / 4));
    held.push(await post(world, calls, "bob"));
    assertEquals(held.at(-1)?.status, 200);
    for (const { body } of held) await body?.cancel();
  });

  test("refuses an input that is too deep to serialize", async ({ apps }) => {
    const input = "[".repeat(7_900) + "]".repeat(7_900);
    const { status } = await present(apps[0]).request("/v1", {
      method: "POST",
      headers: { user: "ada", "content-type": "application/json" },
      body: `{"type":"live","calls":[{"name":"inbox","input":${input}}]}`,
    });
    assertEquals(status, 400);
  });

  test("refuses malformed requests", async (world) => {
    const call = { name: "caller" };
    const many = Array(101).fill(call);
    for (const calls of [[], [null], many, 5]) {
      assertEquals((await post(world, calls)).status, 400);
    }
    for (const unknown of [{ name: "put" }, { ...call, caller: "eve" }]) {
      assertEquals((await post(world, [unknown])).status, 404);
    }
  });
});
