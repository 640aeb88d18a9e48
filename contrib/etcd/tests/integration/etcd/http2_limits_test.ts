/** Tests the limits that all HTTP/2 connections of the server share. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { joinBytes } from "../../../../../src/util/bytes.ts";
import { withVirtualTime } from "../../../../../tests/support/host/virtual_time.ts";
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
  turn,
  wirePair,
} from "../../support/wires.ts";
import { anonymousPace } from "../../../etcd/anonymous_pace.ts";
import { HeldData } from "../../../etcd/held_data.ts";
import type { CallHandler, Http2Call } from "../../../http2/connection.ts";
import { encodeHeaders, type Headers } from "../../../http2/hpack.ts";

describe("An HTTP/2 connection", () => {
  it("cancels the longest-stalled call if clients leave too many responses unread", async () => {
    const held = new HeldData(150_000);
    const ended: string[] = [];
    const open = (call: Http2Call, headers: Headers): CallHandler => ({
      data() {},
      end: () => void call.sendData(new Uint8Array(100_000)),
      close: () => ended.push(headers.get("name") ?? ""),
    });
    for (const name of ["first", "second"]) {
      const [client, server] = wirePair();
      connect(server, { open, held });
      const headers = encodeHeaders({ ...REQUEST, name });
      client.write(joinBytes([START, frame(1, headers, { flags: 5 })]));
      while (held.bytes === 0) await turn();
    }
    while (ended.length === 0) await turn();
    assertEquals(ended, ["first"]);
    assertEquals(held.bytes, 100_000);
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
        const pace = anonymousPace(server);
        connect(server, { open, pace: () => pace });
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
      const waiting = new HeldData(Infinity, 1);
      const [client, server] = wirePair();
      connect(server, { open: () => IGNORED, waiting });
      server.isStuck = isStuck;
      client.write(bytes);
      // The budget's timer alone does not keep the process alive.
      while (!server.closed) await turn();
      assertEquals(waiting.bytes, 0);
    }
  });
});
