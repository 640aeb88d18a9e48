/**
 * Tests requests whose connection breaks before the response. On a reused
 * connection, Deno's `fetch` silently resends them.
 */
import { assertEquals, assertRejects } from "@std/assert";
import { buffer } from "node:stream/consumers";
import { describe, it } from "node:test";
import {
  BATCH_TYPE,
  type BatchRequest,
  decodeRequest,
  encodeResponse,
} from "../../../../contrib/etcd/client/format.ts";
import { KvClient, KvError } from "../../../../contrib/etcd/client/mod.ts";
import { withServer } from "../../../cli/run.ts";

describe("KvClient after a broken connection", () => {
  it("retries a write under the same idempotency key, and does not claim that it had no effect", async () => {
    const writes: BatchRequest["once"][] = [];
    await withServer(async (request, response) => {
      const { once } = decodeRequest(await buffer(request));
      if (once === null) {
        const outcomes = [{ type: "get", item: null }] as const;
        response.setHeader("content-type", BATCH_TYPE);
        return response.end(encodeResponse({ index: 1, outcomes }));
      }
      // The member applies the first copy. Then the token is replaced.
      if (writes.push(once) === 1) return request.socket.destroy();
      const error = { code: "unauthorized", message: "Wrong token" };
      response.writeHead(401).end(
        JSON.stringify({ error: { ...error, outcome: "notAppended" } }),
      );
    }, async (address) => {
      const kv = new KvClient({ endpoints: [`http://${address}`] });
      const error = await assertRejects(() => kv.put("a", "x"), KvError);
      assertEquals([error.code, error.outcome], ["unauthorized", "unknown"]);
      assertEquals(writes, [writes[0], writes[0]]);
    });
  });
});
