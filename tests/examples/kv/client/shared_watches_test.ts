/**
 * Tests that the watches of a client share a connection without interfering.
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { after, before, describe, it } from "node:test";
import {
  KvClient,
  type KvClientWatchOptions,
  KvError,
  type KvRequest,
  type KvWatchEvent,
} from "../../../../contrib/etcd/client/mod.ts";
import { MAX_WATCH_COUNT } from "../../../../contrib/etcd/client/format.ts";
import { until } from "../../../support/waiting.ts";
import { Trio } from "../support/trio.ts";

const HISTORY = 1_000;

type Changes = AsyncGenerator<KvWatchEvent, void>;

let trio: Trio;

async function deliver(url: string, request: KvRequest): Promise<Response> {
  const init = { ...request, body: request.body ?? null };
  return await trio.members[0]?.app.fetch(new Request(url, init)) ??
    Response.error();
}

function connect(fetch = deliver): KvClient {
  return new KvClient({ endpoints: ["http://one"], timeoutMs: 30_000, fetch });
}

async function nextKeys(changes: Changes): Promise<string[] | undefined> {
  return (await changes.next()).value?.changes.map(({ key }) => key);
}

/** Returns the number of streams that the member serves. */
async function streamCount(): Promise<number> {
  const { text } = await trio.call("/metrics");
  return Number(/^balsa_kv_watches (\d+)$/m.exec(text)?.[1]);
}

/** Writes until all earlier revisions are compacted. */
async function fillHistory(kv: KvClient): Promise<void> {
  for (let count = 0; count < 2 * HISTORY + 100; count += 100) {
    await Promise.all(Array.from({ length: 100 }, () => kv.put("noise", "")));
  }
}

/** Serves member 1 on a socket, so that the limits of `fetch` apply. */
async function listen(): Promise<{ url: string; close: () => void }> {
  const server = createServer(async (request, response) => {
    const { method = "GET", url } = request;
    const bytes = new Uint8Array(await buffer(request));
    const { body, headers, status } = await deliver(`http://one${url}`, {
      method,
      headers: {},
      body: method === "GET" ? undefined : bytes,
      signal: new AbortController().signal,
    });
    response.writeHead(status, Object.fromEntries(headers));
    const reader = body?.getReader();
    request.socket.once("close", () => void reader?.cancel());
    for (;;) {
      const part = await reader?.read();
      if (part?.value === undefined) break;
      response.write(part.value);
    }
    response.end();
  });
  await new Promise<void>((resolve) => {
    server.listen(0, "127.0.0.1", () => resolve());
  });
  const bound = server.address();
  return {
    url: `http://127.0.0.1:${typeof bound === "object" ? bound?.port : 0}`,
    close: () => {
      server.closeAllConnections();
      server.close();
    },
  };
}

/**
 * Stalls each stream after it has carried `mostBytes`, until `release` is
 * called. A watch behind such a backlog gets nothing, however fast the machine
 * is.
 */
function stalling(mostBytes: number) {
  let release = () => {};
  const promise = new Promise<void>((resolve) => release = resolve);
  const fetch = async (url: string, request: KvRequest) => {
    const response = await deliver(url, request);
    const reader = url.endsWith("/watches") && response.body?.getReader();
    if (!reader) return response;
    let bytes = 0;
    const body = new ReadableStream<Uint8Array>({
      async pull(controller) {
        if (bytes > mostBytes) await promise;
        const { done, value } = await reader.read();
        if (done) return controller.close();
        bytes += value.length;
        controller.enqueue(value);
      },
      cancel: () => reader.cancel(),
    });
    return new Response(body, response);
  };
  return { fetch, release };
}

describe("The watches of a KvClient", () => {
  before(async () => {
    trio = await Trio.start({
      timeoutMs: 30_000,
      history: HISTORY,
      realIo: true,
    });
  });
  after(() => trio.stop());

  it("use one stream, which ends with the last watch", async () => {
    const kv = connect();
    const from = await kv.put("one/start", "");
    const ending = new AbortController();
    const all: readonly [KvClientWatchOptions, string[]][] = [
      [{ key: "one/a" }, ["one/a"]],
      [{ key: "one/a" }, ["one/a"]],
      [{ prefix: "one/a" }, ["one/a", "one/ab"]],
      [{ prefix: "one/b" }, ["one/b"]],
      [{}, ["one/a", "one/ab", "one/b", "other"]],
    ];
    await kv.txn({
      then: ["one/a", "one/ab", "one/b", "other"].map((key) => (
        { type: "put", key, value: "" }
      )),
    });
    for (const [keys, expected] of all) {
      const changes = kv.watch({ ...keys, from, signal: ending.signal });
      assertEquals(await nextKeys(changes), expected);
    }
    assertEquals(await streamCount(), 1);
    ending.abort();
    await until(async () => await streamCount() === 0);
  });

  it("get each change once while other watches begin and end", async () => {
    const kv = connect();
    const from = await kv.put("churn/first", "");
    const steady = kv.watch({ prefix: "churn/", from });
    for (let count = 0; count < 10; count++) {
      const next = nextKeys(steady);
      const late = kv.watch({ prefix: "churn/", from: from - 1 });
      const first = nextKeys(late);
      await kv.put(`churn/${count}`, "");
      assertEquals(await first, ["churn/first"]);
      assertEquals(await next, [`churn/${count}`]);
      await late.return();
    }
    await steady.return();
  });

  it("start at the next change without `from`, even while another replays history", async () => {
    const kv = connect();
    const from = await kv.put("start", "") - 1;
    const [past, fresh] = [kv.watch({ from }), kv.watch()];
    const next = nextKeys(fresh);
    assertEquals(await nextKeys(past), ["start"]);
    await kv.put("start/later", "");
    assertEquals(await next, ["start/later"]);
    await Promise.all([past.return(), fresh.return()]);
  });

  it("keep running when another watch is refused or their last event is compacted", async () => {
    const kv = connect();
    const from = await kv.put("quiet", "") - 1;
    const quiet = kv.watch({ key: "quiet", from });
    assertEquals(await nextKeys(quiet), ["quiet"]);
    await fillHistory(kv);
    await kv.put("quiet/done", "");
    const wrong: readonly [KvClientWatchOptions, string][] = [
      [{ from }, "compacted"],
      [{ from: 1e12 }, "futureRevision"],
      [{ from: -1 }, "badRequest"],
      [{ key: "" }, "badKey"],
      [{ key: "\ud800" }, "badKey"],
      [{ key: "a", prefix: "a" }, "badRequest"],
    ];
    await Promise.all(wrong.map(async ([options, code]) => {
      const error = await assertRejects(
        () => kv.watch(options).next(),
        KvError,
      );
      assertEquals([error.code, error.outcome], [code, undefined]);
    }));
    await assertRejects(
      () => kv.watch({ from: NaN }).next(),
      Error,
      "from is NaN",
    );
    await kv.put("quiet", "");
    assertEquals(await nextKeys(quiet), ["quiet"]);
    await quiet.return();
  });

  it("are not blocked by an unread watch, which later resumes without a gap", async () => {
    let requested = "";
    const kv = connect((url, request) => {
      if (url.endsWith("/watches")) {
        requested = new TextDecoder().decode(request.body);
      }
      return deliver(url, request);
    });
    const from = await kv.put("slow/first", "") - 1;
    const slow = kv.watch({ prefix: "slow/", from });
    const fast = kv.watch({ key: "fast", from });
    assertEquals(await nextKeys(slow), ["slow/first"]);
    const keys = Array.from({ length: 7 }, (_, at) => `slow/${at}`);
    for (const key of keys) {
      const next = nextKeys(fast);
      await kv.put(key, new Uint8Array(1 << 20));
      await kv.put("fast", "");
      assertEquals(await next, ["fast"]);
    }
    assert(!requested.includes("slow/"), "the slow watch has not paused");
    for (const key of keys) assertEquals(await nextKeys(slow), [key]);
    await Promise.all([slow.return(), fast.return()]);
  });

  for (const count of [1, 30]) {
    it(`stay live while ${count} other watches replay their backlog and rejoin the shared stream`, async () => {
      const { fetch, release } = stalling(600_000);
      const kv = connect(fetch);
      const ending = new AbortController();
      const watch = (prefix: string, from: number) =>
        kv.watch({ prefix, from, signal: ending.signal });
      const [key, old] = [`live${count}`, `old${count}/`];
      const from = await kv.put(key, "");
      const live = watch(key, from - 1);
      await live.next();
      const backlogs = new Map<string, number[]>();
      const write = async (at: number, bytes: number) => {
        const prefix = `${old}${at % count}/`;
        const revision = await kv.put(prefix, new Uint8Array(bytes));
        backlogs.set(prefix, [...backlogs.get(prefix) ?? [], revision]);
      };
      for (let at = 0; at < 30; at++) await write(at, 100_000);
      const replays = [...backlogs.keys()].map((prefix) => {
        const changes = watch(prefix, from);
        return { changes, prefix, first: changes.next() };
      });
      await replays[0]?.first;
      const revision = await kv.put(key, "");
      assertEquals((await live.next()).value?.revision, revision);
      // A watch that begins slightly in the past is live too.
      const recent = watch(key, revision - 1);
      assertEquals((await recent.next()).value?.revision, revision);
      for (let at = 0; at < count; at++) await write(at, 1);
      release();
      await until(async () => await streamCount() <= 1);
      for (let at = 0; at < count; at++) await write(at, 1);
      for (const { changes, first, prefix } of replays) {
        const expected = backlogs.get(prefix) ?? [];
        const seen = [(await first).value?.revision];
        while (seen.length < expected.length) {
          seen.push((await changes.next()).value?.revision);
        }
        assertEquals(seen, expected);
      }
      ending.abort();
    });
  }

  it("are limited in number", async () => {
    const kv = connect();
    const from = await kv.put("most", "") - 1;
    const ending = new AbortController();
    const watch = () => kv.watch({ key: "most", from, signal: ending.signal });
    const all = Array.from({ length: MAX_WATCH_COUNT }, () => watch().next());
    const error = await assertRejects(() => watch().next(), KvError);
    assertEquals(error.code, "overloaded");
    await Promise.all(all);
    ending.abort();
  });

  it("do not block leases or writes, even beyond the runtime's request limit", async () => {
    const { close, url } = await listen();
    const kv = new KvClient({ endpoints: [url], timeoutMs: 30_000 });
    const from = await kv.put("many", "");
    const keys = Array.from({ length: 300 }, (_, at) => `many/${at}`);
    const watches = keys.map((key) => kv.watch({ key, from }));
    try {
      const seen = Promise.all(watches.map(nextKeys));
      const { id, lost, revoke } = await kv.lease(60_000);
      await Promise.all(keys.map((key) => kv.put(key, "", { lease: id })));
      assertEquals(await seen, keys.map((key) => [key]));
      assertEquals(lost.aborted, false);
      await revoke();
    } finally {
      await Promise.all(watches.map((changes) => changes.return()));
      close();
    }
  });
});
