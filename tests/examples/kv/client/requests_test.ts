/** Tests which requests `KvClient` sends, and when. */
import { assertEquals, assertNotEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { unlessAborted } from "../../../../src/util/aborts.ts";
import {
  BATCH_TYPE,
  decodeCommand,
  decodeQuery,
  decodeRequest,
  encodeResponse,
  type KvOutcome,
} from "../../../../contrib/etcd/client/format.ts";
import {
  KvClient,
  KvError,
  type KvItem,
  type KvRequest,
} from "../../../../contrib/etcd/client/mod.ts";
import type { KvQuery } from "../../../../src/machines/kv/types.ts";
import { assertMentions } from "../../../support/messages.ts";
import { inTwoSeededRuns } from "../../../support/seeded_runtime.ts";

/** Answers a query. The path of the request contains the consistency. */
type Answer = (query: KvQuery, path: string) => KvOutcome | Promise<KvOutcome>;

/** Returns a client that gets the results of its queries from `answer`. */
function connect(answer: Answer): KvClient {
  return new KvClient({
    endpoints: ["http://member"],
    timeoutMs: 60_000,
    fetch: async (
      url: string,
      { body = new Uint8Array(), signal }: KvRequest,
    ) => {
      const { pathname, search } = new URL(url);
      const queries = decodeRequest(body).operations.map(decodeQuery);
      const outcomes = await unlessAborted(
        Promise.all(queries.map((query) => answer(query, pathname + search))),
        signal,
      );
      return new Response(
        new Uint8Array(encodeResponse({ index: 1, outcomes })),
        { headers: { "content-type": BATCH_TYPE } },
      );
    },
  });
}

function createItem(key: string): KvItem {
  const value = new Uint8Array();
  return { key, value, revision: 1, created: 1, version: 1, lease: 0 };
}

/**
 * Returns the response to a read, a `put`, a transaction, or a request of a
 * lease. `renewed` is the outcome of a renewal.
 */
function createResponse(
  { body = new Uint8Array() }: KvRequest,
  renewed: KvOutcome = { type: "lease", lease: 1, ttlMs: 60_000 },
): Response {
  const { once, operations } = decodeRequest(body);
  const outcomes = operations.map((operation): KvOutcome => {
    if (once === null) return { type: "get", item: null };
    const { type } = decodeCommand(operation);
    if (type === "renew") return renewed;
    if (type === "put") return { type, revision: 1 };
    if (type === "txn") {
      return { type, revision: 1, succeeded: true, results: [] };
    }
    return type === "revoke"
      ? { type, revision: 1, deleted: [] }
      : { type: "lease", lease: 1, ttlMs: 60_000 };
  });
  return new Response(new Uint8Array(encodeResponse({ index: 1, outcomes })), {
    headers: { "content-type": BATCH_TYPE },
  });
}

/**
 * Calls `run` with a function that advances the time for `setInterval` and
 * `performance.now`. The other timers use the real time.
 */
async function withManualIntervals(
  run: (advance: (ms: number) => void) => Promise<void>,
): Promise<void> {
  const { clearInterval, setInterval } = globalThis;
  const realNow = performance.now;
  const timers = new Map<unknown, (now: number) => void>();
  let now = 0;
  performance.now = () => now;
  globalThis.setInterval = Object.assign(
    (run: () => void, ms = 0) => {
      const id = setInterval(() => {}, 2 ** 30);
      const begin = now;
      timers.set(id, (now) => (now - begin) % ms === 0 && run());
      return id;
    },
    setInterval,
  );
  globalThis.clearInterval = (id) => {
    timers.delete(id);
    clearInterval(id);
  };
  try {
    await run((ms) => {
      for (const end = now + ms; now < end;) {
        now++;
        for (const tick of [...timers.values()]) tick(now);
      }
    });
  } finally {
    Object.assign(globalThis, { clearInterval, setInterval });
    performance.now = realNow;
  }
}

/**
 * Returns a client for the hosts `m1`, `m2`, …, of which only the last
 * responds.
 *
 * @param silent Number of members that never respond.
 * @param hosts Gets the host of every request.
 */
function afterSilent(
  silent: number,
  hosts: string[],
  timeoutMs?: number,
): KvClient {
  const names = Array.from({ length: silent + 1 }, (_, at) => `m${at + 1}`);
  return new KvClient({
    endpoints: names.map((name) => `http://${name}`),
    timeoutMs,
    fetch: async (url, request) => {
      const { host } = new URL(url);
      hosts.push(host);
      if (host !== names.at(-1)) {
        await unlessAborted(new Promise(() => {}), request.signal);
      }
      return createResponse(request);
    },
  });
}

/** Waits for all promises that do not depend on a timer. */
function settle(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve));
}

describe("KvClient", () => {
  it("prefetches the next page of a list", async () => {
    const paths: string[] = [];
    let onSecond: () => void = () => {};
    const second = new Promise<void>((resolve) => onSecond = resolve);
    const kv = connect((query, path) => {
      paths.push(path);
      const isLast = query.type === "list" && query.after !== undefined;
      if (isLast) onSecond();
      const [key, next] = isLast ? ["b", null] : ["a", "a"];
      return { type: "list", items: [createItem(key)], next, revision: 7 };
    });
    const keys: string[] = [];
    for await (const { key } of kv.list()) {
      keys.push(key);
      await second;
    }
    assertEquals(keys, ["a", "b"]);
    // Only the request for the first page must find the newest revision.
    assertEquals(paths, [
      "/batch?consistency=linearizable",
      "/batch?consistency=stale",
    ]);
  });

  it("ends a list when its signal aborts, even in the middle of a page", async () => {
    const items = ["a", "b"].map(createItem);
    const kv = connect(() => ({
      type: "list",
      items,
      next: null,
      revision: 7,
    }));
    for (const last of ["a", "b"]) {
      const ending = new AbortController();
      const keys: string[] = [];
      const listing = async () => {
        for await (const { key } of kv.list({ signal: ending.signal })) {
          keys.push(key);
          if (key === last) ending.abort(new Error("enough"));
        }
      };
      await assertRejects(listing, Error, "enough");
      assertEquals(keys.at(-1), last);
    }
  });

  it("adds only one listener to a signal that many calls share", async () => {
    const kv = connect(() => ({ type: "get", item: null }));
    const { signal } = new AbortController();
    let listeners = 0;
    const { addEventListener } = signal;
    signal.addEventListener = (...args: unknown[]) => {
      listeners++;
      Reflect.apply(addEventListener, signal, args);
    };
    const calls = Array.from({ length: 20 }, () => kv.get("a", { signal }));
    await Promise.all(calls);
    assertEquals(listeners, 1);
  });

  it("rejects at once if `token` throws", async () => {
    const cause = new Error("no such file");
    let count = 0;
    const kv = new KvClient({
      endpoints: ["http://member"],
      timeoutMs: 1_000,
      token: () => {
        throw cause;
      },
      fetch: () => {
        count++;
        return Promise.reject(new Error("not expected"));
      },
    });
    const read = await assertRejects(() => kv.get("a"), KvError);
    const write = await assertRejects(() => kv.put("a", "1"), KvError);
    const watch = await assertRejects(() => kv.watch().next(), KvError);
    for (const error of [read, write, watch]) {
      assertEquals(error.code, "tokenFailed");
      assertMentions(error.message, "token", "no such file");
      assertEquals(error.cause, cause);
    }
    assertEquals([read.outcome, write.outcome], [undefined, "notAppended"]);
    assertEquals(count, 0);
  });

  it("sends further reads while one of them hangs", async () => {
    let begin: () => void = () => {};
    const begun = new Promise<void>((resolve) => begin = resolve);
    const kv = connect((query) => {
      if (query.type !== "get" || query.key !== "hangs") {
        return { type: "get", item: null };
      }
      begin();
      return new Promise(() => {});
    });
    const ending = new AbortController();
    let isOver = false;
    const hanging = kv.get("hangs", { signal: ending.signal })
      .catch(() => isOver = true);
    await begun;
    for (let count = 0; count < 1_100; count++) await kv.get("a");
    assertEquals(isOver, false);
    ending.abort();
    await hanging;
  });

  it("reports that a write has no effect if it was never sent", async () => {
    // The first request contains no commands.
    const headers = { "content-type": "text/html" };
    for (const status of [200, 404]) {
      const kv = new KvClient({
        endpoints: ["http://proxy"],
        fetch: () =>
          Promise.resolve(new Response("<html>", { headers, status })),
      });
      const error = await assertRejects(() => kv.put("a", "1"), KvError);
      assertEquals([error.code, error.outcome], ["badResponse", "notAppended"]);
    }
  });

  it("resends a transaction after its result was discarded, but only if it is read-only", async () => {
    const run = (type: "get" | "delete") => {
      const clients = new Set<string>();
      const answer = (request: KvRequest) => {
        const { once } = decodeRequest(request.body ?? new Uint8Array());
        if (once === null) return createResponse(request);
        if (clients.has(once.client)) {
          const error = { code: "sessionExpired", message: "not stored" };
          return Response.json({ error }, { status: 409 });
        }
        clients.add(once.client);
        if (clients.size === 1) throw new Error("the response was lost");
        return createResponse(request);
      };
      const kv = new KvClient({
        endpoints: ["http://member"],
        fetch: (_, request) => Promise.resolve(request).then(answer),
      });
      return kv.txn({ then: [{ type, key: "a" }] });
    };
    assertEquals((await run("get")).succeeded, true);
    const error = await assertRejects(() => run("delete"), KvError);
    assertEquals([error.code, error.outcome], ["sessionExpired", "unknown"]);
  });

  it("fails over lease calls, but no others, when a member stalls briefly", () =>
    withManualIntervals(async (advance) => {
      const hosts: string[] = [];
      let isStalled = false;
      const kv = new KvClient({
        endpoints: ["http://one", "http://two"],
        fetch: async (url, request) => {
          const { host } = new URL(url);
          hosts.push(host);
          if (isStalled && host === "one") {
            await unlessAborted(new Promise(() => {}), request.signal);
          }
          return createResponse(request);
        },
      });
      const lease = await kv.lease(60_000);
      hosts.length = 0;
      isStalled = true;
      const revoked = lease.revoke();
      await settle();
      assertEquals(hosts, ["one"]);
      advance(250);
      await settle();
      assertEquals(hosts, ["one", "two"]);
      isStalled = false;
      await kv.get("a");
      assertEquals(hosts, ["one", "two", "one"]);
      await revoked;
    }));

  it("fails over in time if `timeoutMs` is short", () =>
    withManualIntervals(async (advance) => {
      const hosts: string[] = [];
      const kv = afterSilent(3, hosts, 1_500);
      const reading = kv.get("a");
      for (let count = 0; count < 3; count++) {
        await settle();
        advance(300);
      }
      assertEquals(await reading, null);
      assertEquals(hosts, ["m1", "m2", "m3", "m4"]);
    }));

  it("fails over if a proxy responds with 404", async () => {
    const kv = new KvClient({
      endpoints: ["http://one", "http://two"],
      fetch: (url, request) =>
        Promise.resolve(
          url.includes("one")
            ? new Response("not found", { status: 404 })
            : createResponse(request),
        ),
    });
    assertEquals(await kv.get("a"), null);
  });

  it("fails over from a silent member, even if the caller has stopped waiting", () =>
    withManualIntervals(async (advance) => {
      const hosts: string[] = [];
      const kv = afterSilent(1, hosts);
      const leaving = new AbortController();
      const reading = kv.get("a", { signal: leaving.signal });
      await settle();
      leaving.abort();
      await assertRejects(() => reading);
      advance(2_000);
      await settle();
      assertEquals(await kv.get("a"), null);
      assertEquals(hosts, ["m1", "m2"]);
    }));

  it("blames a timeout on the silent member, not on a failure before the last success", async () => {
    let count = 0;
    const kv = new KvClient({
      endpoints: ["http://member"],
      timeoutMs: 1_000,
      fetch: async (_, request) => {
        if (++count === 1) throw new Error("connection refused");
        if (count === 2) return createResponse(request);
        return await unlessAborted(new Promise(() => {}), request.signal);
      },
    });
    assertEquals(await kv.get("a"), null);
    const silent = await assertRejects(() => kv.get("a"), KvError);
    assertMentions(silent.message, "1000 ms", "http://member", "not responded");
  });

  it("rejects with `leaseLost` if a new lease ends before its response arrives", () =>
    withManualIntervals(async (advance) => {
      const kv = new KvClient({
        endpoints: ["http://member"],
        fetch: (_, request) => {
          advance(1_000);
          const renewed = { type: "noSuchLease", lease: 1 } as const;
          return Promise.resolve(createResponse(request, renewed));
        },
      });
      const error = await assertRejects(() => kv.lease(1_000), KvError);
      assertEquals([error.code, error.retryable], ["leaseLost", true]);
    }));

  it("revokes a new lease if the signal aborts during the grant or the follow-up renewal", () =>
    withManualIntervals(async (advance) => {
      for (const last of ["grant", "renew"]) {
        const ending = new AbortController();
        const { signal } = ending;
        const types: string[] = [];
        const kv = new KvClient({
          endpoints: ["http://member"],
          fetch: (_, request) => {
            const { body = new Uint8Array() } = request;
            const { once, operations } = decodeRequest(body);
            // The first request contains no commands.
            if (once !== null) {
              types.push(...operations.map((one) => decodeCommand(one).type));
            }
            if (types.at(-1) === last) ending.abort(new Error("not needed"));
            advance(1_000);
            return Promise.resolve(createResponse(request));
          },
        });
        const granting = kv.lease(1_000, { signal });
        await assertRejects(() => granting, Error, "not needed");
        await settle();
        assertEquals(types, [...new Set(["grant", last, "revoke"])]);
      }
    }));

  it("raises its timeout after slow responses", () =>
    withManualIntervals(async (advance) => {
      let count = 0;
      const kv = new KvClient({
        endpoints: ["http://one"],
        fetch: (_, request) => {
          count++;
          advance(300);
          request.signal.throwIfAborted();
          return Promise.resolve(createResponse(request));
        },
      });
      const lease = await kv.lease(60_000);
      count = 0;
      await lease.revoke();
      assertEquals(count, 1);
    }));

  it("creates a lease without retries despite high latency", () =>
    withManualIntervals(async (advance) => {
      for (const isFirst of [true, false]) {
        const connected = new Set<string>();
        const hosts: string[] = [];
        const kv = new KvClient({
          endpoints: ["http://one", "http://two", "http://three"],
          fetch: (url, request) => {
            const { host } = new URL(url);
            hosts.push(host);
            advance(connected.has(host) ? 300 : 900);
            connected.add(host);
            request.signal.throwIfAborted();
            return Promise.resolve(createResponse(request));
          },
        });
        if (!isFirst) {
          await kv.put("a", "1");
          await kv.get("a");
          // The client closes idle connections.
          connected.clear();
          hosts.length = 0;
        }
        await kv.lease(60_000);
        // One request opens the session, and one creates the lease.
        assertEquals(hosts, ["one", "one"]);
      }
    }));

  it("waits long enough for the upload of large values over a slow connection", () =>
    withManualIntervals(async (advance) => {
      // With 3 Mbit/s, one value of 1 MiB needs 2.8 s. Three requests with half
      // of this size share the connection, so each of them needs 4.2 s.
      for (const [bytes, ms] of [[1 << 20, 2_800], [1 << 19, 4_200]] as const) {
        const hosts: string[] = [];
        const kv = new KvClient({
          endpoints: ["http://one", "http://two", "http://three"],
          fetch: (url, request) => {
            hosts.push(new URL(url).host);
            if ((request.body?.length ?? 0) > bytes) advance(ms);
            request.signal.throwIfAborted();
            return Promise.resolve(createResponse(request));
          },
        });
        await kv.put("a", new Uint8Array(bytes));
        assertEquals(hosts, ["one", "one"]);
      }
    }));

  it("leaves time to fail over if a large request goes unanswered", () =>
    withManualIntervals(async (advance) => {
      const hosts: string[] = [];
      const kv = afterSilent(1, hosts);
      const reading = kv.get("a".repeat(4 << 20));
      await settle();
      advance(6_000);
      assertEquals(await reading, null);
      assertEquals(hosts, ["m1", "m2"]);
    }));

  it("raises its timeout after writes that take several seconds", () =>
    withManualIntervals(async (advance) => {
      let count = 0;
      const kv = new KvClient({
        endpoints: ["http://one", "http://two", "http://three"],
        fetch: (_, request) => {
          const { once } = decodeRequest(request.body ?? new Uint8Array());
          if (once !== null) {
            count++;
            advance(3_000);
          }
          request.signal.throwIfAborted();
          return Promise.resolve(createResponse(request));
        },
      });
      await kv.put("a", "1");
      count = 0;
      await kv.put("a", "1");
      assertEquals(count, 1);
    }));

  it("keeps waiting while data arrives, and fails over when it stops", () =>
    withManualIntervals(async (advance) => {
      const hosts: string[] = [];
      const kv = new KvClient({
        endpoints: ["http://one", "http://two"],
        fetch: async (url, request) => {
          const { host } = new URL(url);
          hosts.push(host);
          const bytes = new Uint8Array(
            await createResponse(request).arrayBuffer(),
          );
          let at = 0;
          const body = new ReadableStream<Uint8Array<ArrayBuffer>>({
            pull(controller) {
              // The member `one` stops before the last byte.
              const isLast = at === bytes.length - 1;
              advance(isLast && host === "one" ? 4_000 : 1_900);
              request.signal.throwIfAborted();
              controller.enqueue(bytes.subarray(at, ++at));
              if (isLast) controller.close();
            },
          }, { highWaterMark: 0 });
          return new Response(body, {
            headers: { "content-type": BATCH_TYPE },
          });
        },
      });
      assertEquals(await kv.get("a"), null);
      assertEquals(hosts, ["one", "two"]);
    }));
});

describe("the session of a client", () => {
  it("gets a new name after a restart, even if the runtime has a fixed seed (H102)", async () => {
    const [first, second] = await inTwoSeededRuns(async () => {
      let name: string | undefined;
      await new KvClient({
        endpoints: ["http://member"],
        fetch: (_url: string, request: KvRequest) => {
          name = decodeRequest(request.body ?? new Uint8Array()).once?.client;
          return Promise.resolve(createResponse(request));
        },
      }).put("/a", "1");
      return name;
    });
    assertNotEquals(first, second);
  });
});

describe("A request that cannot be sent", () => {
  it("reports the cause of the fetch error", async () => {
    const cause = new Error("self-signed certificate");
    const kv = new KvClient({
      endpoints: ["https://member"],
      failFast: true,
      fetch: () => Promise.reject(new TypeError("fetch failed", { cause })),
    });
    await assertRejects(() => kv.get("a"), KvError, cause.message);
  });
});
