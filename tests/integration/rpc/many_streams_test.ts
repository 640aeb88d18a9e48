/** Streams never hold more requests than their pool allows, and none waits silently. */
import { describe } from "node:test";
import { assertEquals, assertLessOrEqual } from "@std/assert";
import type { HttpContext } from "../../../src/rpc/client/http.ts";
import { TIMEOUT_MS } from "../../../src/rpc/protocol.ts";
import { StreamPool } from "../../../src/rpc/client/stream_pools.ts";
import { drawFrom } from "../../support/random.ts";
import { Consumer } from "../../support/rpc/inbox.ts";
import {
  type LiveWorld,
  test as testInWorld,
} from "../../support/rpc/live_world.ts";
import { sleep } from "../../support/waiting.ts";

const SIZE = 4;
const OVER_HTTP2 = { date: "Tue, 01 Jan 2030 00:00:00 GMT" };

/** Clients that share a pool. The responses get the further headers. */
function share(world: LiveWorld, added: Record<string, string> = OVER_HTTP2) {
  const pool = new StreamPool({ size: SIZE, isHttp2: true });
  const signals: RequestInit["signal"][] = [];
  const countOpen = () => signals.filter((it) => !it?.aborted).length;
  const network = { delayMs: () => 0, peak: 0 };
  const fetch: HttpContext["fetch"] = async (url, init) => {
    signals.push(init.signal);
    network.peak = Math.max(network.peak, countOpen());
    await sleep(network.delayMs());
    init.signal?.throwIfAborted();
    const { body, headers, status } = await world.fetch(url, init);
    const all = { ...Object.fromEntries(headers), ...added };
    return new Response(body, { headers: all, status });
  };
  const client = () => world.client({ fetch, findPools: () => [pool] });
  const follow = (count: number) =>
    Array.from({ length: count }, () => new Consumer(client().live.inbox("a")));
  return { client, countOpen, follow, network, pool, signals };
}

/** Quiescing keeps virtual time cheap. */
function test(name: string, run: (world: LiveWorld) => Promise<void>): void {
  testInWorld(name, run, { tuning: { quiesceTicks: 20 } });
}

async function stop(consumers: readonly { stop(): Promise<void> }[]) {
  await Promise.all(consumers.map((it) => it.stop()));
}

describe("Streams that share a pool", () => {
  test("share the slots, and miss nothing", async (world) => {
    const { client, follow, network } = share(world);
    const feeds = [0, 1, 2].map(() => new Consumer(client().watch()));
    const views = follow(2 * SIZE);
    await sleep(4_000);
    const texts = ["x", "y", "z"];
    for (const text of texts) {
      await world.leader.commands.put([["a"], 0, text]);
      await sleep(4_000);
      for (const { results } of views) assertEquals(results.at(-1), [text]);
    }
    for (const { results } of feeds) {
      assertEquals(results.map(({ event }) => event), texts);
    }
    assertEquals(network.peak, SIZE);
    await stop([...feeds, ...views]);
  });

  test("stay within it while members are slow and streams come and go", async (world) => {
    const { client, countOpen, follow, network, signals } = share(world);
    const draw = drawFrom(1);
    network.delayMs = () => draw(3) === 0 ? draw(9_000) : 0;
    const streams: Consumer<unknown>[] = [];
    for (let step = 0; step < 40; step++) {
      if (draw(2) === 0) streams.push(...follow(1));
      else streams.push(new Consumer(client().watch()));
      await stop(streams.splice(draw(2 * SIZE), 1));
      await sleep(draw(1_000));
    }
    assertLessOrEqual(network.peak, SIZE);
    await stop(streams);
    assertEquals(countOpen(), 0);

    // No slot has leaked, so these keep theirs.
    network.delayMs = () => 0;
    signals.length = 0;
    const views = follow(SIZE);
    await sleep(TIMEOUT_MS);
    assertEquals([signals.length, countOpen()], [SIZE, SIZE]);
    await stop(views);
  });

  test("leave a silent member even if the pool is full", async (world) => {
    const { follow, network, signals } = share(world);
    network.delayMs = () => signals.length <= SIZE ? TIMEOUT_MS : 0;
    const views = follow(SIZE);
    await sleep(TIMEOUT_MS);
    for (const { results } of views) assertEquals(results, [[]]);
    await stop(views);
  });

  test("throw `overloaded` without a slot, except for a connected feed", async (world) => {
    const { client, follow, pool } = share(world);
    const connected = new Consumer(client().watch());
    await sleep(100);
    const busy = new AbortController();
    await Promise.all(Array.from(Array(SIZE), () => pool.hold(busy.signal)));
    const late = [...follow(1), new Consumer(client().watch())];
    await world.leader.commands.put([["a"], 0, "x"]);
    await sleep(TIMEOUT_MS + 1_000);
    assertEquals(late.map(({ end }) => end), ["overloaded", "overloaded"]);
    busy.abort();
    await sleep(500);
    assertEquals(connected.results.map(({ event }) => event), ["x"]);
    await connected.stop();
  });

  const unlimited = {
    "over HTTP/1.1": { ...OVER_HTTP2, "transfer-encoding": "chunked" },
    "within the process": {},
  };
  for (const [way, headers] of Object.entries(unlimited)) {
    test(`need no slots ${way}`, async (world) => {
      const { countOpen, follow, signals } = share(world, headers);
      const views = follow(3 * SIZE);
      await sleep(5_000);
      assertEquals([signals.length, countOpen()], [3 * SIZE, 3 * SIZE]);
      await stop(views);
    });
  }
});
