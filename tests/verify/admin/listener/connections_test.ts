/** Tests the limits that the listener puts on its connections. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describe, it, mock } from "node:test";
import {
  Client,
  GET,
  HALF_BODY,
  HALF_HEAD,
  nextTurn,
} from "../../../support/admin/listener/client.ts";
import { withListener } from "../../../support/admin/listener/servers.ts";
import { until } from "../../../support/waiting.ts";

describe("The listener", () => {
  it("closes connections that are idle for too long", async () => {
    await withListener({ idleMs: 50 }, async ({ address }) => {
      const text = await new Client(address.port).send(GET).closed;
      assertStringIncludes(text, "200 OK");
    });
  });

  for (const [what, sent] of [["nothing", ""], ["half a header", HALF_HEAD]]) {
    it(`closes a connection at the time limit if the client has sent ${what}`, async () => {
      await withListener({ headMs: 50 }, async ({ address }) => {
        const text = await new Client(address.port).send(sent ?? "").closed;
        assert(!text.includes("200 OK"), text);
      });
    });
  }

  it("closes the longest idle connection to accept a new one", async () => {
    await withListener({ maxConnections: 2 }, async (server) => {
      const { port } = server.address;
      const first = new Client(port);
      await first.ask();
      const second = new Client(port);
      await second.ask();
      await first.ask();
      const third = new Client(port);
      await third.ask();
      await second.closed;
      await first.ask();
      assertEquals(server.connections.open, 2);
      first.end();
      third.end();
    });
  });

  it("evicts a connection with an incomplete request body at the connection limit", async () => {
    let begun: () => void = () => {};
    const running = new Promise<void>((resolve) => begun = resolve);
    let finish: () => void = () => {};
    const finished = new Promise<void>((resolve) => finish = resolve);
    let count = 0;
    await withListener({ maxConnections: 2 }, async ({ address }) => {
      const busy = new Client(address.port).send(GET);
      const stalled = new Client(address.port).send(HALF_BODY);
      await running;
      const fresh = new Client(address.port).send(GET);
      await stalled.closed;
      const responses = [busy.answer(), fresh.answer()];
      finish();
      await Promise.all(responses);
      busy.end();
      fresh.end();
    }, async () => {
      count += 1;
      if (count === 2) begun();
      await finished;
      return new Response("ok");
    });
  });

  it("evicts a slow request before a newer connection that has not sent its own yet", async () => {
    await withListener(
      { maxConnections: 2 },
      async ({ address, connections }) => {
        const slow = new Client(address.port).send(HALF_BODY);
        await until(() => connections.running === 1);
        new Client(address.port).send(HALF_HEAD);
        new Client(address.port).send(HALF_HEAD);
        await slow.closed;
        assertEquals(connections.running, 0);
      },
      () => new Promise(() => {}),
    );
  });

  it("responds to health checks even if clients use all connections", async () => {
    let finish: () => void = () => {};
    const finished = new Promise<void>((resolve) => finish = resolve);
    await withListener({ maxConnections: 4 }, async (server) => {
      const { connections, address: { port } } = server;
      const clients = [1, 2, 3, 4].map(() => new Client(port).send(GET));
      let refused = 0;
      for (const { closed } of clients) closed.then(() => refused++);
      while (connections.running + refused < clients.length) await nextTurn();
      for (const path of ["/livez", "/readyz?groups=all"]) {
        // This client sends nothing, so it must make room for the health check.
        const silent = new Client(port);
        await silent.connected;
        const check = new Client(port).send(GET.replace("/", path));
        assertStringIncludes(await check.closed, "200 OK");
        assertEquals(await silent.closed, "");
      }
      for (const path of ["/", "/kv/a"]) {
        const client = new Client(port).send(GET.replace("/", path));
        assertEquals(await client.closed, "");
      }
      const next = new Client(port);
      await next.connected;
      finish();
      while (connections.running > 0) await nextTurn();
      await next.ask();
      await next.ask();
      for (const client of [...clients, next]) client.end();
    }, async ({ url }) => {
      if (!/livez|readyz/.test(url)) await finished;
      return new Response("ok");
    });
  });

  for (const count of [100, 20_000]) {
    it(`releases all resources after a client disconnects with ${count} pending requests`, async () => {
      let finish: () => void = () => {};
      const finished = new Promise<void>((resolve) => finish = resolve);
      await withListener({}, async ({ address, connections }) => {
        const client = new Client(address.port).send(GET.repeat(count));
        // The server closes a connection with 20 000 open requests before it
        // responds to them.
        if (count > 1_000) await client.closed;
        else while (connections.running < count) await nextTurn();
        client.end();
        finish();
        while (connections.running > 0) await nextTurn();
      }, async () => {
        await finished;
        return new Response("ok");
      });
    });
  }

  it("limits the total number of queued requests", async () => {
    let finish = () => {};
    const finished = new Promise<void>((resolve) => finish = resolve);
    await withListener(
      { maxPipelined: 250 },
      async ({ address, connections }) => {
        const clients = Array.from(
          { length: 3 },
          () => new Client(address.port).send(GET.repeat(100)),
        );
        await Promise.race(clients.map(({ closed }) => closed));
        assert(connections.running <= 250 + clients.length);
        for (const client of clients) client.end();
        finish();
        while (connections.running > 0) await nextTurn();
      },
      async () => {
        await finished;
        return new Response("ok");
      },
    );
  });

  // The response is too large for the operating system's buffers, so the server
  // has to wait for a client that does not read.
  const large = () => Promise.resolve(new Response(new Uint8Array(32 << 20)));
  const endless = () =>
    new Response(
      new ReadableStream({
        pull: (controller) => controller.enqueue(new Uint8Array(1 << 16)),
      }),
    );

  for (const [what, respond] of Object.entries({ large, endless })) {
    it(`closes a connection whose client does not read in time (${what} response)`, async () => {
      await withListener(
        { responseMs: 50 },
        async ({ address, connections }) => {
          const client = new Client(address.port).stall();
          await until(() => connections.running === 1);
          await until(() => connections.open === 0);
          client.end();
        },
        respond,
      );
    });
  }

  it("does not time a stream that its client has read so far", async () => {
    const body = new ReadableStream({
      start: (controller) => controller.enqueue(new Uint8Array(32 << 20)),
    });
    await withListener({}, async ({ address, connections }) => {
      const client = new Client(address.port).stall();
      await until(() => connections.running === 1);
      for (let count = 0; count < 10; count++) await nextTurn();
      connections.sweep();
      client.resume();
      await until(() => client.text.length > 32 << 20);
      await nextTurn();
      const clock = mock.method(performance, "now", () => 1e9);
      connections.sweep();
      clock.mock.restore();
      assertEquals(connections.open, 1);
      client.end();
    }, () => new Response(body));
  });

  it("closes stalled connections to make room for a new client", async () => {
    await withListener({ maxConnections: 2 }, async ({ address }) => {
      const { port } = address;
      const stalled = [new Client(port).stall(), new Client(port).stall()];
      await Promise.all(stalled.map(({ connected }) => connected));
      let text = "";
      while (!text.includes("200 OK")) {
        const client = new Client(port).send(GET);
        text = await Promise.race([
          client.closed,
          client.answer().then(() => "200 OK"),
        ]);
        client.end();
      }
      for (const client of stalled) client.end();
    }, large);
  });
});
