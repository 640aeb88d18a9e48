import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { Readable } from "node:stream";
import { after, before, describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { respondToError } from "../../../../src/admin/middleware.ts";
import { Problem } from "../../../../src/admin/problem.ts";
import { KvApp } from "../../../../contrib/etcd/server/app.ts";
import { BodyReader } from "../../../../contrib/etcd/http/body.ts";
import {
  type FetchHandler,
  type HttpServer,
  listen,
  type RequestEnv,
} from "../../../../contrib/etcd/http/listen.ts";
import { Hono } from "hono";
import { RawClient } from "../../../support/raw_client.ts";
import { until } from "../../../support/waiting.ts";

const MINUTE_MS = 60_000;

/**
 * Sends the headers of a PUT and the beginning of its body together. Without a
 * length, the body is chunked.
 */
function put(server: HttpServer, length?: number, start = ""): RawClient {
  const framing = length === undefined
    ? "Transfer-Encoding: chunked"
    : `Content-Length: ${length}`;
  return new RawClient(server).send(
    `PUT /kv/a HTTP/1.1\r\nHost: localhost\r\n${framing}\r\n\r\n${start}`,
  );
}

/** Responds with the body of the request. */
function echo(bodies: BodyReader): FetchHandler {
  return new Hono<{ Bindings: RequestEnv }>()
    .put(
      "*",
      async (c) => c.body(await bodies.read(c.req.raw, undefined, c.env)),
    )
    .onError(respondToError).fetch;
}

describe("a PUT request with an incomplete body", () => {
  const app = new KvApp({ timeoutMs: 20_000, bodyTimeoutMs: 30 });
  let host: RaftHost;
  let server: HttpServer;
  before(async () => {
    const address = "member-1:1";
    const transport = new MemoryNetwork().transport();
    const storage = new MemoryStorage();
    host = await RaftHost.start({
      log: false,
      deployment: "kv",
      address,
      storage,
      transport,
    });
    const machine = new KvMachine();
    const members = [{ id: 1, address }];
    const catalog = await startCatalog(host, {
      newMachine: () => new KvMachine(),
      id: 1,
      members,
      machine,
    });
    app.attach(catalog, machine);
    server = await listen({ host: "127.0.0.1", port: 0 }, app.fetch);
  });
  after(async () => {
    app.close();
    await server.close(0);
    await host.stop();
  });

  const stalled: readonly [string, number | undefined, string][] = [
    ["no data of a small body", 3, ""],
    ["half of a small body", 100, "x".repeat(50)],
    ["half of a large body", 100_000, "x".repeat(50_000)],
    ["no data of a large body", 1 << 20, ""],
    ["half of a chunked body", undefined, "5\r\nhello\r\n"],
  ];
  for (const [what, length, sent] of stalled) {
    it(`gets 408 with notAppended, and the connection closes: ${what}`, async () => {
      const client = put(server, length).send(sent);
      const response = await client.answer;
      assertStringIncludes(response, "HTTP/1.1 408 ");
      assertStringIncludes(response, `"code":"bodyTimeout"`);
      assertStringIncludes(response, `"outcome":"notAppended"`);
      assertMatch(response, /^connection: close\r$/im);
      await client.closed;
      await client.end();
      // Send the headers and the body together. Otherwise, the body could
      // exceed its time limit if the process pauses.
      const next = put(server, 3, "abc");
      assertStringIncludes(await next.answer, "HTTP/1.1 200 ");
      await next.end();
    });
  }
});

describe("BodyReader behind a server", () => {
  const bodies = new BodyReader({
    bodyBudgetBytes: 200_000,
    bodyTimeoutMs: MINUTE_MS,
  });
  let server: HttpServer;
  before(async () => {
    server = await listen({ host: "127.0.0.1", port: 0 }, echo(bodies));
  });
  after(() => {
    return server.close(0);
  });

  async function held(isSo: (bytes: number) => boolean): Promise<void> {
    await until(() => isSo(bodies.heldBytes));
  }

  const most = "0123456789".repeat(6_000);
  const rest = "abcdefghij".repeat(2_000);
  // The budget has no room for this body in addition to the first one.
  const surplus = "x".repeat(150_000);

  for (const announced of [true, false]) {
    const contentLength = (text: string) => announced ? text.length : undefined;
    const framed = (text: string) =>
      announced ? text : `${text.length.toString(16)}\r\n${text}\r\n`;
    const last = announced ? "" : "0\r\n\r\n";
    const how = announced ? "with" : "without";

    it(`responds with 503 if the bodies exceed the memory budget, ${how} a content length`, async () => {
      const first = put(server, contentLength(most + rest))
        .send(framed(most));
      await held((bytes) => bytes >= most.length);
      const second = put(server, announced ? 1_000_000 : undefined)
        .send(announced ? surplus : `F4240\r\n${surplus}`);
      const refusal = await second.answer;
      assertStringIncludes(refusal, "HTTP/1.1 503 ");
      assertStringIncludes(refusal, `"code":"overloaded"`);
      assertStringIncludes(refusal, `"outcome":"notAppended"`);
      assertMatch(refusal, /^retry-after: 1\r$/im);
      assertMatch(refusal, /^connection: close\r$/im);
      await second.end();
      // The memory budget still has room for a small body. The server also
      // continues to receive the first body.
      const small = put(server, 3).send("abc");
      assertMatch(await small.answer, /\r\n\r\nabc$/);
      await small.end();
      first.send(framed(rest) + last);
      assert((await first.answer).endsWith(`\r\n\r\n${most}${rest}`));
      await first.end();
      assertEquals(bodies.heldBytes, 0);
    });
  }

  it("releases the memory of an incomplete body when the client disconnects", async () => {
    const client = put(server, 80_000).send(most);
    await held((bytes) => bytes >= most.length);
    await client.end();
    await held((bytes) => bytes === 0);
    const again = put(server, 60_000).send(most);
    assert((await again.answer).endsWith(most));
    await again.end();
  });

  it("refuses a small body if there is no memory for it", async () => {
    const none = new BodyReader({ bodyBudgetBytes: 2 });
    const full = await listen({ host: "127.0.0.1", port: 0 }, echo(none));
    const client = put(full).send("3\r\nabc\r\n");
    assertStringIncludes(await client.answer, `"code":"overloaded"`);
    await client.end();
    await full.close(0);
  });

  it("accepts a small, complete body even if the memory budget is exhausted", async () => {
    const none = new BodyReader({ bodyBudgetBytes: 2 });
    const full = await listen({ host: "127.0.0.1", port: 0 }, echo(none));
    const client = put(full, 3, "abc");
    assertMatch(await client.answer, /\r\n\r\nabc$/);
    assertEquals(none.heldBytes, 0);
    await client.end();
    await full.close(0);
  });
});

describe("BodyReader", () => {
  it("fails if the client has disconnected before the body is read", async () => {
    const incoming = new Readable().destroy();
    const request = new Request("http://x/", { method: "PUT" });
    const read = () => new BodyReader().read(request, 10, { incoming });
    await assertRejects(read, Problem, "closed");
  });

  it("holds at most twice the received bytes, even if a body arrives byte by byte", async () => {
    const bodies = new BodyReader({ bodyTimeoutMs: MINUTE_MS });
    const incoming = new Readable({ read() {} });
    const body = bodies.read(putRequest(incoming));
    const sent = new Uint8Array(1_000).map((_, i) => i);
    for (let i = 0; i < sent.length; i += 1) {
      // A socket can deliver a single byte as a view of a buffer of 64 KiB.
      const chunk = new Uint8Array(65_536);
      chunk.set(sent.subarray(i, i + 1));
      incoming.push(chunk.subarray(0, 1));
      await new Promise((resolve) => setImmediate(resolve));
      assert(bodies.heldBytes > i && bodies.heldBytes <= 2 * (i + 1));
    }
    incoming.push(null);
    const received = await body;
    assertEquals(new Uint8Array(received), sent);
    assertEquals(received.buffer.byteLength, sent.length);
    assertEquals(bodies.heldBytes, 0);
  });

  it("reserves an eighth of the memory for small bodies", async () => {
    const bodies = new BodyReader({ bodyBudgetBytes: 80_000 });
    const incoming = [10_000, 66_000, 60_000].map((bytes) => {
      const request = new Readable({ read() {} });
      request.push(new Uint8Array(bytes));
      return request;
    });
    const [first, large, small] = incoming.map((request) =>
      bodies.read(putRequest(request))
    );
    await assertRejects(async () => await large, Problem, "than 70000 bytes");
    for (const request of incoming) request.push(null);
    assertEquals((await first)?.length, 10_000);
    assertEquals((await small)?.length, 60_000);
  });

  it("evicts stalled bodies to make room for a new one", async () => {
    const bodies = new BodyReader({ bodyBudgetBytes: 400_000 });
    const now = performance.now;
    let skippedMs = 0;
    performance.now = () => now.call(performance) + skippedMs;
    const begin = async () => {
      const incoming = new Readable({ read() {} });
      const body = bodies.read(putRequest(incoming));
      await send(incoming);
      return { incoming, body };
    };
    const send = async (incoming: Readable) => {
      incoming.push(new Uint8Array(100_000));
      await new Promise((resolve) => setImmediate(resolve));
    };
    try {
      const [stalled, active] = [await begin(), await begin()];
      const failed = assertRejects(
        async () => await stalled.body,
        Problem,
        "all unfinished bodies together",
      );
      skippedMs = 2_000;
      await send(active.incoming);
      const next = await begin();
      await failed;
      for (const { incoming } of [active, next]) incoming.push(null);
      assertEquals((await active.body).length, 200_000);
      assertEquals((await next.body).length, 100_000);
    } finally {
      performance.now = now;
    }
  });
});

function putRequest(incoming: Readable): Request {
  const chunks = incoming[Symbol.asyncIterator]();
  const body = new ReadableStream({
    async pull(controller) {
      const { done, value } = await chunks.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
  });
  const init = { method: "PUT", body, duplex: "half" };
  return new Request("http://x/kv/a", init);
}
