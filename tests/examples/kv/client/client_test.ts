import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { lockKey } from "@balsa/raft/machines/kv";
import { after, before, describe, it } from "node:test";
import { reservedKey } from "../../../../src/machines/kv/key_order.ts";
import { decodeRequest } from "../../../../contrib/etcd/client/format.ts";
import {
  KvClient,
  type KvClientOptions,
  KvError,
  type KvItem,
  type KvRequest,
} from "../../../../contrib/etcd/client/mod.ts";
import { until } from "../../../support/waiting.ts";
import { clientAddress, Trio } from "../support/trio.ts";

type Send = (url: string, request: KvRequest) => Promise<Response>;

const TOKEN = "client-token";
const MIB = 1 << 20;

let trio: Trio;

function useTrio(): void {
  before(async () => {
    trio = await Trio.start({
      timeoutMs: 20_000,
      tokens: { client: () => [TOKEN] },
    });
  });
  after(() => trio.stop());
}

/** Passes a request to the app of the member that the URL names. */
const deliver: Send = async (url, { body, headers, method, signal }) => {
  const id = [1, 2, 3].find((id) => url.includes(clientAddress(id))) ?? 0;
  const app = trio.members[id - 1]?.app;
  assert(app !== undefined, `no member has the URL ${url}`);
  const init = { method, headers, signal, body: body ?? null };
  return await app.fetch(new Request(url, init));
};

function connect(
  fetch: Send = deliver,
  options: Partial<KvClientOptions> = {},
): KvClient {
  return new KvClient({
    endpoints: [1, 2, 3].map((id) => `http://${clientAddress(id)}`),
    token: TOKEN,
    timeoutMs: 20_000,
    fetch,
    ...options,
  });
}

/** Resolves when the signal aborts, like a request without a response. */
function hang({ signal }: KvRequest): Promise<never> {
  return new Promise((_, reject) => {
    signal.throwIfAborted();
    signal.addEventListener("abort", () => reject(signal.reason));
  });
}

async function expectFailure(call: Promise<unknown>): Promise<KvError> {
  return await assertRejects(() => call, KvError);
}

function toText(item: KvItem | null): string | undefined {
  return item === null ? undefined : new TextDecoder().decode(item.value);
}

async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all: T[] = [];
  for await (const item of items) all.push(item);
  return all;
}

describe("KvClient", () => {
  useTrio();

  it("yields the current holder of a lock and each new one, and hides them from other watches", async () => {
    const kv = connect();
    const all = kv.watch({ from: await kv.put("before", "") });
    const firstChange = all.next();
    const holders = kv.watchLock("élue");
    const next = async (from = holders) => (await from.next()).value;
    const options = { name: "élue", owner: "zoë", ttlMs: 60_000 };
    // Its name begins with that of the watched lock.
    await kv.withLock({ ...options, name: "élues" }, async () => {
      assertEquals(await next(), null);
    });
    await kv.withLock(options, async (_, token) => {
      assertEquals(await next(), { owner: "zoë", token });
      const late = kv.watchLock("élue");
      assertEquals(await next(late), { owner: "zoë", token });
      await late.return();
    });
    assertEquals(await next(), null);
    await kv.put("after", "");
    assertEquals((await firstChange).value?.changes[0]?.key, "after");
    await Promise.all([holders.return(), all.return()]);
  });

  it("cannot read or watch the reserved keys of the catalog", async () => {
    const kv = connect();
    const [key, prefix] = [reservedKey("revisions/7"), reservedKey("")];
    const errors = await Promise.all([
      kv.get(key),
      kv.list({ prefix }).next(),
      kv.watch({ key }).next(),
      kv.watch({ prefix }).next(),
    ].map(expectFailure));
    const codes = errors.map(({ code }) => code);
    assertEquals(codes, ["badKey", "badKey", "badKey", "badRequest"]);
  });

  it("writes text and bytes, reads them and removes them", async () => {
    const kv = connect();
    const revision = await kv.put("basic/é", "größe");
    assertEquals(
      await kv.put("basic/b", new Uint8Array([0, 255])),
      revision + 1,
    );
    const item = await kv.get("basic/é");
    assertEquals([toText(item), item?.revision], ["größe", revision]);
    const bytes = await kv.get("basic/b", { consistency: "lease" });
    assertEquals(bytes?.value, new Uint8Array([0, 255]));
    assertEquals(await kv.delete("basic/b"), true);
    assertEquals(await kv.delete("basic/b"), false);
    assertEquals(await kv.get("basic/b"), null);
    const past = await kv.get("basic/b", { revision: revision + 1 });
    assertEquals(past?.value, new Uint8Array([0, 255]));
  });

  it("runs the branch of a transaction that the conditions select", async () => {
    const kv = connect();
    await kv.put("txn", "1");
    const txn = {
      if: [{ key: "txn", value: "1" }],
      then: [{ type: "put", key: "txn", value: "2" }],
      else: [{ type: "get", key: "txn" }],
    } as const;
    assertEquals((await kv.txn(txn)).succeeded, true);
    const { results: [result], succeeded } = await kv.txn(txn);
    assertEquals(succeeded, false);
    assertEquals(result?.type === "get" && toText(result.item), "2");
  });

  it("lists all pages from one revision", async () => {
    const kv = connect();
    const keys = Array.from(
      { length: 2_100 },
      (_, at) => `list/${10_000 + at}`,
    );
    await Promise.all(keys.map((key) => kv.put(key, key)));
    const found: string[] = [];
    for await (const { key } of kv.list({ prefix: "list/" })) {
      if (found.length === 0) await kv.delete("list/12099");
      found.push(key);
    }
    assertEquals(found, keys);
  });

  it("completes reads whose results span several responses", async () => {
    const kv = connect();
    const keys = Array.from({ length: 6 }, (_, at) => `big/${at}`);
    await Promise.all(keys.map((key) => kv.put(key, new Uint8Array(MIB))));
    const items = await Promise.all(keys.map((key) => kv.get(key)));
    assertEquals(items.map((item) => item?.value.length), keys.map(() => MIB));
  });

  it("rejects with the server's error code and outcome", async () => {
    const kv = connect();
    await kv.put("taken", "1");
    const remove = { type: "delete", key: "a" } as const;
    const calls: readonly (readonly [string, () => Promise<unknown>])[] = [
      [
        "preconditionFailed",
        () => kv.put("taken", "2", { expect: { type: "absent" } }),
      ],
      ["noSuchLease", () => kv.put("a", "1", { lease: 2 ** 40 })],
      ["badKey", () => kv.delete(reservedKey("revisions/7"))],
      ["badKey", () => kv.put("a".repeat(1_025), "1")],
      ["badKey", () => kv.put("", "1")],
      ["badKey", () => kv.delete("a".repeat(32_769))],
      ["badKey", () => kv.put("\ufeffa", "1")],
      ["badKey", () => kv.put("\ud83d", "1")],
      ["duplicateKey", () => kv.txn({ then: [remove, remove] })],
      ["badRequest", () => kv.lease(1)],
      ["tooLarge", () => kv.put("a", new Uint8Array(2 * MIB))],
      ["tooLarge", () => kv.put("a", new Uint8Array(6 * MIB))],
      [
        "tooLarge",
        () => kv.txn({ if: [{ key: "a", value: new Uint8Array(2 * MIB) }] }),
      ],
      [
        "unauthorized",
        () => connect(deliver, { token: "wrong" }).put("a", "1"),
      ],
      ["noSuchGroup", () => connect(deliver, { group: 9 }).put("a", "1")],
    ];
    for (const [code, call] of calls) {
      const error = await expectFailure(call());
      const { outcome, retryable } = error;
      assertEquals({ code: error.code, outcome, retryable }, {
        code,
        outcome: "notAppended",
        retryable: false,
      });
    }
    assertEquals((await expectFailure(kv.get(""))).code, "badKey");
    const { code, outcome } = await expectFailure(
      kv.get("a", { revision: 1e9 }),
    );
    assertEquals({ code, outcome }, {
      code: "futureRevision",
      outcome: undefined,
    });
    assertEquals(toText(await kv.get("taken")), "1");
  });

  it("rejects invalid options", () => {
    const endpoints = ["http://a"];
    const wrong: readonly [KvClientOptions, string][] = [
      [{ endpoints: [] }, "endpoints"],
      [{ endpoints: ["127.0.0.1:8001"] }, "127.0.0.1:8001"],
      [{ endpoints: ["http://a/?group=2"] }, "http://a/"],
      [{ endpoints, timeoutMs: 0 }, "timeoutMs"],
      [{ endpoints, timeoutMs: JSON.parse('"5000"') }, "timeoutMs"],
      [{ endpoints, group: 0 }, "group"],
    ];
    for (const [options, name] of wrong) {
      assertThrows(() => new KvClient(options), Error, name);
    }
  });

  it("refuses a misspelled condition instead of ignoring it", async () => {
    const kv = connect();
    const misspelled = JSON.parse('{"expct":{"type":"absent"}}');
    const calls = [
      () => kv.put("a", "1", misspelled),
      () => kv.delete("a", misspelled),
      () => kv.txn(misspelled),
    ];
    for (const call of calls) {
      await assertRejects(call, TypeError, "there is no option");
    }
  });

  it("rejects only the call whose value has the wrong type", async () => {
    const kv = connect();
    await Promise.all([
      kv.put("typed", "5"),
      assertRejects(
        () => kv.put("n", JSON.parse("5")),
        TypeError,
        "expected a string or a Uint8Array",
      ),
    ]);
  });

  it("applies each write once if responses are lost", async () => {
    let count = 0;
    const kv = connect(async (url, request) => {
      const response = await deliver(url, request);
      if (++count % 3 > 0) throw new Error("the response was lost");
      return response;
    });
    const keys = Array.from({ length: 1_200 }, (_, at) => `once/${at}`);
    await Promise.all(keys.map((key) => kv.put(key, "1")));
    // The first response to each delete may be lost too.
    const deleted = await Promise.all(keys.map((key) => kv.delete(key)));
    assertEquals(deleted.includes(false), false);
    await Promise.all(keys.map((key) => kv.put(key, "2")));
    const items = await Promise.all(keys.map((key) => kv.get(key)));
    assertEquals(items.filter((item) => item?.version !== 1), []);
    assert(count > 10, "no response was lost");
  });

  it("fails over if a member does not respond", async () => {
    const kv = connect((url, request) =>
      url.includes(clientAddress(1)) ? hang(request) : deliver(url, request)
    );
    await kv.put("slow", "1");
    assertEquals((await kv.get("slow"))?.version, 1);
  });

  it("fails over if a member's disk fails", async () => {
    const error = { code: "storageFailed", message: "", outcome: "unknown" };
    const kv = connect((url, request) =>
      url.includes(clientAddress(1))
        ? Promise.resolve(Response.json({ error }, { status: 500 }))
        : deliver(url, request)
    );
    await kv.put("disk", "1");
    assertEquals((await kv.get("disk"))?.version, 1);
  });

  it("reports whether an unanswered write may still take effect", async () => {
    const options = { timeoutMs: 100 };
    const refuse = () => Promise.reject(new Error("connection refused"));
    const never = await expectFailure(connect(refuse, options).put("t", "1"));
    assertEquals([never.code, never.outcome], ["timeout", "notAppended"]);
    assert(never.message.includes("connection refused"), never.message);
    const lossy = connect((url, request) => {
      const { once } = decodeRequest(request.body ?? new Uint8Array());
      // Only the request that opens the session gets a response.
      if (once === null) return deliver(url, request);
      return hang(request);
    }, { timeoutMs: 1_000 });
    const perhaps = await expectFailure(lossy.put("t", "1"));
    assertEquals([perhaps.code, perhaps.outcome], ["timeout", "unknown"]);
    const read = await expectFailure(connect(refuse, options).get("t"));
    assertEquals([read.code, read.outcome], ["timeout", undefined]);
  });

  it("does not send a call that ended while the session was opening", async () => {
    const ending = new AbortController();
    const kv = connect((url, request) => {
      if (ending.signal.aborted) return deliver(url, request);
      ending.abort();
      return Promise.reject(new Error("connection refused"));
    });
    const ended = kv.put("opening/ended", "1", { signal: ending.signal });
    const sent = kv.put("opening/sent", "1");
    await assertRejects(() => ended);
    await sent;
    assertEquals(await kv.get("opening/ended"), null);
    assertEquals(toText(await kv.get("opening/sent")), "1");
  });

  it("stops waiting for a member that hangs, even if other members refuse connections", async () => {
    let count = 0;
    const kv = connect((url, request) => {
      if (++count > 4) return deliver(url, request);
      if (count === 4) return hang(request);
      return Promise.reject(new Error("connection refused"));
    }, { timeoutMs: 10_000 });
    assertEquals(await kv.get("missing"), null);
  });

  it("retries the commands whose results did not fit into the response", async () => {
    const value = new Uint8Array(MIB);
    await connect().put("fit/big", value);
    let count = 0;
    const kv = connect(async (url, request) => {
      const response = await deliver(url, request);
      // The first request contains no commands, so lose the response to the
      // second request.
      if (++count === 2) throw new Error("the response was lost");
      return response;
    });
    const get = { type: "get", key: "fit/big" } as const;
    const put = { type: "put", key: "fit/txn", value: "1" } as const;
    const calls = [1, 2, 3].map(() => kv.txn({ then: [put, get, get] }));
    const writes = [1, 2, 3].map((at) => kv.put(`fit/${at}`, "1"));
    const results = await Promise.all(calls);
    assertEquals(results.map(({ results }) => results.length), [3, 3, 3]);
    await Promise.all(writes);
    assertEquals((await kv.get("fit/txn"))?.version, 3);
    assertEquals((await kv.get("fit/1"))?.version, 1);
  });

  it("retries a slow request, even if many later requests have finished", async () => {
    let slow: number | undefined;
    let begin: () => void = () => {};
    const begun = new Promise<void>((resolve) => begin = resolve);
    let later = 0;
    let seen = 0;
    const kv = connect((url, request) => {
      const { once } = decodeRequest(request.body ?? new Uint8Array());
      slow ??= once?.sequence;
      // Hold back the first write while the others make progress.
      const isStalled = later > 0 && later === seen;
      if (once === null || once.sequence !== slow || isStalled) {
        return deliver(url, request);
      }
      begin();
      seen = later;
      return Promise.reject(new Error("connection refused"));
    });
    const first = kv.put("ahead/slow", "1");
    await begun;
    for (; later < 1_100; later += 50) {
      const keys = Array.from({ length: 50 }, (_, at) => `ahead/fast ${at}`);
      await Promise.all(keys.map((key) => kv.put(key, "1")));
    }
    await first;
    assertEquals(toText(await kv.get("ahead/slow")), "1");
  });

  it("rejects a call when its signal aborts", async () => {
    const kv = connect((_, request) => hang(request));
    const ending = new AbortController();
    const reason = new Error("no longer needed");
    const { signal } = ending;
    const calls: Promise<unknown>[] = [
      kv.put("a", "1", { signal }),
      kv.get("a", { signal }),
      collect(kv.watch({ signal })),
    ];
    ending.abort(reason);
    calls.push(kv.delete("a", { signal }));
    const results = await Promise.allSettled(calls);
    const rejected = { status: "rejected", reason } as const;
    assertEquals(results, calls.map(() => rejected));
  });

  it("refuses further calls if too much data is waiting, except for locks and leases", async () => {
    const kv = connect((url, request) => {
      const { length } = request.body ?? "";
      return length > MIB ? hang(request) : deliver(url, request);
    });
    const ending = new AbortController();
    const { signal } = ending;
    const large = "a".repeat(MIB);
    const calls = Array.from({ length: 63 }, () => [
      kv.put("a", large, { signal }),
      kv.get(large, { signal }),
    ]).flat();
    const write = await expectFailure(kv.put("b", large));
    assertEquals([write.code, write.outcome], ["overloaded", "notAppended"]);
    const read = await expectFailure(kv.get(large));
    assertEquals([read.code, read.outcome], ["overloaded", undefined]);
    await kv.withLock({ name: "busy", owner: "a" }, () => {});
    const lease = await kv.lease(10_000);
    await lease.revoke();
    ending.abort();
    await Promise.allSettled(calls);
  });

  it("opens a new session if the group has forgotten the old one", async () => {
    let client: string | null = null;
    const kv = connect((url, request) => {
      const { body = new Uint8Array() } = request;
      client = decodeRequest(body).once?.client ?? null;
      return deliver(url, request);
    });
    await kv.put("session", "1");
    assert(client !== null);
    await trio.members[0]?.group.clearClient(client);
    const error = await expectFailure(kv.put("session", "2"));
    assertEquals([error.code, error.outcome], ["sessionExpired", "unknown"]);
    await kv.put("session", "3");
    assertEquals(toText(await kv.get("session")), "3");
  });

  it("opens a new session if the last write was long ago", async () => {
    let client: string | null = null;
    const kv = connect((url, request) => {
      const { body = new Uint8Array() } = request;
      client = decodeRequest(body).once?.client ?? null;
      return deliver(url, request);
    });
    await kv.put("idle", "1");
    assert(client !== null);
    await trio.members[0]?.group.clearClient(client);
    const { now } = Date;
    try {
      Date.now = () => now() + 6 * 60_000;
      await kv.put("idle", "2");
    } finally {
      Date.now = now;
    }
    assertEquals(toText(await kv.get("idle")), "2");
  });

  it("retries a write on a recreated cluster only if the old cluster never received it", async () => {
    // The log of this cluster is longer than that of the new one.
    for (let count = 0; count < 100; count++) await connect().put("old", "1");
    const fresh = await Trio.start({ timeoutMs: 20_000 });
    const answers = async (url: string, request: KvRequest) => {
      const { body, headers, method, signal } = request;
      const init = { method, headers, signal, body: body ?? null };
      return await fresh.members[0]?.app.fetch(new Request(url, init)) ??
        Response.error();
    };
    let send = deliver;
    const endpoints = [`http://${clientAddress(1)}`];
    const options = { endpoints };
    const kv = connect((url, request) => send(url, request), options);
    await kv.put("old", "2");
    send = answers;
    await kv.put("new", "1");
    assertEquals((await kv.get("new"))?.version, 1);

    send = deliver;
    const other = connect((url, request) => send(url, request), options);
    await other.put("old", "3");
    send = async (url, request) => {
      send = answers;
      await deliver(url, request);
      throw new Error("the response was lost");
    };
    const error = await expectFailure(other.put("sent", "1"));
    assertEquals([error.code, error.outcome], ["sessionExpired", "unknown"]);
    assertEquals(await other.get("sent"), null);
    await fresh.stop();
  });

  it("calls `token` for every request", async () => {
    let token = "wrong";
    const kv = connect(deliver, { token: () => token });
    assertEquals((await expectFailure(kv.get("missing"))).code, "unauthorized");
    token = TOKEN;
    assertEquals(await kv.get("missing"), null);
  });

  it("calls `fetch` unbound, as browsers require", async () => {
    const kv = connect(function (this: unknown, url, request) {
      assertEquals(this, undefined);
      return deliver(url, request);
    });
    assertEquals(await kv.get("missing"), null);
  });
});

describe("KvClient.watch()", () => {
  useTrio();

  it("yields every change once, even if connections break", async () => {
    let count = 0;
    const kv = connect(async (url, request) => {
      const response = await deliver(url, request);
      if (!url.includes("/watch")) return response;
      count++;
      const body = response.body?.pipeThrough(breaking(3)) ?? null;
      return new Response(body, response);
    });
    const from = await kv.put("watch/first", "0");
    const keys = Array.from({ length: 40 }, (_, at) => `watch/${at}`);
    const writing = (async () => {
      for (const key of keys) await kv.put(key, key);
    })();
    const seen: string[] = [];
    for await (const { changes } of kv.watch({ prefix: "watch/", from })) {
      for (const { key } of changes) seen.push(key);
      if (seen.length >= keys.length) break;
    }
    await writing;
    assertEquals(seen, keys);
    assert(count > 1, "no connection broke");
  });

  it("backs off if streams end without a change", async () => {
    const ending = new AbortController();
    let count = 0;
    const kv = connect(() => {
      if (++count === 100) ending.abort();
      return Promise.resolve(
        new Response(
          'event: ready\nid: 1\ndata: {"newest":1,"refused":[]}\n\n',
          {
            headers: { "content-type": "text/event-stream" },
          },
        ),
      );
    });
    const timer = setTimeout(() => ending.abort(), 200);
    await assertRejects(() => collect(kv.watch({ signal: ending.signal })));
    clearTimeout(timer);
    assert(count < 100, "the client did not pause");
  });

  it("ends at once on `return()`, even while waiting for a change", async () => {
    const kv = connect();
    const changes = kv.watch({ key: "watch/never" });
    const next = changes.next();
    await changes.return();
    assertEquals(await next, { done: true, value: undefined });
  });

  it("throws if the member refuses the watch", async () => {
    const kv = connect(deliver, { token: "wrong" });
    assertEquals(
      (await expectFailure(collect(kv.watch()))).code,
      "unauthorized",
    );
  });
});

/** Breaks a stream after `count` chunks, in the middle of the next one. */
function breaking(count: number): TransformStream<Uint8Array, Uint8Array> {
  return new TransformStream({
    transform(chunk, controller) {
      if (count-- > 0) return controller.enqueue(chunk);
      controller.enqueue(chunk.subarray(0, chunk.length / 2));
      controller.terminate();
    },
  });
}

describe("KvClient.withLock()", () => {
  useTrio();

  it("ends the wait when its signal aborts, even if no member responds", async () => {
    const kv = connect((_, request) => hang(request), { timeoutMs: 3_000 });
    const ending = new AbortController();
    const { signal } = ending;
    const options = { name: "hanging", owner: "a", signal };
    const locked = kv.withLock(options, () => {});
    ending.abort(new Error("no longer needed"));
    await assertRejects(() => locked, Error, "no longer needed");
  });

  it("rejects with `leaseLost` if the lock is lost", async () => {
    const error = await expectFailure(
      connect().withLock(
        { name: "lost", owner: "a", ttlMs: 1_000 },
        async (signal) => {
          const item = await connect().get(lockKey("lost"));
          const lease = item?.lease ?? 0;
          await trio.members[0]?.group.propose({ type: "revoke", lease });
          if (signal.aborted) return;
          await new Promise((resolve) =>
            signal.addEventListener("abort", resolve)
          );
        },
      ),
    );
    assertEquals(error.code, "leaseLost");
  });

  it("watches the lock only while it waits for it", async () => {
    const options = { name: "watched", owner: "b" };
    let watch: AbortSignal | undefined;
    const next = connect((url, request) => {
      if (url.includes("/watches")) watch = request.signal;
      return deliver(url, request);
    });
    let waiting: Promise<void> | undefined;
    await connect().withLock({ ...options, owner: "a" }, async () => {
      waiting = next.withLock(options, async () => {
        await until(() => watch?.aborted === true);
      });
      await until(() => watch !== undefined);
    });
    await waiting;
  });

  it("provides mutual exclusion, with increasing tokens", async () => {
    const steps: string[] = [];
    const tokens: number[] = [];
    const run = (owner: string) =>
      connect().withLock({ name: "job", owner }, async (signal, token) => {
        steps.push(`${owner} begins`);
        tokens.push(token);
        await connect().put("lock/step", owner);
        assertEquals(signal.aborted, false);
        steps.push(`${owner} ends`);
        return owner;
      });
    const owners = await Promise.all([run("a"), run("b")]);
    assertEquals(owners, ["a", "b"]);
    const [first = ""] = steps;
    const [one, two] = first.startsWith("a") ? ["a", "b"] : ["b", "a"];
    assertEquals(steps, [
      `${one} begins`,
      `${one} ends`,
      `${two} begins`,
      `${two} ends`,
    ]);
    assert((tokens[0] ?? 0) < (tokens[1] ?? 0));
  });
});
