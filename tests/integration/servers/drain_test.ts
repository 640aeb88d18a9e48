/** `shutDownOnSignal` and `drainable` with the runtime's own server. */
import { once } from "node:events";
import { connect as connectHttp2 } from "node:http2";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertMatch,
  assertRejects,
  assertThrows,
} from "@std/assert";
import { drainable, shutDownOnSignal } from "@balsa/raft/member";
import { Hono } from "hono";
import { beginDrain } from "../../../src/member/drainable.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { startNativeServer } from "../../support/native_server.ts";
import { freeAddress } from "../../support/ports.ts";
import { RawClient } from "../../support/raw_client.ts";
import {
  call,
  head,
  post,
  ROUTES,
  type Service,
  statusOf,
  withService,
} from "../../support/service.ts";
import { until } from "../../support/waiting.ts";

const CLOSE = /^connection: close\r$/im;
const IS_NATIVE = "Deno" in globalThis || "Bun" in globalThis;
const LIVEZ = head("GET /admin/livez");

/** Returns a function that triggers the shutdown, and resolves with its code. */
function prepare({ member, server }: Service, options: object) {
  const stop = new AbortController();
  const { signal } = stop;
  const fixed = { exit: false, server, signal, watchdog: false };
  const ended = shutDownOnSignal(member, { ...fixed, ...options });
  return () => (stop.abort(), ended);
}

describe("shutDownOnSignal() with the runtime's server", () => {
  it("fails no request under load, and asks each client to leave", () =>
    withService(async (service) => {
      const acknowledged: string[] = [];
      const paths = Array(4).fill(Object.values(ROUTES)).flat();
      const load = Promise.all(paths.map(async (path, id) => {
        const client = service.connect();
        for (let count = 0;; count++) {
          const response = await client.ask(post(path, call(`${id}.${count}`)));
          assertEquals(statusOf(response), 200, response);
          acknowledged.push(`${id}.${count}`);
          if (CLOSE.test(response)) return await client.end();
        }
      }));
      let stored: unknown[] = [];
      const close = () =>
        load.then(service.listTexts).then((texts) => stored = texts);
      const shutDown = prepare(service, { close });
      await Promise.race([load, until(() => acknowledged.length > 100)]);
      assert(acknowledged.length > 100);
      const [code] = await Promise.all([shutDown(), load]);
      assertEquals([code, stored.sort()], [0, acknowledged.sort()]);
    }));

  it("answers the uploads that are running when the server closes", () =>
    withService(async (service) => {
      const requests = Object.values(ROUTES).map((at) => post(at, call("a")));
      let stored: unknown[] = [];
      const finish = async () => {
        await Promise.all(clients.map((client) => client.send("}").answer));
        stored = await service.listTexts();
      };
      const shutDown = prepare(service, { drainMs: 0, close: finish });
      const clients = requests
        .map((request) => service.connect().send(request.slice(0, -1)));
      await until(() => service.countRequests() === clients.length);
      assertEquals(await shutDown(), 0);
      for (const { text } of clients) {
        assertEquals(statusOf(text), 200, text);
        assertMatch(text, CLOSE);
      }
      assertEquals(stored.length, clients.length);
    }));

  it("finishes each upload that it has begun, while new ones keep coming", () =>
    withService(async (service) => {
      const upload = (text: string) =>
        service.connect().send(post("/own", call(text)).slice(0, -1));
      const closing = Promise.withResolvers<void>();
      const options = { drainMs: 0, close: () => closing.resolve() };
      const shutDown = prepare(service, options);
      const first = upload("first");
      await until(() => service.countRequests() === 1);
      const ended = shutDown();
      await closing.promise;

      // Deno's port stays open, and the other servers refuse the connection.
      const late = upload("late");
      await late.answer;
      assertEquals(service.countRequests(), 1);
      if ("Deno" in globalThis) {
        assertEquals(statusOf(late.text), 503, late.text);
        assertMatch(late.text, /"outcome":"notAppended"/);
        assertEquals(statusOf(await service.connect().ask(LIVEZ)), 200);
      }
      await late.end();
      await first.send("}").answer;
      assertEquals(statusOf(first.text), 200, first.text);
      assertEquals(await ended, 0);
    }));

  it("gives up on an upload that stalls", () =>
    withService(async (service) => {
      const shutDown = prepare(service, { drainMs: 0, graceMs: 10 });
      service.connect().send(post("/own", call("a")).slice(0, -1));
      await until(() => service.countRequests() === 1);
      assertEquals(await shutDown(), 0);
      const other = drainable(() => new Response());
      const request = new Request("http://a/", { method: "PUT", body: "a" });
      assertEquals((await other(request)).status, 200);
    }));

  it("closes the port and the idle connections", () =>
    withService(async (service) => {
      const shutDown = prepare(service, { drainMs: 0 });
      const client = service.connect();
      assert(!CLOSE.test(await client.ask(LIVEZ)));
      assertEquals(await shutDown(), 0);
      assertEquals(await client.ask(LIVEZ), "");
      await assertRejects(() => fetch(`http://${service.address}`));
    }));

  it("refuses anything else as a server", () =>
    withService(({ member, server: real }) => {
      const wrong = [new Hono(), Promise.resolve(real), member, { close() {} }];
      for (const server of [...wrong, 8000, null] as never[]) {
        assertThrows(
          () => shutDownOnSignal(member, { server, exit: false }),
          TypeError,
          "a server of Deno.serve, Bun.serve or node:http",
        );
      }
      return Promise.resolve();
    }));

  // Only `Deno.serve` accepts HTTP/2 by default.
  if (!("Deno" in globalThis)) return;
  it("serves HTTP/2 during the drain, and ends it with GOAWAY", () =>
    withService(async (service) => {
      const session = connectHttp2(`http://${service.address}`);
      const get = async (path: string) => {
        const stream = session.request({ ":path": path }).resume();
        const [headers] = await once(stream, "response");
        return [headers[":status"], headers.connection];
      };
      assertEquals(await get("/admin/livez"), [200, undefined]);
      const goaway = once(session, "goaway");
      const ended = prepare(service, {})();
      await until(() => service.member.status().draining);
      assertEquals(await get("/admin/readyz"), [503, undefined]);
      assertEquals((await goaway)[0], 0);
      assertEquals(await ended, 0);
      session.destroy();
    }));
});

describe("drainable()", () => {
  type Handler = (request: Request, env: never) => unknown;

  /** Returns the heads of the responses before and during a drain. */
  async function askTwice(handler: Handler, request = head("GET /")) {
    const address = await freeAddress();
    const fetch = drainable(handler as () => Response);
    const websocket = { message() {} };
    const { close } = await startNativeServer(
      address,
      { fetch },
      { websocket },
    );
    const ask = async () => {
      const client = new RawClient({ address: parseAddress(address) });
      await client.send(request).includes("\r\n\r\n");
      await client.end();
      return `${client.text.split("\r\n\r\n")[0]}`.toLowerCase().split("\r\n")
        .filter((line) => !/^(date|keep-alive|connection: keep)/.test(line))
        .sort();
    };
    const before = await ask();
    const endDrain = beginDrain();
    const during = await ask().finally(endDrain);
    await close();
    return { before, during };
  }

  const RESPONSES = {
    "a text": () => new Response("text"),
    "JSON": () => Response.json({}, { status: 201 }),
    "a blob": () => new Response(new Blob(["a"], { type: "image/png" })),
    "no content": () => new Response(null, { status: 204 }),
    "a redirect, whose headers are immutable": () =>
      Response.redirect("http://other/", 307),
    "two cookies": () =>
      new Response("", {
        headers: [["set-cookie", "a=1"], ["set-cookie", "b=2"]],
      }),
  };
  for (const [name, respond] of Object.entries(RESPONSES)) {
    it(`adds only Connection: close to ${name}`, async () => {
      const { before, during } = await askTwice(respond);
      assertEquals(during, [...before, "connection: close"].sort());
    });
  }

  it("passes on the server's second argument", async () => {
    const { during } = await askTwice((_, env) =>
      new Response(null, { status: env ? 204 : 500 })
    );
    assert(during.includes("http/1.1 204 no content"), `${during}`);
  });

  // With `node:http`, an upgrade does not reach the handler.
  if (!IS_NATIVE) return;
  it("leaves an upgrade unchanged", async () => {
    const { before, during } = await askTwice(
      (request, server: { upgrade(request: Request): boolean }) =>
        "Bun" in globalThis
          ? void server.upgrade(request)
          : Deno.upgradeWebSocket(request).response,
      head(
        "GET /",
        "connection: upgrade",
        "upgrade: websocket",
        "sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==",
        "sec-websocket-version: 13",
      ),
    );
    assert(before.includes("http/1.1 101 switching protocols"), `${before}`);
    assertEquals(during, before);
  });
});
