/** Tests of how a port speaks HTTP/1.1, whatever comes before that. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { EventEmitter, once } from "node:events";
import { connect } from "node:net";
import { after, before, describe, it } from "node:test";
import { Hono } from "hono";
import type { HttpServer } from "../../../../src/admin/http/listener/listen.ts";
import { admitBy } from "../../../../src/admin/http/bodies.ts";
import { BodyReader } from "../../../../src/http/body_reader.ts";
import { systemClock } from "../../../../src/util/clock.ts";
import { readText, respondToError } from "../../../../src/admin/http/route.ts";
import { HttpError } from "../../../../src/admin/http_error.ts";
import { exchange, RawClient, type RawTarget } from "../../raw_client.ts";

const bodies = new BodyReader(
  systemClock(),
  admitBy(() => undefined),
  Infinity,
);
const LIMIT = 1 << 20;

/** Emits `begin` and `abort` for the requests to `/waiting`. */
const waiting = new EventEmitter();

/** Responds with the key and the length of the body. */
const { fetch: echo } = new Hono()
  .all("/refused", () => {
    throw new HttpError(400, "badRequest", "Refused without reading the body");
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
    const body = req.method === "PUT"
      ? await readText(bodies, req.raw, LIMIT)
      : "";
    return Response.json({ key: req.param("key"), bytes: body.length });
  })
  .options("*", () => new Response(null, { status: 204 }))
  .onError(respondToError);

/** Registers the tests for the server that `listen` starts. */
export function describeHttp1(
  title: string,
  listen: (
    fetch: (request: Request) => Response | Promise<Response>,
  ) => Promise<HttpServer & RawTarget>,
): void {
  describe(title, () => {
    let server: HttpServer & RawTarget;
    before(async () => {
      server = await listen(echo);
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
  });
}
