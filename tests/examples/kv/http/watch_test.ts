import { assert, assertEquals, assertMatch } from "@std/assert";
import { Buffer } from "node:buffer";
import { connect } from "node:net";
import { after, before, describe, it } from "node:test";
import {
  type HttpServer,
  listen,
} from "../../../../contrib/etcd/http/listen.ts";
import {
  changeAt,
  EventReader,
  put,
  readyAt,
} from "../../../support/event_reader.ts";
import { RawClient } from "../../../support/raw_client.ts";
import {
  assertError,
  type Call,
  parseRevision,
  Trio,
} from "../support/trio.ts";
import { until } from "../../../support/waiting.ts";

/** Sends a write and returns the revision after it. */
async function send(trio: Trio, path: string, call: Call): Promise<number> {
  const response = await trio.call(path, call);
  assert(response.status < 300, response.text);
  return parseRevision(response.json);
}

function transact(trio: Trio, ...then: readonly unknown[]): Promise<number> {
  const body = JSON.stringify({ then });
  return send(trio, "/txn", { method: "POST", body });
}

describe("GET /watch", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  function request(query: string, { headers = {}, member = 1 }: Call = {}) {
    const app = trio.members[member - 1]?.app;
    assert(app !== undefined);
    const url = `http://127.0.0.1/watch${query}`;
    return app.fetch(new Request(url, { headers: { ...headers } }));
  }

  async function open(query: string, call?: Call): Promise<EventReader> {
    return new EventReader(await request(query, call));
  }

  it("sends the documented text", async () => {
    const first = await trio.put("/kv/b", "0");
    const { body, headers } = await request("");
    assertEquals(headers.get("cache-control"), "no-store");
    const next = await transact(
      trio,
      { put: "a", value: "MQ==" },
      { delete: "b" },
    );
    assertEquals(next, first + 1);
    const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    while (!text.endsWith("]}\n\n")) text += (await reader?.read())?.value;
    await reader?.cancel();
    assertEquals(
      text,
      `event: ready\nid: ${first}\ndata: {"revision":${first}}\n\n` +
        `event: change\nid: ${next}\ndata: {"revision":${next},"changes":[` +
        `{"type":"put","key":"a","value":"MQ=="},` +
        `{"type":"delete","key":"b"}]}\n\n`,
    );
  });

  it("without ?from, begins after all acknowledged writes, on every member", async () => {
    for (const member of [1, 2, 3]) {
      const last = await trio.put("/kv/now", "old");
      const reader = await open("?prefix=now", { member });
      assertEquals(await reader.next(), readyAt(last));
      const next = await trio.put("/kv/now", "new");
      assertEquals(await reader.next(), changeAt(next, put("now", "new")));
      await reader.cancel();
    }
  });

  it("begins with the first change after the revision in the parameter `from`", async () => {
    const from = await trio.put("/kv/from", "0");
    const last = await trio.put("/kv/from", "1");
    const reader = await open(`?from=${from}`);
    assertEquals(await reader.next(), readyAt(from));
    assertEquals(await reader.next(), changeAt(last, put("from", "1")));
    await reader.cancel();
  });

  it("prefers Last-Event-ID to ?from", async () => {
    const from = await trio.put("/kv/id", "0");
    const last = await trio.put("/kv/id", "1");
    const headers = { "last-event-id": `${last}` };
    const reader = await open(`?from=${from}&key=id`, { headers });
    assertEquals(await reader.next(), readyAt(last));
    const next = await trio.put("/kv/id", "2");
    assertEquals(await reader.next(), changeAt(next, put("id", "2")));
    await reader.cancel();
    const none = await open(`?from=${from}`, {
      headers: { "last-event-id": "" },
    });
    assertEquals(await none.next(), readyAt(from));
    await none.cancel();
  });

  it("does not repeat changes to a client that is ahead of the member", async () => {
    const { follower, leader, network } = trio;
    await trio.put("/kv/ahead", "0", { member: leader });
    trio.isolate(follower);
    const last = await trio.put("/kv/ahead", "1", { member: leader });
    const opening = open(`?from=${last}`, { member: follower });
    network.heal();
    const reader = await opening;
    assertEquals(await reader.next(), readyAt(last));
    const next = await trio.put("/kv/ahead", "2");
    assertEquals(await reader.next(), changeAt(next, put("ahead", "2")));
    await reader.cancel();
  });

  it("refuses a revision that the store has not reached, for example a revision from an earlier cluster", async () => {
    const last = await trio.put("/kv/future", "0");
    for (const member of [1, 2, 3]) {
      const headers = { "last-event-id": `${last + 1}` };
      for (
        const response of [
          await request("", { headers, member }),
          await request(`?from=${last + 1}`, { member }),
        ]
      ) {
        assertEquals(response.status, 400);
        assertEquals((await response.json()).error.code, "futureRevision");
      }
    }
  });

  it("sends one event for each revision, with the selected changes in the order of the operations", async () => {
    const from = await transact(
      trio,
      { put: "w/é 1", value: "" },
      { put: "w/3", value: "" },
    );
    const next = await transact(
      trio,
      { put: "w/3", value: "Mw==" },
      { delete: "w/missing" },
      { get: "w/3" },
      { put: "other", value: "MA==" },
      { delete: "w/é 1" },
      { put: "w/2", value: "Mg==" },
    );
    await trio.put("/kv/other", "1");
    await trio.call("/kv/w%2Fmissing", { method: "DELETE" });
    const last = await trio.put("/kv/w%2F3", "4");
    assertEquals(last, next + 2);
    const deleted = { type: "delete", key: "w/é 1" };
    const selected = await open(`?prefix=w/&from=${from}`);
    assertEquals(await selected.next(), readyAt(from));
    assertEquals(
      await selected.next(),
      changeAt(next, put("w/3", "3"), deleted, put("w/2", "2")),
    );
    assertEquals(await selected.next(), changeAt(last, put("w/3", "4")));
    await selected.cancel();
    const single = await open(`?key=w%2F%C3%A9%201&from=${from - 1}`);
    assertEquals(await single.next(), readyAt(from - 1));
    assertEquals(await single.next(), changeAt(from, put("w/é 1", "")));
    assertEquals(await single.next(), changeAt(next, deleted));
    await single.cancel();
  });

  it("reports the keys of an expired lease in one event", async () => {
    const { json } = await trio.call("/leases", {
      method: "POST",
      body: `{"ttlMs":1000}`,
    });
    assert(typeof json === "object" && json !== null && "lease" in json);
    const { lease } = json;
    const then = ["l/2", "l/1"].map((put) => ({ put, value: "", lease }));
    const body = JSON.stringify({ then });
    const written = await trio.call("/txn", { method: "POST", body });
    const from = parseRevision(written.json);
    const reader = await open(`?prefix=l/&from=${from}`);
    assertEquals(await reader.next(), readyAt(from));
    const event = await reader.next();
    assertEquals(
      event,
      changeAt(
        event?.id ?? 0,
        { type: "delete", key: "l/1" },
        { type: "delete", key: "l/2" },
      ),
    );
    await reader.cancel();
  });

  it("reports when a lock changes hands", async () => {
    const reader = await open("?lock=job");
    assertEquals((await reader.next())?.type, "ready");
    const { json } = await trio.call("/locks/job", {
      method: "POST",
      body: `{"owner":"me","ttlMs":10000}`,
    });
    assert(typeof json === "object" && json !== null && "token" in json);
    const token = Number(json.token);
    const taken = { type: "acquire", name: "job", owner: "me", token };
    assertEquals(await reader.next(), changeAt(token, taken));
    await trio.call(`/locks/job?token=${token}`, { method: "DELETE" });
    const released = changeAt(token + 1, { type: "release", name: "job" });
    assertEquals(await reader.next(), released);
    await reader.cancel();
    const resumed = await open(`?lock=job&from=${token}`);
    assertEquals(await resumed.next(), readyAt(token));
    assertEquals(await resumed.next(), released);
    await resumed.cancel();
  });

  const refused: readonly [string, string, string][] = [
    ["two filters", "?key=a&prefix=b", "badRequest"],
    ["an empty key", "?key=", "badKey"],
    ["a key that is too long", `?key=${"k".repeat(32_769)}`, "badKey"],
    [
      "a prefix that is too long",
      `?prefix=${"k".repeat(32_769)}`,
      "badRequest",
    ],
    ["a negative revision", "?from=-1", "badRequest"],
    ["an empty revision", "?from=", "badRequest"],
    ["an unknown parameter", "?since=1", "badRequest"],
  ];
  for (const [what, query, code] of refused) {
    it(`refuses ${what}`, async () => {
      assertError(await trio.call(`/watch${query}`), 400, code);
    });
  }

  it("refuses a Last-Event-ID that is not a revision", async () => {
    const headers = { "last-event-id": "1x" };
    assertError(await trio.call("/watch", { headers }), 400, "badRequest");
  });

  it("responds to HEAD without a stream, and to other methods with 405 and Allow", async () => {
    const head = await trio.call("/watch", { method: "HEAD" });
    assertEquals([head.status, head.text], [200, ""]);
    assertEquals(head.headers.get("content-type"), "text/event-stream");
    for (const method of ["POST", "PUT", "DELETE", "PATCH"]) {
      const response = await trio.call("/watch", { method });
      assertError(response, 405, "wrongMethod");
      assertEquals(response.headers.get("allow"), "GET, HEAD");
    }
    const options = await trio.call("/watch", { method: "OPTIONS" });
    assertEquals([options.status, options.headers.get("allow")], [
      204,
      "GET, HEAD",
    ]);
  });

  it("does not allow cross-origin reads", async () => {
    const headers = { origin: "http://example.com" };
    const { body, headers: sent } = await request("", { headers });
    assertEquals(sent.get("access-control-allow-origin"), null);
    await body?.cancel();
  });
});

describe("GET /watch with a short history", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000, history: 4 });
  });
  after(() => trio.stop());

  it("responds with 410 and the smallest valid ?from", async () => {
    for (let n = 1; n < 10; n++) await trio.put("/kv/a", `${n}`);
    const last = await trio.put("/kv/a", "10");
    const answer = await trio.call(`/watch?from=${last - 9}`);
    assertError(answer, 410, "compacted");
    const oldest = Number(/"oldest":(\d+)/.exec(answer.text)?.[1]);
    assert(oldest <= last - 4 && oldest >= last - 8, answer.text);
    const before = await trio.call(`/watch?from=${oldest - 1}`);
    assertError(before, 410, "compacted");
    const { app } = trio.members[0] ?? {};
    const url = `http://127.0.0.1/watch?from=${oldest}`;
    const headers = { "last-event-id": `${oldest - 1}` };
    const old = await app?.fetch(new Request(url, { headers }));
    assertEquals(old?.status, 410);
    const response = await app?.fetch(new Request(url));
    assert(response !== undefined);
    const reader = new EventReader(response);
    assertEquals(await reader.next(), readyAt(oldest));
    for (let n = oldest + 1; n <= last; n++) {
      assertEquals(await reader.next(), changeAt(n, put("a", `${n}`)));
    }
    await reader.cancel();
  });
});

describe("GET /watch through a socket", () => {
  let trio: Trio;
  let server: HttpServer;
  let url: string;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000, realIo: true });
    const app = trio.members[0]?.app;
    assert(app !== undefined);
    server = await listen({ host: "127.0.0.1", port: 0 }, app.fetch);
    url = `http://127.0.0.1:${server.address.port}/watch`;
  });
  after(async () => {
    await server.close(0);
    await trio.stop();
  });

  /** Waits until the member has this number of watches. */
  async function watches(count: number): Promise<void> {
    const line = `\nbalsa_kv_watches ${count}\n`;
    await until(async () => (await trio.call("/metrics")).text.includes(line));
  }

  /** Writes until the member has noticed that its clients have gone. */
  async function writeUntilGone(key: string, value: string): Promise<void> {
    let isOver = false;
    const gone = watches(0).then(() => isOver = true);
    while (!isOver) await trio.put(`/kv/${key}`, value);
    await gone;
  }

  it("ends the stream of a client whose token is not valid any more", async () => {
    let valid = ["old-token", "new-token"];
    const secure = await Trio.start({
      timeoutMs: 10_000,
      tokens: { client: () => valid },
      watchCommentMs: 5,
    });
    const app = secure.members[0]?.app;
    assert(app !== undefined);
    const [old, current] = await Promise.all(valid.map(async (token) => {
      const headers = { authorization: `Bearer ${token}` };
      const request = new Request("http://localhost/watch", { headers });
      return new EventReader(await app.fetch(request));
    }));
    assertEquals(await old?.next(), readyAt(0));
    assertEquals(await current?.next(), readyAt(0));
    valid = ["new-token"];
    assertEquals(await old?.next(), undefined);
    await current?.comment();
    await secure.stop();
  });

  it("delivers each event before the next write", async () => {
    const reader = new EventReader(await fetch(url));
    assertEquals((await reader.next())?.type, "ready");
    for (const value of ["1", "2", "3"]) {
      const revision = await trio.put("/kv/a", value);
      assertEquals(await reader.next(), changeAt(revision, put("a", value)));
    }
    await reader.cancel();
    await writeUntilGone("a", "4");
  });

  it("cuts off a client that does not read, and frees its memory", async () => {
    const socket = connect(server.address.port, "127.0.0.1");
    socket.write("GET /watch HTTP/1.0\r\n\r\n");
    await watches(1);
    await writeUntilGone("large", "x".repeat(1 << 20));
    const parts: Uint8Array[] = [];
    for await (const part of socket) parts.push(part);
    const text = Buffer.concat(parts).toString();
    const last = [...text.matchAll(/^id: (\d+)$/gm)].at(-1)?.[1];
    assertEquals(
      text.slice(text.lastIndexOf("event: ")),
      `event: lagging\ndata: {"revision":${last}}\n\n`,
    );
  });

  it("ends the response to HEAD after the headers", async () => {
    const client = new RawClient(server)
      .send(
        "HEAD /watch HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
      );
    const text = await client.answer;
    assertMatch(text, /^HTTP\/1\.1 200 /);
    assertMatch(text, /^content-type: text\/event-stream\r$/im);
    assertMatch(text, /\r\n\r\n$/);
  });
});
