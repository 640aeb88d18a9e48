/** Tests HTTP/2 and WebSockets on the same port as HTTP/1.1. */
import { assertEquals, assertMatch } from "@std/assert";
import type { Socket } from "node:net";
import { PassThrough } from "node:stream";
import { describe, it, mock } from "node:test";
import { CA, HOSTS } from "../../../../../tests/support/certificates.ts";
import {
  exchange,
  RawClient,
} from "../../../../../tests/support/raw_client.ts";
import { sleep, until } from "../../../../../tests/support/waiting.ts";
import { detectHttpVersion } from "../../../http/http_version.ts";
import type { FetchHandler } from "../../../http/listen.ts";
import type { UpgradeHandler } from "../../../http/upgrades.ts";
import { withListener } from "../../support/ports.ts";

const GET = "GET / HTTP/1.1\r\nHost: x\r\n\r\n";
const PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const UPGRADE =
  "GET /raft HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: WebSocket\r\n\r\n";

const countBytes: FetchHandler = async (request) =>
  Response.json((await request.text()).length);

function echo(socket: Socket): void {
  socket.on("data", (bytes) => socket.write(bytes));
  socket.on("end", () => socket.destroy());
}

describe("A port with HTTP/2", () => {
  /** Echoes each connection, and records how to begin a call on it. */
  function echoHttp2() {
    const calls: (() => () => void)[] = [];
    const close = mock.fn();
    const serveHttp2 = (socket: Socket, beginCall: () => () => void) => {
      calls.push(beginCall);
      echo(socket);
      return { close };
    };
    return { calls, close, serveHttp2 };
  }

  it("tells the versions apart, even if the first bytes arrive one by one", () =>
    withListener({ serveHttp2: echoHttp2().serveHttp2 }, async (server) => {
      for (
        const [sent, expected] of [[GET, " 200 "], [PREFACE, PREFACE]] as const
      ) {
        const client = new RawClient(server);
        for (const byte of sent.slice(0, 4)) {
          client.send(byte);
          await sleep(5);
        }
        await client.send(sent.slice(4)).includes(expected);
        await client.end();
      }
    }));

  it("hands over no connection that was closed right after its first bytes", async () => {
    const [socket, serve] = [new PassThrough(), mock.fn()];
    detectHttpVersion(socket, serve);
    socket.emit("data", new TextEncoder().encode(PREFACE));
    socket.destroy();
    // The port decides in a timer that was set before this one.
    await sleep(1);
    assertEquals(serve.mock.callCount(), 0);
  });

  it("has no idle limit for HTTP/2", () => {
    const { serveHttp2 } = echoHttp2();
    return withListener({ serveHttp2, idleMs: 20 }, async (server) => {
      const client = new RawClient(server).send(PREFACE);
      await client.received(PREFACE);
      await new RawClient(server).send(GET).closed;
      assertEquals(server.connections.open, 1);
      await client.end();
    });
  });

  it("evicts a connection only while it has no running call", () => {
    const { calls, serveHttp2 } = echoHttp2();
    return withListener({ serveHttp2, maxConnections: 1 }, async (server) => {
      const client = new RawClient(server).send(PREFACE);
      const endCall = (await until(() => calls[0]))();
      assertEquals(await exchange(server, GET), "");
      endCall();
      assertMatch(await exchange(server, GET), /^HTTP\/1.1 200 /);
      await client.closed;
    });
  });

  it("sends GOAWAY on an HTTP/2 connection that opens during the drain", async () => {
    let isTold = false;
    const serveHttp2 = () => ({ close: () => isTold = true });
    await withListener({ serveHttp2 }, async ({ address, connections }) => {
      connections.drain();
      new RawClient({ address }).send("PRI * HTTP/2.0");
      await until(() => isTold);
    });
  });

  it("sends GOAWAY once when it drains", () => {
    const { close, serveHttp2 } = echoHttp2();
    return withListener({ serveHttp2 }, async (server) => {
      await new RawClient(server).send(PREFACE).received(PREFACE);
      server.connections.drain();
      server.connections.drain();
      assertEquals(close.mock.callCount(), 1);
    });
  });
});

for (const ca of [undefined, CA]) {
  describe(`A port with WebSockets, ${ca ? "with" : "without"} TLS`, () => {
    const serveWebSocket: UpgradeHandler = ({ url }, socket) => {
      socket.write(`upgraded ${url};`);
      echo(socket);
    };
    const options = {
      serveWebSocket,
      tls: ca ? () => HOSTS.host : undefined,
    };

    it("hands over an upgraded connection, and leaves it open when it closes", () =>
      withListener(options, async (server) => {
        const client = new RawClient({ ...server, ca }).send(UPGRADE);
        await client.received("upgraded /raft;");
        assertEquals(server.connections.open, 0);
        server.connections.closeAll();
        await client.send("more").received("upgraded /raft;more");
        await client.end();
      }));

    it("serves a request that offers another protocol like any other", () =>
      withListener(options, async (server) => {
        const response = await exchange(
          { ...server, ca },
          "PUT / HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n" +
            `Content-Length: 200000\r\n\r\n${"v".repeat(200_000)}`,
        );
        assertMatch(response, /^HTTP\/1.1 200 [^]*\r\n200000$/);
      }, countBytes));

    it("does not let an upgrade overtake a pipelined request", () =>
      withListener(options, async (server) => {
        const client = new RawClient({ ...server, ca }).send(GET + UPGRADE);
        await client.closed;
        assertEquals(client.text, "");
      }, () => new Promise(() => {})));
  });
}
