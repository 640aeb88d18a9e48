/** Tests the limits that the listener puts on its connections. */
import {
  assert,
  assertEquals,
  assertGreater,
  assertStringIncludes,
} from "@std/assert";
import { connect, type Socket } from "node:net";
import { describe, it } from "node:test";
import type { FetchHandler } from "../../../../src/admin/listener/listen.ts";
import { withListener } from "../../../support/admin/listener/servers.ts";
import { until } from "../../../support/waiting.ts";

const GET = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n";
const HALF_HEAD = "GET / HTTP/1.1\r\nHos";
const HALF_BODY =
  "PUT / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\nhalf";

/** A connection that records the text from the server. */
class Client {
  readonly closed: Promise<string>;
  readonly connected: Promise<void>;
  readonly #socket: Socket;
  #text = "";
  #answered: () => void = () => {};

  constructor(port: number) {
    const socket = connect(port, "127.0.0.1");
    this.#socket = socket;
    this.connected = new Promise((resolve) => socket.on("connect", resolve));
    this.closed = new Promise((resolve) => {
      socket.on("close", () => resolve(this.#text));
    });
    // The server closes connections in these tests, so ignore the errors.
    socket.on("error", () => {});
    socket.on("data", (bytes) => {
      this.#text += bytes;
      this.#answered();
    });
  }

  /** The text that has arrived. */
  get text(): string {
    return this.#text;
  }

  /** Sends raw text. */
  send(text: string): this {
    this.#socket.write(text);
    return this;
  }

  /** Resolves when data arrives. */
  answer(): Promise<void> {
    return new Promise((resolve) => this.#answered = resolve);
  }

  /** Sends a request and waits until the body of the response arrives. */
  async ask(): Promise<void> {
    const start = this.#text.length;
    this.send(GET);
    do await this.answer(); while (
      !/\r\n\r\n./.test(this.#text.slice(start))
    );
  }

  /** Sends a request without reading the response. */
  stall(): this {
    this.#socket.pause();
    return this.send(GET);
  }

  end(): void {
    this.#socket.destroy();
  }
}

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
      assertEquals(server.connections.evictedCount, 1);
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
        new Client(address.port).send(HALF_BODY);
        await until(() => connections.running === 1);
        new Client(address.port).send(HALF_HEAD);
        new Client(address.port).send(HALF_HEAD);
        await until(() => connections.evictedCount === 1);
        assertEquals(connections.running, 0);
      },
      () => new Promise(() => {}),
    );
  });

  it("sends GOAWAY on an HTTP/2 connection that opens during the drain", async () => {
    let isTold = false;
    const serveHttp2 = () => ({ close: () => isTold = true });
    await withListener({ serveHttp2 }, async ({ address, connections }) => {
      connections.drain();
      new Client(address.port).send("PRI * HTTP/2.0");
      await until(() => isTold);
    });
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
  // The limit starts once the whole response is written. Bun's own `Response`
  // yields its body in chunks, so the server would still be writing.
  const whole = { overrideGlobalObjects: true };

  it("closes a connection whose client does not read the response in time", async () => {
    await withListener(
      { ...whole, responseMs: 50 },
      async ({ address, connections }) => {
        const client = new Client(address.port).stall();
        await client.connected;
        while (connections.open === 0) await nextTurn();
        while (connections.open > 0) await nextTurn();
        client.end();
      },
      large,
    );
  });

  describe("with responses that clients do not read", () => {
    const bytes = 8 << 20;
    const limits = { maxUnreadBytes: 3 * bytes };
    const answer: FetchHandler = (_, env) =>
      env.reserve?.(bytes) === true
        ? new Response(new Uint8Array(bytes))
        : new Response("refused");

    it("refuses further large responses, and closes the oldest connections after a second", async () => {
      await withListener(limits, async ({ address, connections }) => {
        const { port } = address;
        const stalled = [1, 2, 3].map(() => new Client(port).stall());
        while (connections.unreadBytes < limits.maxUnreadBytes) {
          await nextTurn();
        }
        const refused = new Client(port);
        await refused.ask();
        // On a slow machine, the second may be over already.
        const isLate = connections.evictedCount > 0;
        assert(refused.text.includes("refused") || isLate, refused.text);
        let text = "refused";
        while (text.includes("refused")) {
          const client = new Client(port);
          await client.ask();
          text = client.text;
          client.end();
        }
        assertGreater(connections.evictedCount, 0);
        assert(connections.unreadBytes <= limits.maxUnreadBytes);
        for (const client of [...stalled, refused]) client.end();
        while (connections.unreadBytes > 0) await nextTurn();
      }, answer);
    });

    it("reserves nothing for a client that has disconnected", async () => {
      let begun: () => void = () => {};
      const running = new Promise<void>((resolve) => begun = resolve);
      let finish: () => void = () => {};
      const finished = new Promise<void>((resolve) => finish = resolve);
      await withListener(limits, async ({ address, connections }) => {
        const client = new Client(address.port).send(HALF_BODY);
        await running;
        client.end();
        // Meanwhile, the server can notice that the client has disconnected.
        const other = new Client(address.port);
        for (let count = 0; count < 10; count++) await other.ask();
        finish();
        while (connections.running > 0) await nextTurn();
        assertEquals(connections.unreadBytes, 0);
        other.end();
      }, async ({ method }, env) => {
        if (method !== "PUT") return new Response("ok");
        begun();
        await finished;
        env.reserve?.(bytes);
        return new Response("ok");
      });
    });

    it("counts no unread bytes after reserve() has closed the caller's own connection", async () => {
      await withListener(limits, async ({ address, connections }) => {
        await new Client(address.port).send(GET).closed;
        assertEquals(connections.unreadBytes, 0);
      }, async (_, env) => {
        // The second reservation succeeds once the first one counts as stalled.
        env.reserve?.(limits.maxUnreadBytes);
        while (env.reserve?.(bytes) === false) await nextTurn();
        return new Response("ok");
      });
    });

    it("releases all parts of a response", async () => {
      await withListener(limits, async ({ address, connections }) => {
        const url = `http://127.0.0.1:${address.port}/`;
        assertEquals(await (await fetch(url)).text(), "ok");
        while (connections.running > 0) await nextTurn();
        assertEquals(connections.unreadBytes, 0);
      }, (_, env) => {
        assertEquals([1, 2].map(() => env.reserve?.(bytes)), [true, true]);
        return new Response("ok");
      });
    });

    it("sends large responses one after another without a limit", async () => {
      await withListener(limits, async ({ address }) => {
        const url = `http://127.0.0.1:${address.port}/`;
        for (let count = 0; count < 10; count++) {
          const response = await fetch(url);
          assertEquals((await response.arrayBuffer()).byteLength, bytes);
        }
      }, answer);
    });
  });

  it("closes stalled connections to make room for a new client", async () => {
    await withListener({ ...whole, maxConnections: 2 }, async ({ address }) => {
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

function nextTurn(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, 1));
}
