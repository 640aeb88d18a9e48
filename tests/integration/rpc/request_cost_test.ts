/** What a request costs each kind of route is bounded before it is paid. */
import { once } from "node:events";
import { createServer } from "node:http";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Hono } from "hono";
import { defineMachine } from "../../../mod.ts";
import { adminApp, limitBodies, limitChunks } from "../../../src/admin/mod.ts";
import { isRaftError } from "../../../src/contracts/errors.ts";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { accepting } from "../../support/machines/define/support.ts";
import { RawClient } from "../../support/raw_client.ts";
import { times } from "../../support/shapes.ts";
import { sleep } from "../../support/waiting.ts";

const ROUTES = ["/rpc/v1", "/admin/data/call", "/own"];
const TOKEN = "operator-token";
const newMachine = defineMachine({
  state: {},
  commands: { take: { input: accepting(), run() {} } },
});

type Post = (
  route: string,
  body: BodyInit,
  token?: string,
) => Promise<number>;

function withRoutes(test: (post: Post) => Promise<void>): Promise<void> {
  return withVirtualTime(async () => {
    const member = await startCustomMember({
      id: 1,
      members: ["raft:1"],
      machine: newMachine(),
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      log: false,
    });
    await member.ready;
    const bodies = limitBodies(member, 1 << 20);
    const rpc = rpcApp(member, {
      expose: ["take"],
      authorize: ({ request }) =>
        request.headers.get("authorization") === `Bearer ${TOKEN}` && "ada",
    });
    const app = new Hono()
      .route("/rpc", rpc)
      .route("/admin", adminApp(member, { token: TOKEN }))
      .post("/own", async (c) => c.json(await bodies.json(c.req.raw, () => 0)))
      .onError((error) => {
        const status = isRaftError(error) ? error.httpStatus : 500;
        return new Response(null, { status });
      });
    try {
      await test(async (route, body, token = TOKEN) => {
        const headers = {
          "authorization": `Bearer ${token}`,
          "content-type": "application/json",
        };
        const init = { method: "POST", headers, body, duplex: "half" };
        return (await app.request(route, init)).status;
      });
    } finally {
      await member.stop();
    }
  });
}

function toBody(input: string, name = "take"): string {
  return `{"name":"${name}","input":${input}}`;
}

/** Returns a body that counts the chunks that were read from it. */
function inChunks(text: string, size: number) {
  const bytes = new TextEncoder().encode(text);
  const counter = { count: 0 };
  const stream = new ReadableStream(
    {
      pull(controller) {
        const at = size * counter.count++;
        if (at >= bytes.length) controller.close();
        else controller.enqueue(bytes.subarray(at, at + size));
      },
    },
    { highWaterMark: 0 },
  );
  return Object.assign(counter, { stream });
}

/** Returns the length of the longest text that `JSON.parse` got during `work`. */
async function longestParsed(work: () => Promise<void>): Promise<number> {
  const { parse } = JSON;
  let longest = 0;
  JSON.parse = (text, reviver) => {
    longest = Math.max(longest, text.length);
    return parse(text, reviver);
  };
  try {
    await work();
    return longest;
  } finally {
    JSON.parse = parse;
  }
}

describe("a request", () => {
  const costly = [
    "[".repeat(1_000_000),
    JSON.stringify(times(200_000, () => ({}))),
    JSON.stringify(Object.fromEntries(times(20_000, (at) => [at, 0]))),
    JSON.stringify({ $set: times(20_000, (at) => at) }),
  ];

  for (const route of ROUTES) {
    it(`to ${route} is not parsed if it has too many values`, () =>
      withRoutes(async (post) => {
        const longest = await longestParsed(async () => {
          for (const input of costly) {
            assertEquals(await post(route, toBody(input)), 413);
          }
        });
        assert(longest < 1_000);
      }));

    it(`to ${route} succeeds in one-byte chunks, and in packets at once`, () =>
      withRoutes(async (post) => {
        const text = (length: number) => toBody(`"é${"x".repeat(length)}"`);
        assertEquals(await post(route, inChunks(text(500), 1).stream), 200);
        const start = Date.now();
        assertEquals(await post(route, inChunks(text(2e5), 536).stream), 200);
        assert(Date.now() - start < 50, "The packets were throttled");
      }));

    it(`to ${route} shares a rate of tiny chunks with all others`, () =>
      withRoutes(async (post) => {
        const text = toBody(`"${"x".repeat(200)}"`);
        const bodies = times(5, () => inChunks(text, 1));
        const posts = bodies.map(({ stream }) => post(route, stream));
        await sleep(100);
        const count = bodies.reduce((sum, { count }) => sum + count, 0);
        assert(count < 700, `${count} chunks were read`);
        assertEquals(await Promise.all(posts), times(5, () => 200));
      }));
  }

  it("is refused instead of queueing behind a crowd of tiny chunks", () =>
    withRoutes(async (post) => {
      const route = "/rpc/v1";
      const statuses = await Promise.all(
        times(
          300,
          () => post(route, inChunks(toBody("0"), 1).stream, "wrong"),
        ),
      );
      assertEquals(new Set(statuses), new Set([403, 503]));
    }));

  it("without credentials has no tag revived, and is not read by the admin API", () =>
    withRoutes(async (post) => {
      // Reviving this tag fails the call.
      const input = '{"$bigint":"x"}';
      assertEquals(await post("/rpc/v1", toBody(input)), 400);
      assertEquals(await post("/rpc/v1", toBody(input), "wrong"), 403);
      assertEquals(await post("/rpc/v1", toBody(input, "other"), "wrong"), 404);
      const body = inChunks(toBody(input), 1);
      assertEquals(await post("/admin/data/call", body.stream, "wrong"), 401);
      assertEquals(body.count, 0);
    }));

  it("of 480 KB in one-byte chunks is given up after few of them", () =>
    withRoutes(async (post) => {
      const bodies = times(2, () => inChunks(" ".repeat(480_000), 1));
      const statuses = await Promise.all(
        bodies.map(({ stream }) => post("/rpc/v1", stream, "wrong")),
      );
      assertEquals(statuses, [503, 503]);
      for (const { count } of bodies) assert(count < 2_000, `${count} chunks`);
    }));
});

describe("limitChunks()", () => {
  /** Returns how many chunks the request got, and whether it was completed. */
  async function receive(chunkCount: number): Promise<[number, boolean]> {
    const server = createServer();
    await once(server.listen(0, "127.0.0.1"), "listening");
    const result = new Promise<[number, boolean]>((resolve) =>
      server.on("request", (request) => {
        let count = 0;
        limitChunks(request);
        request.on("data", () => count++).on("error", () => {});
        request.on("end", () => resolve([count, true]));
        request.socket.on("close", () => resolve([count, false]));
      })
    );
    const { port } = Object(server.address());
    const client = new RawClient({ address: { host: "127.0.0.1", port } });
    client.send(
      "POST / HTTP/1.1\r\nhost: a\r\ntransfer-encoding: chunked\r\n\r\n" +
        `${"1\r\na\r\n".repeat(chunkCount)}0\r\n\r\n`,
    );
    const received = await result;
    server.closeAllConnections();
    await Promise.all([client.closed, once(server.close(), "close")]);
    return received;
  }

  it("lets a few thousand one-byte chunks pass, but does not buffer 480,000", async () => {
    assertEquals((await receive(2_000))[1], true);
    // Node merges the chunks of each read, so its request may complete.
    const [count] = await receive(480_000);
    assert(count < 10_000, `${count} chunks were buffered`);
  });
});
