import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { connect } from "node:net";
import { after, before, describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { respondToError } from "../../../../src/admin/middleware.ts";
import { Problem } from "../../../../src/admin/problem.ts";
import {
  type HttpServer,
  listen,
  type RequestEnv,
} from "../../../../contrib/etcd/http/listen.ts";
import { Hono } from "hono";
import { BodyReader } from "../../../../contrib/etcd/http/body.ts";
import { decode, getPath } from "../../../../contrib/etcd/http/target.ts";
import { CA, HOSTS } from "../../../support/certificates.ts";
import {
  exchange,
  RawClient,
  type RawTarget,
} from "../../../support/raw_client.ts";
import { until } from "../../../support/waiting.ts";

const LIMIT = 1 << 20;
const bodies = new BodyReader();

/** Responds with the key and the length of the body. */
const { fetch: echo } = new Hono<{ Bindings: RequestEnv }>({ getPath })
  .all("/kv/:key{.*}", async ({ req }) => {
    if (req.method === "HEAD") {
      return new Response(null, { headers: { "content-length": "5" } });
    }
    const key = decode(req.param("key"));
    if (key === undefined) throw new Problem(400, "badKey", "Bad key");
    const body = req.method === "PUT" ? await bodies.read(req.raw) : "";
    return Response.json({ key, bytes: body.length });
  }).onError(respondToError);

for (const isTls of [false, true]) {
  describe(`the HTTP server on this runtime, ${isTls ? "with" : "without"} TLS`, () => {
    let server: HttpServer & RawTarget;
    before(async () => {
      const options = isTls ? { tls: () => HOSTS.host } : {};
      server = {
        ...await listen({ host: "127.0.0.1", port: 0 }, echo, options),
        ca: isTls ? CA : undefined,
      };
    });
    after(() => {
      return server.close(0);
    });

    const raw = (...parts: readonly (string | Uint8Array)[]) =>
      exchange(server, ...parts);

    const head = "Host: x\r\nConnection: close\r\n";

    const targets: readonly [string, string][] = [
      ["/kv/plain", "plain"],
      ["/kv/a/../b", "a/../b"],
      ["/kv/..", ".."],
      ["/kv/%2e%2e/x", "../x"],
      ["/kv/a//b", "a//b"],
      ["http://x/kv/absolute", "absolute"],
    ];
    for (const [target, key] of targets) {
      it(`passes the request target ${target} to the handler unchanged`, async () => {
        const response = await raw(`GET ${target} HTTP/1.1\r\n${head}\r\n`);
        assertStringIncludes(
          response,
          `{"key":${JSON.stringify(key)},"bytes":0}`,
        );
      });
    }

    it("responds to pipelined requests of all kinds in order", async () => {
      const starts = ["GET /kv/1", "PUT /kv/2", "GET /kv//3", "GET /kv/4"];
      const client = new RawClient(server).send(
        starts.map((start) => `${start} HTTP/1.1\r\nHost: x\r\n\r\n`).join(""),
      );
      await client.includes(`"key":"4"`);
      await client.end();
      const keys = client.text.match(/"key":"[^"]*"/g);
      assertEquals(keys, ["1", "2", "/3", "4"].map((key) => `"key":"${key}"`));
    });

    it("reads the headers of each request on a connection", async () => {
      const bodies = ["abc", "abcde", "abc", ""];
      const client = new RawClient(server).send(
        bodies.map((body) =>
          `PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: ${body.length}\r\n\r\n${body}`
        ).join(""),
      );
      await client.includes(`"bytes":0`);
      await client.end();
      const lengths = client.text.match(/"bytes":\d+/g);
      assertEquals(lengths, bodies.map((body) => `"bytes":${body.length}`));
    });

    it("reads the path only from the request line, not from the Host header", async () => {
      for (const host of ["x/kv/b?", "x/kv/b#", "x\\kv\\b?", "/kv/b?"]) {
        const response = await raw(
          `GET /kv/a HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`,
        );
        assert(!response.includes(`"key":"b"`), `${host}: ${response}`);
      }
    });

    it("responds to HEAD with the given content length and without a body", async () => {
      const response = await raw(`HEAD /kv/a HTTP/1.1\r\n${head}\r\n`);
      assertMatch(response, /^content-length: 5\r$/im);
      assertMatch(response, /\r\n\r\n$/);
    });

    it("reads a body in several parts, with and without a content length", async () => {
      const half = "x".repeat(LIMIT / 2);
      const whole = await raw(
        `PUT /kv/a HTTP/1.1\r\n${head}Content-Length: ${LIMIT}\r\n\r\n`,
        half,
        half,
      );
      assertStringIncludes(whole, `"bytes":${LIMIT}}`);
      const size = half.length.toString(16);
      const chunked = await raw(
        `PUT /kv/a HTTP/1.1\r\n${head}Transfer-Encoding: chunked\r\n\r\n`,
        `${size}\r\n${half}\r\n`,
        `${size}\r\n${half}\r\n0\r\n\r\n`,
      );
      assertStringIncludes(chunked, `"bytes":${LIMIT}}`);
    });

    it("responds with 413 to a Content-Length above the limit before the body is sent", async () => {
      const response = await raw(
        `PUT /kv/a HTTP/1.1\r\n${head}Content-Length: ${LIMIT + 1}\r\n\r\n`,
      );
      assertStringIncludes(response, "HTTP/1.1 413 ");
      assertStringIncludes(response, `"code":"tooLarge"`);
    });

    it("responds with 413 to a chunked body as soon as it exceeds the limit", async () => {
      const chunk = new Uint8Array(LIMIT);
      const response = await raw(
        `PUT /kv/a HTTP/1.1\r\n${head}Transfer-Encoding: chunked\r\n\r\n`,
        `${LIMIT.toString(16)}\r\n`,
        chunk,
        `\r\n1\r\nx\r\n`,
      );
      assertStringIncludes(response, "HTTP/1.1 413 ");
    });

    it("delivers an error response to a client that uploads its whole body before reading", async () => {
      const bytes = new Uint8Array(16 * LIMIT);
      const length = `Content-Length: ${bytes.length}\r\n\r\n`;
      const requests = [
        `PUT /kv/a HTTP/1.1\r\nHost: x\r\n${length}`,
        `PUT /kv/a HTTP/1.1\r\n${head}${length}`,
        `PUT /kv/%FF HTTP/1.1\r\nHost: x\r\n${length}`,
        `PUT /kv/%FF HTTP/1.0\r\n${length}`,
      ];
      for (const request of requests) {
        const client = new RawClient(server);
        await client.sendAll(request, bytes);
        const response = await client.answer;
        assertMatch(response, /^HTTP\/1.1 4(00|13) /);
        assertMatch(response, /^connection: close\r$/im);
        await client.closed;
      }
    });

    it("sends 100 Continue only if it reads the body", async () => {
      const expecting = (length: number) =>
        new RawClient(server).send(
          `PUT /kv/a HTTP/1.1\r\n${head}Expect: 100-continue\r\n`,
          `Content-Length: ${length}\r\n\r\n`,
        );
      const refused = expecting(LIMIT + 1);
      assertMatch(await refused.answer, /^HTTP\/1.1 413 /);
      await refused.end();
      const taken = expecting(3);
      await taken.received("HTTP/1.1 100 Continue\r\n\r\n");
      assertStringIncludes(await taken.send("abc").answer, `"bytes":3}`);
      await taken.end();
    });

    it("responds with 417 to an unknown expectation", async () => {
      const response = await raw(
        `PUT /kv/a HTTP/1.1\r\n${head}Expect: a-miracle\r\n`,
        "Content-Length: 3\r\n\r\nabc",
      );
      assertMatch(response, /^HTTP\/1.1 417 /);
      assertStringIncludes(response, `"code":"unsupportedBody"`);
    });

    it("ignores upgrade offers, with and without a body", async () => {
      const offer = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n" +
        "HTTP2-Settings: AAMAAABkAAQCAAAAAAIAAAAA\r\n";
      const responses = [
        await raw(`GET /kv/a HTTP/1.1\r\nHost: x\r\n${offer}\r\n`),
        await raw(
          `PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n${offer}\r\nabc`,
        ),
      ];
      assertMatch(responses[0] ?? "", /^HTTP\/1.1 200 [^]*"bytes":0}$/);
      assertMatch(responses[1] ?? "", /^HTTP\/1.1 200 [^]*"bytes":3}$/);
    });

    it("serves HTTP/1.0 requests without a Host header", async () => {
      const response = await raw("GET /kv/old HTTP/1.0\r\n\r\n");
      assertMatch(response, /^HTTP\/1.[01] 200 /);
      assertStringIncludes(response, `{"key":"old","bytes":0}`);
    });

    it("does not wait for the rest of a body after the client has half-closed", async () => {
      const client = new RawClient(server)
        .send(`PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nabc`)
        .finish();
      const response = await client.answer;
      assert(!response.includes("408"), response);
      await client.closed;
    });

    it("serves other clients after a client has disconnected in the middle of a body", async () => {
      await new Promise<void>((resolve) => {
        const socket = connect(server.address.port, "127.0.0.1", () => {
          socket.write(
            `PUT /kv/a HTTP/1.1\r\n${head}Content-Length: 100\r\n\r\nhalf`,
            () => socket.destroy(),
          );
        });
        socket.on("close", () => resolve());
      });
      const response = await raw(`GET /kv/after HTTP/1.1\r\n${head}\r\n`);
      assertStringIncludes(response, `{"key":"after","bytes":0}`);
    });

    it("rejects if the address is in use", async () => {
      await assertRejects(() => listen(server.address, echo), Error, "in use");
    });
  });
}

describe("pipelined requests", () => {
  it("run one after another", async () => {
    const events: string[] = [];
    let release: () => void = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    const server = await listen({ host: "127.0.0.1", port: 0 }, async (
      request,
    ) => {
      const { pathname } = new URL(request.url);
      events.push(`${pathname} begins`);
      if (pathname === "/first") await released;
      events.push(`${pathname} ends`);
      return new Response("");
    });
    const request = (path: string) => `GET ${path} HTTP/1.1\r\nHost: x\r\n\r\n`;
    const client = new RawClient(server)
      .send(request("/first") + request("/second"));
    // When the server has responded to these requests, it has also received the
    // request for `/second`.
    for (let i = 0; i < 3; i += 1) await exchange(server, request("/other"));
    release();
    while (!events.includes("/second ends")) {
      await exchange(server, request("/other"));
    }
    assertEquals(
      events.filter((event) => !event.startsWith("/other")),
      ["/first begins", "/first ends", "/second begins", "/second ends"],
    );
    await client.end();
    await server.close(0);
  });
});

describe("a client that disconnects before the response", () => {
  it("causes the response body to be cancelled", async () => {
    let respond: (response: Response) => void = () => {};
    let begun: () => void = () => {};
    const running = new Promise<void>((resolve) => begun = resolve);
    const server = await listen({ host: "127.0.0.1", port: 0 }, () => {
      begun();
      return new Promise<Response>((resolve) => respond = resolve);
    });
    const socket = connect(server.address.port, "127.0.0.1");
    socket.on("error", () => {});
    socket.write("GET / HTTP/1.1\r\nHost: x\r\n\r\n");
    await running;
    // Unlike a normal disconnect, a reset is visible to the server at once.
    socket.resetAndDestroy();
    await until(() => server.connections.open === 0);
    await new Promise<void>((cancel) => {
      respond(new Response(new ReadableStream({ cancel: () => cancel() })));
    });
    await server.close(0);
  });
});

describe("HttpServer.close()", () => {
  it("waits for a running request, then refuses connections", async () => {
    let release: () => void = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    let begun: () => void = () => {};
    const running = new Promise<void>((resolve) => begun = resolve);
    const server = await listen({ host: "127.0.0.1", port: 0 }, async () => {
      begun();
      await released;
      return new Response("late");
    });
    const url = `http://127.0.0.1:${server.address.port}/`;
    const response = fetch(url);
    await running;
    const closed = server.close(20_000);
    release();
    assertEquals(await (await response).text(), "late");
    await closed;
    await assertRejects(() => fetch(url));
  });

  it("does not wait longer than its grace period", async () => {
    let begun: () => void = () => {};
    const running = new Promise<void>((resolve) => begun = resolve);
    let release: () => void = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    const server = await listen({ host: "127.0.0.1", port: 0 }, async () => {
      begun();
      await released;
      return new Response("too late");
    });
    const response = fetch(`http://127.0.0.1:${server.address.port}/`)
      .then((response) => response.text(), () => "cut off");
    await running;
    // The request blocks until `release()`, so only the grace period can end
    // `close`.
    await server.close(10);
    release();
    await response;
  });
});

it("the HTTP server yields to the event loop between pipelined requests", async () => {
  let [inTurn, most] = [0, 0];
  const server = await listen({ host: "127.0.0.1", port: 0 }, () => {
    most = Math.max(most, ++inTurn);
    setImmediate(() => inTurn = 0);
    return new Response("ok");
  }, {});
  const request = "GET / HTTP/1.1\r\nHost: x\r\n\r\n";
  const client = new RawClient(server).send(request.repeat(50));
  await until(() => client.text.match(/ 200 /g)?.length === 50);
  await client.end();
  await server.close(0);
  assertEquals(most, 1);
});
