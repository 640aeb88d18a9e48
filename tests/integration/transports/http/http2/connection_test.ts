/** Tests the flow control and the limits of HTTP/2 connections. */
import { Duplex } from "node:stream";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers";
import { assert, assertEquals } from "@std/assert";
import { joinBytes } from "../../../../../src/util/bytes.ts";
import {
  type CallHandler,
  type Http2Call,
  Http2Connection,
  type Http2Options,
} from "../../../../../transports/http/http2/connection.ts";
import {
  ERROR,
  type Http2Error,
} from "../../../../../transports/http/http2/frames.ts";
import { HeldData } from "../../../../../transports/http/http2/held_data.ts";
import {
  encodeHeaders,
  type Headers,
} from "../../../../../transports/http/http2/hpack.ts";
import {
  frame,
  repeatCall,
  START,
} from "../../../../support/transports/http/http2/raw_client.ts";
import { withVirtualTime } from "../../../../support/host/virtual_time.ts";

const LIMITS = {
  maxCalls: 2,
  window: 65_535,
  maxReceived: 1 << 20,
} as const;
const IGNORED: CallHandler = { data() {}, end() {}, close() {} };
const HEADERS = encodeHeaders({ ":method": "POST", ":path": "/" });
/** One end of a connection in memory. */
class Wire extends Duplex {
  /** Receives what this end sends. */
  other: Wire | undefined;
  /** Number of bytes that this end has sent. */
  sent = 0;
  /** True if the other end does not read. */
  isStuck = false;

  override _read(): void {}

  override _write(chunk: Uint8Array, _encoding: string, done: () => void) {
    if (this.isStuck) return;
    this.sent += chunk.length;
    this.other?.push(chunk.slice());
    done();
  }

  override _final(done: () => void): void {
    this.other?.push(null);
    done();
  }
}

function wirePair(): readonly [Wire, Wire] {
  const wires = [new Wire(), new Wire()] as const;
  [wires[0].other, wires[1].other] = [wires[1], wires[0]];
  return wires;
}

function connect(wire: Wire, options: Partial<Http2Options>): {
  readonly connection: Http2Connection;
  readonly failed: Promise<Http2Error>;
} {
  let connection: Http2Connection | undefined;
  const failed = new Promise<Http2Error>((failed) => {
    connection = new Http2Connection(wire, { ...LIMITS, ...options, failed });
  });
  assert(connection !== undefined);
  return { connection, failed };
}

/** Connects a client with a server. Resolves errors of both connections. */
function pair(
  open: NonNullable<Http2Options["open"]>,
  serverOptions: Partial<Http2Options> = {},
): {
  readonly client: Http2Connection;
  readonly server: Http2Connection;
  readonly wires: readonly [Wire, Wire];
  readonly clientFailed: Promise<Http2Error>;
  readonly serverFailed: Promise<Http2Error>;
} {
  const wires = wirePair();
  const server = connect(wires[1], { open, ...serverOptions });
  const client = connect(wires[0], {});
  return {
    client: client.connection,
    server: server.connection,
    wires,
    clientFailed: client.failed,
    serverFailed: server.failed,
  };
}

/** Returns the contents of all frames with headers. */
function headerBlocks(bytes: Uint8Array): Uint8Array[] {
  const blocks: Uint8Array[] = [];
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  for (let at = 0; at + 9 <= bytes.length;) {
    const end = at + 9 + (view.getUint32(at) >>> 8);
    if (view.getUint8(at + 3) === 1) {
      blocks.push(new Uint8Array(bytes.subarray(at + 9, end)));
    }
    at = end;
  }
  return blocks;
}

const turn = () => new Promise((resolve) => setTimeout(resolve));

describe("An HTTP/2 connection", () => {
  it("streams a long body in both directions with backpressure", async () => {
    let resume = () => {};
    const paused = new Promise<void>((resolve) => {
      resume = resolve;
    });
    const echo = (call: Http2Call): CallHandler => {
      call.sendHeaders(encodeHeaders({ ":status": "200" }), false);
      let echoed = paused;
      return {
        data(bytes) {
          echoed = echoed.then(() => call.sendData(bytes));
          return echoed;
        },
        end: () => void echoed.then(() => call.end()),
        close() {},
      };
    };
    const { client, wires } = pair(echo);
    const body = Uint8Array.from({ length: 300_000 }, (_, at) => at % 251);
    const received: number[] = [];
    const call = client.request(HEADERS);
    const status = new Promise((resolve) => {
      call.handler = {
        headers: (headers) => resolve(headers.get(":status")),
        data(bytes) {
          received.push(...bytes);
          return Promise.resolve();
        },
        end() {},
        close: () => over(),
      };
    });
    let over = () => {};
    const closed = new Promise<void>((resolve) => {
      over = resolve;
    });
    let isSent = false;
    void call.sendData(body).then(() => {
      isSent = true;
    });
    call.end();
    assertEquals(await status, "200");
    for (let count = 0; count < 20; count++) await turn();
    assertEquals(isSent, false);
    assert(wires[0].sent < 1.01 * LIMITS.window, `${wires[0].sent}`);
    resume();
    await closed;
    assertEquals(new Uint8Array(received), body);
  });

  it("ends if the client sends more than the server allows", async () => {
    const slow = { ...IGNORED, data: () => new Promise<void>(() => {}) };
    const { client, clientFailed, serverFailed, wires } = pair(() => slow);
    client.request(HEADERS).handler = IGNORED;
    client.flush();
    const dataFrame = frame(0, new Uint8Array(16_384));
    for (let count = 0; count < 4; count++) wires[0].write(dataFrame);
    const error = await serverFailed;
    assertEquals([error.code, error.message], [3, "The peer sends too much"]);
    assertEquals((await clientFailed).code, 3);
  });

  it("closes if a flood of small frames exceeds the memory limit", async () => {
    const slow = { ...IGNORED, data: () => new Promise<void>(() => {}) };
    const { client, serverFailed, wires } = pair(() => slow);
    client.request(HEADERS).handler = IGNORED;
    client.flush();
    const dataFrame = frame(0, new Uint8Array(1));
    for (let count = 0; count < 5_000; count++) wires[0].write(dataFrame);
    assertEquals((await serverFailed).message, "The requests are too long");
  });

  it("ends if the server does not use HTTP/2", async () => {
    const { client, clientFailed, wires } = pair(() => IGNORED);
    client.request(HEADERS).handler = IGNORED;
    wires[0].push(new TextEncoder().encode("HTTP/1.1 400 Bad Request\r\n"));
    assertEquals((await clientFailed).message, "The peer does not use HTTP/2");
  });

  it("cancels the longest-stalled call if clients leave too many responses unread", async () => {
    const held = new HeldData(150_000);
    const ended: string[] = [];
    const open = (call: Http2Call, headers: Headers): CallHandler => ({
      data() {},
      end: () => void call.sendData(new Uint8Array(100_000)),
      close: () => ended.push(headers.get("name") ?? ""),
    });
    const slow = { ...IGNORED, data: () => new Promise<void>(() => {}) };
    for (const name of ["first", "second"]) {
      const call = pair(open, { held }).client.request(encodeHeaders({ name }));
      call.handler = slow;
      call.end();
      while (held.bytes === 0) await turn();
    }
    while (ended.length === 0) await turn();
    assertEquals(ended, ["first"]);
    assertEquals(held.bytes, 100_000);
  });

  it("yields to the event loop while it handles many calls", async () => {
    let opened = 0;
    let inFirstTurn = 0;
    const open = (call: Http2Call): CallHandler => {
      if (opened === 0) {
        setImmediate(() => {
          inFirstTurn = opened;
        });
      }
      opened += 1;
      call.sendHeaders(HEADERS, true);
      return IGNORED;
    };
    const [client, server] = wirePair();
    connect(server, { open });
    client.write(joinBytes([START, repeatCall({ ":path": "/" }, 1_000)]));
    while (opened < 1_000) await turn();
    assert(inFirstTurn <= 50, `${inFirstTurn} calls`);
  });

  it("ends if a few bytes of headers expand to more than 16 KiB", async () => {
    const entry = encodeHeaders({ token: "x".repeat(4_000) });
    entry[0] = 0x40; // Adds it to the table, where the byte 0xbe refers to it.
    const block = joinBytes([entry, new Uint8Array(4).fill(0xbe)]);
    const [client, server] = wirePair();
    const { failed } = connect(server, {
      open() {
        throw new Error("The headers were accepted");
      },
    });
    client.write(joinBytes([START, frame(1, block, { flags: 5 })]));
    assertEquals((await failed).code, ERROR.compression);
  });

  it("shares one rate limit among all anonymous peers", () =>
    withVirtualTime(async () => {
      let opened = 0;
      const open = (call: Http2Call): CallHandler => {
        opened += 1;
        call.sendHeaders(HEADERS, true);
        return IGNORED;
      };
      for (let peer = 0; peer < 20; peer++) {
        const [, server] = wirePair();
        connect(server, { open, isAnonymous: () => true });
        server.emit(
          "data",
          joinBytes([START, repeatCall({ ":path": "/" }, 50)]),
        );
      }
      await new Promise((resolve) => setTimeout(resolve, 55));
      assert(opened <= 500, `${opened} calls`);
      await new Promise((resolve) => setTimeout(resolve, 1_000));
      assertEquals(opened, 1_000);
    }));

  it("acknowledges a new header table size in its next header block", async () => {
    const open = (call: Http2Call): CallHandler => {
      call.sendHeaders(HEADERS, true);
      return IGNORED;
    };
    const [client, server] = wirePair();
    connect(server, { open });
    const chunks: Uint8Array[] = [];
    client.on("data", (chunk: Uint8Array) => chunks.push(chunk));
    const noTable = frame(4, Uint8Array.of(0, 1, 0, 0, 0, 0), { id: 0 });
    const calls = [1, 3].map((id) => frame(1, HEADERS, { flags: 5, id }));
    client.write(joinBytes([START, noTable, ...calls]));
    while (headerBlocks(joinBytes(chunks)).length < 2) await turn();
    const [first, second] = headerBlocks(joinBytes(chunks));
    assertEquals(first, Uint8Array.of(0x20, ...HEADERS));
    assertEquals(second, HEADERS);
  });

  it("answers pings in order, but throttles consecutive ones", async () => {
    const [client, server] = wirePair();
    const { connection } = connect(server, { open: () => IGNORED });
    const chunks: Uint8Array[] = [];
    client.on("data", (chunk: Uint8Array) => chunks.push(chunk));
    client.write(START);
    await turn();
    connection.flush();
    const before = server.sent;
    const pings = (flags: number) =>
      [1, 2, 3].map((n) =>
        frame(6, new Uint8Array(8).fill(n), { id: 0, flags })
      );
    // No timer can run between these calls.
    server.emit("data", joinBytes(pings(0)));
    connection.flush();
    assertEquals(server.sent - before, joinBytes(pings(1).slice(0, 2)).length);
    const expected = joinBytes(pings(1));
    while (joinBytes(chunks).length < before + expected.length) await turn();
    assertEquals(joinBytes(chunks).subarray(before), expected);
    server.destroy();
  });

  it("ends if the client does not read the responses to a single chunk", async () => {
    const [client, server] = wirePair();
    const { failed } = connect(server, { open: () => IGNORED });
    server.isStuck = true;
    const ping = frame(6, new Uint8Array(8), { id: 0 });
    const pings = Array.from({ length: 300_000 }, () => ping);
    client.write(joinBytes([START, ...pings]));
    assertEquals((await failed).message, "The peer does not read");
  });

  it("closes if the client does not read, or does not complete a frame or its headers", async () => {
    const ping = frame(6, new Uint8Array(8), { id: 0 });
    const headers = frame(1, HEADERS);
    const cases = [
      [true, joinBytes([START, ping])],
      [false, START.subarray(0, 2)],
      [false, joinBytes([START, headers.subarray(0, 12)])],
      [false, joinBytes([START, headers])],
    ] as const;
    for (const [isStuck, bytes] of cases) {
      const waiting = new HeldData(undefined, 1);
      const [client, server] = wirePair();
      connect(server, { open: () => IGNORED, waiting });
      server.isStuck = isStuck;
      client.write(bytes);
      await new Promise((resolve) => server.once("close", resolve));
      assertEquals(waiting.bytes, 0);
    }
  });
});
