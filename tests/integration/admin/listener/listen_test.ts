/** Tests how the listener speaks HTTP/1.1 on this runtime. */
import { assertEquals, assertLess, assertRejects } from "@std/assert";
import { connect } from "node:net";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { Connections } from "../../../../src/admin/http/listener/connections.ts";
import {
  createHttpServer,
  runListener,
  startListener,
} from "../../../../src/admin/http/listener/listen.ts";
import { describeHttp1 } from "../../../support/admin/listener/http1_suite.ts";
import {
  listen,
  withListener,
} from "../../../support/admin/listener/servers.ts";
import { exchange, RawClient } from "../../../support/raw_client.ts";
import { until } from "../../../support/waiting.ts";

describeHttp1("The listener", listen);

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

it("The listener parses the pipeline of only one refused client per turn (H110)", async () => {
  const [clientCount, length] = [12, 300];
  let [inTurn, most] = [0, 0];
  const count = () => {
    if (inTurn++ === 0) setImmediate(() => inTurn = 0);
    most = Math.max(most, inTurn);
  };
  const connections = new Connections({ maxPipelined: 100 });
  const server = createHttpServer(() => new Promise(() => {}), connections)
    .on("connection", (socket) => connections.add(socket))
    .on("request", count);
  const local = { host: "127.0.0.1", port: 0 };
  const listener = await runListener(server, local, connections);
  const clients = Array.from(Array(clientCount), () => new RawClient(listener));
  await until(() => connections.open === clientCount);
  const pipeline = "GET / HTTP/1.1\r\nHost: x\r\n\r\n".repeat(length);
  for (const client of clients) client.send(pipeline);
  await Promise.all(clients.map(({ closed }) => closed));
  await listener.close(0);
  assertLess(most, 2 * length);
});

it("The listener rejects if the address is in use", () =>
  withListener({}, async ({ address }) => {
    await assertRejects(
      () => startListener(address, () => new Response(), new Connections()),
      Error,
      "in use",
    );
  }));
