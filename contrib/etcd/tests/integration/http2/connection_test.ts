/** Tests the flow control and the limits of HTTP/2 connections. */
import { describe, it } from "node:test";
import { once } from "node:events";
import { connect as connectHttp2 } from "node:http2";
import { setImmediate } from "node:timers";
import { assert, assertEquals } from "@std/assert";
import { joinBytes } from "../../../../../src/util/bytes.ts";
import type { CallHandler, Http2Call } from "../../../http2/connection.ts";
import { ERROR, type Http2Error } from "../../../http2/frames.ts";
import { encodeHeaders } from "../../../http2/hpack.ts";
import {
  frame,
  repeatCall,
  REQUEST,
  START,
} from "../../../../../tests/support/transports/http/http2/raw_client.ts";
import {
  connect,
  HEADERS,
  IGNORED,
  LIMITS,
  turn,
  wirePair,
} from "../../support/wires.ts";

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
        end: () =>
          void echoed.then(() =>
            call.sendHeaders(encodeHeaders({ a: "b" }), true)
          ),
        close() {},
      };
    };
    const [client, server] = wirePair();
    connect(server, { open: echo });
    const session = connectHttp2("http://localhost", {
      createConnection: () => client,
    });
    const body = Uint8Array.from({ length: 300_000 }, (_, at) => at % 251);
    const received: Uint8Array[] = [];
    const call = session.request({ ":method": "POST" }).end(body);
    call.on("data", (chunk: Uint8Array) => received.push(chunk));
    await once(call, "response");
    for (let count = 0; count < 20; count++) await turn();
    assert(client.sent < 1.01 * LIMITS.window, `${client.sent}`);
    resume();
    await once(call, "end");
    assertEquals(joinBytes(received), body);
    session.destroy();
  });

  /** Sends DATA frames to a handler that does not read them. */
  function flood(count: number, length: number): Promise<Http2Error> {
    const slow = { ...IGNORED, data: () => new Promise<void>(() => {}) };
    const [client, server] = wirePair();
    const { failed } = connect(server, { open: () => slow });
    const frames = Array(count).fill(frame(0, new Uint8Array(length)));
    client.write(
      joinBytes([START, frame(1, HEADERS, { flags: 4 }), ...frames]),
    );
    return failed;
  }

  it("ends if the client sends more than the server allows", async () => {
    const { code, message } = await flood(4, 16_384);
    assertEquals(
      [code, message],
      [3, "The peer has exceeded the flow-control window"],
    );
  });

  it("closes if a flood of small frames exceeds the memory limit", async () => {
    assertEquals((await flood(5_000, 1)).message, "The requests are too long");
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

  it("yields to the event loop sooner if the frames are large", async () => {
    let opened = 0;
    let inFirstTurn = 0;
    const open = (call: Http2Call): CallHandler => {
      if (opened++ === 0) setImmediate(() => inFirstTurn = opened);
      call.sendHeaders(HEADERS, true);
      return IGNORED;
    };
    const [client, server] = wirePair();
    connect(server, { open });
    const block = encodeHeaders({ ...REQUEST, padding: "x".repeat(8_000) });
    const calls = Array.from(
      { length: 40 },
      (_, at) => frame(1, block, { flags: 5, id: 2 * at + 1 }),
    );
    client.write(joinBytes([START, ...calls]));
    while (opened < 40) await turn();
    assert(inFirstTurn > 0 && inFirstTurn <= 5, `${inFirstTurn} calls`);
  });

  it("ends if the client keeps sending headers on a stream that was reset", async () => {
    const [client, server] = wirePair();
    const { failed } = connect(server, { open: () => IGNORED });
    const malformed = frame(1, encodeHeaders({ a: "b" }), { flags: 4 });
    client.write(joinBytes([START, ...Array(100).fill(malformed)]));
    assertEquals((await failed).code, ERROR.calm);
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
    assertEquals(
      (await failed).message,
      "The peer does not read its responses",
    );
  });
});
