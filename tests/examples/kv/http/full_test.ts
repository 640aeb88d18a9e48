import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { after, before, describe, it } from "node:test";
import {
  decodeResponse,
  encodeOperation,
  encodeRequest,
} from "../../../../contrib/etcd/client/format.ts";
import { KvClient, KvError } from "../../../../contrib/etcd/client/mod.ts";
import {
  assertError,
  type Call,
  type TestResponse,
  Trio,
} from "../support/trio.ts";

describe("A full store", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000, maxBytes: 3_000 });
  });
  after(() => trio.stop());

  const put = (key: string, options?: Partial<Call>): Promise<TestResponse> =>
    trio.call(`/kv/${key}`, {
      method: "PUT",
      body: "x".repeat(500),
      ...options,
    });

  /** Writes new keys until the store refuses one. Returns their number. */
  async function fill(): Promise<number> {
    for (let count = 0;; count++) {
      const response = await put(`key-${count}`, { member: count % 3 + 1 });
      if (response.status === 200) continue;
      assertError(response, 507, "storeFull");
      assertStringIncludes(response.text, '"outcome":"notAppended"');
      return count;
    }
  }

  it("refuses new data on all members, but serves reads and deletions", async () => {
    const headers = { "idempotency-key": "client/1" };
    const first = await put("once", { headers });
    assertEquals(first.status, 200);
    const count = await fill();
    assert(count >= 3, `${count}`);
    for (const member of [1, 2, 3]) {
      assertError(await put("new", { member }), 507, "storeFull");
      const body = JSON.stringify({ ttlMs: 1_000 });
      const grant = { method: "POST", body, member };
      assertError(await trio.call("/leases", grant), 507, "storeFull");
      assertEquals((await trio.call("/kv/key-0", { member })).status, 200);
      const { text } = await trio.call("/explain", { member });
      assertStringIncludes(text, "is full and refuses new data");
      const metrics = await trio.call("/metrics", { member });
      const bytes = /^balsa_kv_store_bytes (\d+)$/m.exec(metrics.text)?.[1];
      assert(Number(bytes) >= 3_000, bytes);
      assertStringIncludes(metrics.text, "\nbalsa_kv_store_limit_bytes 3000\n");
    }
    // The first request was applied, so its retry must not claim otherwise.
    assertEquals((await put("once", { headers })).text, first.text);

    const value = new Uint8Array(500);
    const batch = encodeRequest({
      once: { client: "batch", sequence: 1 },
      operations: [
        encodeOperation({ type: "put", key: "new", value }),
        encodeOperation({ type: "delete", key: "missing" }),
      ],
    });
    const body = new Uint8Array(batch);
    const { bytes } = await trio.call("/batch", { method: "POST", body });
    const [refused, deleted] = decodeResponse(bytes).outcomes;
    assertEquals(refused?.type === "refused" && refused.code, "storeFull");
    assertEquals(deleted?.type, "delete");

    const kv = new KvClient({
      endpoints: ["http://member"],
      fetch: async (url, { body = null, ...init }) =>
        await trio.members[0]?.app.fetch(new Request(url, { ...init, body })) ??
          Response.error(),
    });
    const locking = kv.withLock({ name: "job", owner: "a" }, () => {});
    const error = await assertRejects(() => locking, KvError);
    assertEquals([error.code, error.retryable], ["storeFull", false]);

    for (const key of ["key-0", "key-1"]) {
      const response = await trio.call(`/kv/${key}`, { method: "DELETE" });
      assertEquals(response.status, 200);
    }
    const { machine } = trio.members[0] ?? {};
    while (machine?.isFull === true) {
      await machine.changed(AbortSignal.timeout(10));
    }
    assertEquals((await put("new")).status, 200);
  });
});
