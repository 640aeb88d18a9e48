/** Tests how the listener speaks HTTP/1.1 on this runtime. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { EventEmitter, once } from "node:events";
import { connect } from "node:net";
import { after, before, describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { Hono } from "hono";
import {
  type HttpServer,
  startListener,
} from "../../../../src/admin/listener/listen.ts";
import { readText, respondToError } from "../../../../src/admin/middleware.ts";
import { Problem } from "../../../../src/admin/problem.ts";
import { CA } from "../../../support/certificates.ts";
import {
  exchange,
  RawClient,
  type RawTarget,
} from "../../../support/raw_client.ts";
import { until } from "../../../support/waiting.ts";
import {
  listen,
  tlsHandshakes,
  withListener,
} from "../../../support/admin/listener/servers.ts";

const LIMIT = 1 << 20;

/** Emits `begin` and `abort` for the requests to `/waiting`. */
const waiting = new EventEmitter();

/** Responds with the key and the length of the body. */
const { fetch: echo } = new Hono()
  .all("/refused", () => {
    throw new Problem(400, "badRequest", "Refused without reading the body");
  })
  .post("/waiting", async ({ req: { raw } }) => {
    await raw.text();
    const aborted = once(raw.signal, "abort");
    waiting.emit("begin");
    await aborted;
    waiting.emit("abort");
    return new Response("");
  })
  .all("/kv/:key{.*}", async ({ req }) => {
    if (req.method === "HEAD") {
      return new Response(null, { headers: { "content-length": "5" } });
    }
    const body = req.method === "PUT" ? await readText(req.raw, LIMIT) : "";
    return Response.json({ key: req.param("key"), bytes: body.length });
  })
  .options("*", () => new Response(null, { status: 204 }))
  .onError(respondToError);

for (const isTls of [false, true]) {
  describe(`The listener, ${isTls ? "with" : "without"} TLS`, () => {
    let server: HttpServer & RawTarget;
    before(async () => {
      const options = isTls ? { handshakes: tlsHandshakes() } : {};
      server = {
        ...await listen(echo, options),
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
      ["/kv/a/../b", "b"],
      ["/kv/a/%2e%2E/x", "x"],
      ["/kv/a//b", "a//b"],
      ["http://x/kv/absolute", "absolute"],
    ];
    for (const [target, key] of targets) {
      it(`accepts the request target ${target}`, async () => {
        const response = await raw(`GET ${target} HTTP/1.1\r\n${head}\r\n`);
        assertStringIncludes(
          response,
          `{"key":${JSON.stringify(key)},"bytes":0}`,
        );
      });
    }

    it("accepts names in capitals and any form of an IPv6 address as the host", async () => {
      const hosts = [
        "NODE-1:8001",
        "[0:0:0:0:0:0:0:1]:8001",
        "[::FFFF:1.2.3.4]:80",
      ];
      for (const host of hosts) {
        const response = await raw(
          `GET /kv/a HTTP/1.1\r\nHost: ${host}\r\n\r\n`,
        );
        assertMatch(response, /^HTTP\/1.1 200 /, host);
      }
    });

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
        `PUT /refused HTTP/1.1\r\nHost: x\r\n${length}`,
        `PUT /refused HTTP/1.0\r\n${length}`,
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
      const expecting = (path: string) =>
        new RawClient(server).send(
          `PUT ${path} HTTP/1.1\r\n${head}Expect: 100-continue\r\n`,
          "Content-Length: 3\r\n\r\n",
        );
      const refused = expecting("/refused");
      assertMatch(await refused.answer, /^HTTP\/1.1 400 /);
      await refused.end();
      const taken = expecting("/kv/a");
      await taken.received("HTTP/1.1 100 Continue\r\n\r\n");
      assertStringIncludes(await taken.send("abc").answer, `"bytes":3}`);
      await taken.end();
    });

    it("leaves an unknown expectation to the handler", async () => {
      const response = await raw(
        `PUT /kv/a HTTP/1.1\r\n${head}Expect: a-miracle\r\n`,
        "Content-Length: 3\r\n\r\nabc",
      );
      assertStringIncludes(response, `"bytes":3}`);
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

    it("closes the connection if the client half-closes it in the middle of a body", async () => {
      const client = new RawClient(server)
        .send(`PUT /kv/a HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nabc`)
        .finish();
      await client.closed;
      assert(!client.text.includes(" 200 "), client.text);
    });

    const hangUps: Record<string, (client: RawClient) => unknown> = {
      "closes its connection": (client) => client.end(),
      "closes the sending side of its connection": (client) => client.finish(),
    };
    for (const [way, hangUp] of Object.entries(hangUps)) {
      it(`aborts the signal of a request if the client ${way}`, async () => {
        const [begun, aborted] = [
          once(waiting, "begin"),
          once(waiting, "abort"),
        ];
        const client = new RawClient(server).send(
          "POST /waiting HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\n{}",
        );
        await begun;
        await hangUp(client);
        await aborted;
        await client.end();
      });
    }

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
      await assertRejects(
        () => startListener(server.address, echo),
        Error,
        "in use",
      );
    });
  });
}

describe("pipelined requests", () => {
  it("run one after another", async () => {
    const events: string[] = [];
    let release: () => void = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    const server = await listen(async (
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
    const server = await listen(() => {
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
  it("waits for a running request, tells its client to disconnect, then refuses connections", async () => {
    let release: () => void = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    let begun: () => void = () => {};
    const running = new Promise<void>((resolve) => begun = resolve);
    const server = await listen(async () => {
      begun();
      await released;
      return new Response("late");
    });
    const url = `http://127.0.0.1:${server.address.port}/`;
    const response = fetch(url);
    await running;
    const closed = server.close(20_000);
    release();
    assertEquals((await response).headers.get("connection"), "close");
    assertEquals(await (await response).text(), "late");
    await closed;
    await assertRejects(() => fetch(url));
  });

  it("does not wait longer than its grace period", async () => {
    let begun: () => void = () => {};
    const running = new Promise<void>((resolve) => begun = resolve);
    let release: () => void = () => {};
    const released = new Promise<void>((resolve) => release = resolve);
    const server = await listen(async () => {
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

it("The listener yields to the event loop between pipelined requests", async () => {
  let [inTurn, most] = [0, 0];
  const server = await listen(() => {
    most = Math.max(most, ++inTurn);
    setImmediate(() => inTurn = 0);
    return new Response("ok");
  });
  const request = "GET / HTTP/1.1\r\nHost: x\r\n\r\n";
  const client = new RawClient(server).send(request.repeat(50));
  await until(() => client.text.match(/ 200 /g)?.length === 50);
  await client.end();
  await server.close(0);
  assertEquals(most, 1);
});

describe("The listener", () => {
  const request = "GET / HTTP/1.1\r\nHost: x\r\n\r\n";

  it("closes new connections until its owner is ready", () => {
    let isReady = false;
    return withListener({ isReady: () => isReady }, async (server) => {
      assertEquals(await exchange(server, request), "");
      isReady = true;
      assertMatch(await exchange(server, request), /^HTTP\/1.1 200 /);
    });
  });

  it("lets a handler disconnect its client", () =>
    withListener({}, async (server) => {
      assertEquals(await exchange(server, request), "");
    }, (_, { disconnect }) => {
      disconnect?.();
      return new Response("too late");
    }));

  it("does not count small responses as unread", () =>
    withListener(
      { maxUnreadBytes: 1 << 20 },
      async (server) => {
        assertMatch(await exchange(server, request), /\[true,true,false\]$/);
      },
      (_, { reserve }) =>
        Response.json([1 << 20, 100, 1 << 20].map((bytes) => reserve?.(bytes))),
    ));
});
