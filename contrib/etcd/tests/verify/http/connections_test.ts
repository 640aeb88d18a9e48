/** Tests the limit on the responses that clients leave unread. */
import { assert, assertEquals, assertGreater } from "@std/assert";
import { describe, it } from "node:test";
import {
  Client,
  GET,
  HALF_BODY,
  nextTurn,
} from "../../../../../tests/support/admin/listener/client.ts";
import type { FetchHandler } from "../../../http/listen.ts";
import { withListener } from "../../support/ports.ts";

describe("A port with responses that clients do not read", () => {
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
