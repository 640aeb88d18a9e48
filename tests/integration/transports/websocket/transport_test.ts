/** Tests the WebSocket transport with sockets that the test controls. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { HELLO, Host } from "../../../../src/testing/suites/transport_host.ts";
import { WebSocketChannel } from "../../../../transports/websocket/channel.ts";
import {
  MAX_MESSAGE_BYTES,
  type WebSocketLike,
  WebSocketTransport,
} from "../../../../transports/websocket/mod.ts";
import { microtasks } from "../../../support/host/world.ts";
import { until } from "../../../support/waiting.ts";
import { SECRET as secret } from "../../../support/transports/link/secret_peer.ts";

class Socket extends EventTarget implements WebSocketLike {
  readyState = 1;
  bufferedAmount = 0;
  sentBytes = 0;
  isTerminated = false;
  other: Socket | undefined;

  send(data: Uint8Array): void {
    this.sentBytes += data.length;
    queueMicrotask(() => this.other?.arrive(data.buffer));
  }

  arrive(data: unknown): void {
    this.dispatchEvent(Object.assign(new Event("message"), { data }));
  }

  close(): void {
    this.readyState = 3;
  }

  terminate(): void {
    this.isTerminated = true;
  }
}

function pair(): [Socket, Socket] {
  const [near, far] = [new Socket(), new Socket()];
  [near.other, far.other] = [far, near];
  return [near, far];
}

function messageOf(grant: number, bytes: number): ArrayBuffer {
  const message = new ArrayBuffer(4 + bytes);
  new DataView(message).setUint32(0, grant);
  return message;
}

const connect = () => new Socket();

describe("WebSocketChannel", () => {
  it("sends at most one window to a peer that does not read, and the rest when it does", async () => {
    const [near, far] = pair();
    const reader = new WebSocketChannel(far, "a");
    const writing = new WebSocketChannel(near, "b").write(
      new Uint8Array(5 << 20),
    );
    await microtasks();
    assert(near.sentBytes <= 16 << 10);
    reader.authenticated();
    await reader.write(new Uint8Array(1));
    await microtasks();
    assert(near.sentBytes > 1 << 20 && near.sentBytes <= 2 << 20);
    for (let left = 5 << 20; left > 0;) {
      left -= (await reader.read())?.length ?? 0;
    }
    await writing;
  });

  it("returns flow-control credit for a small message only on request", async () => {
    const socket = new Socket();
    const channel = new WebSocketChannel(socket, "a");
    for (const [header, sentBytes] of [[0, 0], [2 ** 31, 4]] as const) {
      socket.arrive(messageOf(header, 1));
      await channel.read();
      assertEquals(socket.sentBytes, sentBytes);
    }
  });

  const ATTACKS: [string, unknown, number, string][] = [
    ["text", "hello", 1, "malformedFrame"],
    ["a message without a header", new ArrayBuffer(3), 1, "malformedFrame"],
    ["a message without data and credit", messageOf(0, 0), 1, "malformedFrame"],
    ["a flood of credit", messageOf(4_096, 0), 512, "malformedFrame"],
    ["a flood of single bytes", messageOf(0, 1), 64, "frameTooLarge"],
    [
      "a large message of a stranger",
      messageOf(0, 16 << 10),
      1,
      "frameTooLarge",
    ],
  ];
  for (const [what, message, count, code] of ATTACKS) {
    it(`refuses ${what} (H132)`, async () => {
      const socket = new Socket();
      const channel = new WebSocketChannel(socket, "a");
      for (let i = 0; i < count; i++) socket.arrive(message);
      assert(socket.isTerminated);
      assertEquals(
        (await assertRejects(() => channel.read(), RaftError)).code,
        code,
      );
    });
  }

  it("refuses an oversized message within the window", async () => {
    const socket = new Socket();
    const channel = new WebSocketChannel(socket, "a");
    channel.authenticated();
    await channel.write(new Uint8Array(1));
    socket.arrive(new ArrayBuffer(MAX_MESSAGE_BYTES));
    assert(!socket.isTerminated);
    socket.arrive(new ArrayBuffer(MAX_MESSAGE_BYTES + 1));
    assert(socket.isTerminated);
  });

  it("stops writing to a peer that grants credit without reading", async () => {
    const socket = Object.assign(new Socket(), { bufferedAmount: 5 << 20 });
    await assertRejects(() =>
      new WebSocketChannel(socket, "a").write(new Uint8Array(1))
    );
    assertEquals(socket.sentBytes, 0);
  });

  it("handles a close by the peer: replies, fails the pending write and keeps unread data", async () => {
    const socket = new Socket();
    const channel = new WebSocketChannel(socket, "a");
    const writing = channel.write(new Uint8Array(1 << 20));
    socket.arrive(messageOf(0, 3));
    socket.dispatchEvent(new Event("close"));
    assertEquals(socket.readyState, 3);
    await assertRejects(() => writing);
    assertEquals(
      [await channel.read(), await channel.read()],
      [new Uint8Array(3), null],
    );
  });
});

describe("WebSocketTransport", () => {
  const hostAt = (address: string, transport: WebSocketTransport) =>
    new Host(transport, { deployment: "tests", address });

  it("serves a socket accepted before `start`", async () => {
    const [near, far] = pair();
    const late = new WebSocketTransport({ secret, connect });
    const early = new WebSocketTransport({
      secret,
      connect: () => near,
      tuning: { dialTimeoutMs: 60_000 },
    });
    const [a, b] = [hostAt("ws://a/", early), hostAt("ws://b/", late)];
    late.accept(far);
    await a.start();
    early.send(b.address, HELLO);
    await until(() => near.sentBytes > 0);
    await b.start();
    await until(() => b.received.length === 1);
    await Promise.all([early.close(), late.close()]);
  });

  it("queues a limited number of sockets before `start`, and none after `close`", async () => {
    const transport = new WebSocketTransport({
      secret,
      connect,
      tuning: { maxHalfOpen: 1 },
    });
    const [first, second, third] = [connect(), connect(), connect()];
    transport.accept(first);
    transport.accept(second);
    assert(first.isTerminated && !second.isTerminated);
    await transport.close();
    transport.accept(third);
    assert(second.isTerminated && third.isTerminated);
  });

  it("closes a socket that `connect` returns too late", async () => {
    let deliver = (_: Socket) => {};
    const transport = new WebSocketTransport({
      secret,
      connect: () => new Promise((resolve) => deliver = resolve),
    });
    await hostAt("ws://a/", transport).start();
    transport.send("ws://b/", HELLO);
    await transport.close();
    const socket = new Socket();
    deliver(socket);
    await microtasks();
    assertEquals(socket.readyState, 3);
  });

  it("accepts only URLs that peers can dial, and no DNS name for `members`", () => {
    const transport = new WebSocketTransport({ secret, connect });
    for (const url of ["wss://a.example/raft", "ws://[::1]:80"]) {
      transport.checkAddress(url);
    }
    for (
      const url of [
        "a:1",
        "https://a/",
        "ws://0.0.0.0/",
        "ws://a:0",
        "ws://a/#b",
        "ws://me:hidden@a/",
      ]
    ) {
      const error = assertThrows(() => transport.checkAddress(url), RangeError);
      assert(!error.message.includes("hidden"));
    }
    assertEquals(transport.resolve, undefined);
  });

  it("requires either a secret, or `insecure` plus each socket's origin", () => {
    assertThrows(
      () => new WebSocketTransport({ connect }),
      RangeError,
      "secret",
    );
    const transport = new WebSocketTransport({ connect, insecure: true });
    assertThrows(() => transport.accept(new Socket()), TypeError, "origin");
  });
});
