import {
  assert,
  assertEquals,
  assertGreater,
  assertStringIncludes,
} from "@std/assert";
import { connect, type Socket } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import {
  type FetchHandler,
  type HttpOptions,
  type HttpServer,
  listen,
} from "../../../contrib/etcd/http/listen.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import { startKv } from "./program.ts";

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

async function withServer(
  limits: HttpOptions,
  use: (server: HttpServer) => Promise<void>,
  answer: FetchHandler = () => new Response("ok"),
): Promise<void> {
  const server = await listen({ host: "127.0.0.1", port: 0 }, answer, limits);
  try {
    await use(server);
  } finally {
    await server.close(0);
  }
}

describe("the HTTP server", () => {
  it("closes connections that are idle for too long", async () => {
    await withServer({ idleMs: 50 }, async ({ address }) => {
      const text = await new Client(address.port).send(GET).closed;
      assertStringIncludes(text, "200 OK");
    });
  });

  for (const [what, sent] of [["nothing", ""], ["half a header", HALF_HEAD]]) {
    it(`closes a connection at the time limit if the client has sent ${what}`, async () => {
      await withServer({ headMs: 50 }, async ({ address }) => {
        const text = await new Client(address.port).send(sent ?? "").closed;
        assert(!text.includes("200 OK"), text);
      });
    });
  }

  it("closes the longest idle connection to accept a new one", async () => {
    await withServer({ maxConnections: 2 }, async (server) => {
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
    await withServer({ maxConnections: 2 }, async ({ address }) => {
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
    await withServer(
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
    await withServer({ serveHttp2 }, async ({ address, connections }) => {
      connections.drain();
      new Client(address.port).send("PRI * HTTP/2.0");
      await until(() => isTold);
    });
  });

  it("responds to health checks even if clients use all connections", async () => {
    let finish: () => void = () => {};
    const finished = new Promise<void>((resolve) => finish = resolve);
    await withServer({ maxConnections: 4 }, async (server) => {
      const { connections, address: { port } } = server;
      const clients = [1, 2, 3, 4].map(() => new Client(port).send(GET));
      let refused = 0;
      for (const { closed } of clients) closed.then(() => refused++);
      while (connections.running + refused < clients.length) await nextTurn();
      for (const path of ["/healthz", "/readyz?groups=all"]) {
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
      if (!/healthz|readyz/.test(url)) await finished;
      return new Response("ok");
    });
  });

  for (const count of [100, 20_000]) {
    it(`releases all resources after a client disconnects with ${count} pending requests`, async () => {
      let finish: () => void = () => {};
      const finished = new Promise<void>((resolve) => finish = resolve);
      await withServer({}, async ({ address, connections }) => {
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
    await withServer(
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

  it("closes a connection whose client does not read the response in time", async () => {
    await withServer({ responseMs: 50 }, async ({ address, connections }) => {
      const client = new Client(address.port).stall();
      await client.connected;
      while (connections.open === 0) await nextTurn();
      while (connections.open > 0) await nextTurn();
      client.end();
    }, large);
  });

  describe("with responses that clients do not read", () => {
    const bytes = 8 << 20;
    const limits = { maxUnreadBytes: 3 * bytes };
    const answer: FetchHandler = (_, env) =>
      env?.reserve?.(bytes) === true
        ? new Response(new Uint8Array(bytes))
        : new Response("refused");

    it("refuses further large responses, and closes the oldest connections after a second", async () => {
      await withServer(limits, async ({ address, connections }) => {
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
      await withServer(limits, async ({ address, connections }) => {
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
        env?.reserve?.(bytes);
        return new Response("ok");
      });
    });

    it("counts no unread bytes after reserve() has closed the caller's own connection", async () => {
      await withServer(limits, async ({ address, connections }) => {
        await new Client(address.port).send(GET).closed;
        assertEquals(connections.unreadBytes, 0);
      }, async (_, env) => {
        // The second reservation succeeds once the first one counts as stalled.
        env?.reserve?.(limits.maxUnreadBytes);
        while (env?.reserve?.(bytes) === false) await nextTurn();
        return new Response("ok");
      });
    });

    it("releases all parts of a response", async () => {
      await withServer(limits, async ({ address, connections }) => {
        const url = `http://127.0.0.1:${address.port}/`;
        assertEquals(await (await fetch(url)).text(), "ok");
        while (connections.running > 0) await nextTurn();
        assertEquals(connections.unreadBytes, 0);
      }, (_, env) => {
        assertEquals([1, 2].map(() => env?.reserve?.(bytes)), [true, true]);
        return new Response("ok");
      });
    });

    it("sends large responses one after another without a limit", async () => {
      await withServer(limits, async ({ address }) => {
        const url = `http://127.0.0.1:${address.port}/`;
        for (let count = 0; count < 10; count++) {
          const response = await fetch(url);
          assertEquals((await response.arrayBuffer()).byteLength, bytes);
        }
      }, answer);
    });
  });

  it("closes stalled connections to make room for a new client", async () => {
    await withServer({ maxConnections: 2 }, async ({ address }) => {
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

/**
 * Writes a value exactly once. If the server closes the connection, retries the
 * request with the same idempotency key.
 */
async function putSurely(port: number, sequence: number): Promise<unknown> {
  for (;;) {
    try {
      const response = await fetch(`http://127.0.0.1:${port}/kv/a`, {
        method: "PUT",
        headers: { "idempotency-key": `files/${sequence}` },
        body: "x".repeat(1_000),
      });
      return await response.json();
    } catch (error) {
      if (!(error instanceof TypeError)) throw error;
    }
  }
}

function nextTurn(): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, 1));
}

it("a member refuses to start if its open file limit is too low", async () => {
  const server = startKv(
    ["serve", "--id", "1", "--members", "1=127.0.0.1:9"],
    { script: `ulimit -n 95; exec "$@"` },
  );
  const { code, err } = await server.end();
  assertEquals(code, 1);
  assertStringIncludes(err, "may open only 95 files, expected at least 96");
});

describe("a member that may open only 128 files", () => {
  const kinds: readonly [string, string][] = [
    ["idle connections", ""],
    ["half-sent requests", HALF_BODY],
  ];
  for (const [what, sent] of kinds) {
    it(`accepts writes while there are 300 ${what}`, async () => {
      const directory = temporaryDirectory();
      const [http = 0, raft = 0] = await freePorts(2);
      const server = startKv(
        [
          "serve",
          ...["--id", "1", "--members", `1=127.0.0.1:${raft}`],
          ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "data")],
          // Small segments and frequent snapshots make the member open files
          // often.
          ...["--segment-bytes", "4096", "--snapshot-entries", "10"],
          ...["--snapshot-trailing", "0", "--drain", "0"],
        ],
        { script: `ulimit -n 128; exec "$@"` },
      );
      const clients: Client[] = [];
      try {
        await server.line(/^ready/);
        for (let i = 0; i < 300; i += 1) {
          clients.push(new Client(http).send(sent), new Client(raft));
        }
        await Promise.all(clients.map(({ connected }) => connected));
        for (let i = 1; i <= 50; i += 1) {
          assertEquals(await putSurely(http, i), { revision: i });
        }
        assertEquals((await server.signal("SIGTERM")).code, 0);
      } finally {
        for (const client of clients) client.end();
        await server.signal("SIGKILL");
      }
    });
  }
});
