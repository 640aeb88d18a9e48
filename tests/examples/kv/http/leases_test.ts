import {
  assert,
  assertEquals,
  assertGreaterOrEqual,
  assertMatch,
  assertNotEquals,
  assertStringIncludes,
} from "@std/assert";
import { RaftError } from "@balsa/raft";
import { after, before, describe, it, mock } from "node:test";
import {
  assertError,
  getField,
  type TestResponse,
  Trio,
} from "../support/trio.ts";

/** Returns a number in a JSON response. */
function numberIn({ json, text }: TestResponse, field: string): number {
  const value = getField(json, field);
  assert(typeof value === "number", text);
  return value;
}

describe("The lease routes", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  const post = (path: string, body?: unknown, member = 1, headers = {}) =>
    trio.call(path, {
      method: "POST",
      body: body === undefined ? undefined : JSON.stringify(body),
      member,
      headers,
    });

  const put = (path: string, member = 1) =>
    trio.call(path, { method: "PUT", body: "value", member });

  async function grant(ttlMs: number, member = 1): Promise<number> {
    const response = await post("/leases", { ttlMs }, member);
    assertEquals(response.status, 201, response.text);
    return numberIn(response, "lease");
  }

  it("grant, show, renew and revoke a lease through any member", async () => {
    for (const member of [1, 2, 3]) {
      const other = member % 3 + 1;
      const granted = await post("/leases", { ttlMs: 10_000 }, member);
      const lease = numberIn(granted, "lease");
      assertEquals(granted.status, 201);
      assertEquals(granted.json, { lease, ttlMs: 10_000 });
      assertEquals(granted.headers.get("location"), `/leases/${lease}`);

      assertEquals((await put(`/kv/b?lease=${lease}`, other)).status, 200);
      assertEquals((await put(`/kv/a?lease=${lease}`, other)).status, 200);
      const shown = await trio.call(`/leases/${lease}`, { member: other });
      assertEquals(shown.status, 200);
      const remainingMs = numberIn(shown, "remainingMs");
      assert(remainingMs > 0 && remainingMs <= 10_000);
      assertEquals(shown.json, {
        lease,
        ttlMs: 10_000,
        remainingMs,
        keys: ["a", "b"],
      });
      const all = await trio.call("/leases", { member: other });
      assertEquals(all.json, { leases: [lease] });

      const renewed = await post(`/leases/${lease}/keepalive`, {}, other);
      assertEquals(renewed.status, 200);
      assertEquals(renewed.json, { lease, ttlMs: 10_000 });

      const ended = await trio.call(`/leases/${lease}`, {
        method: "DELETE",
        member: other,
      });
      assertEquals(ended.status, 200);
      const revision = numberIn(ended, "revision");
      assertEquals(ended.json, { revision, deleted: ["a", "b"] });
      assertEquals((await trio.call("/kv/a", { member })).status, 404);
      const next = await put("/kv/c", member);
      assertEquals(next.json, { revision: revision + 1 });
      assertEquals((await trio.call("/leases", { member })).json, {
        leases: [],
      });
    }
  });

  it("accept any lease id that an etcd client can choose", async () => {
    const { group } = trio.members[0] ?? {};
    const lease = Number.MAX_SAFE_INTEGER;
    await group?.propose({ type: "grant", ttlMs: 10_000, lease });
    const path = `/leases/${lease}`;
    assertEquals((await trio.call(path)).status, 200);
    assertEquals((await post(`${path}/keepalive`)).status, 200);
    assertError(
      await trio.call("/leases/9007199254740993"),
      404,
      "noSuchLease",
    );
    assertEquals((await trio.call(path, { method: "DELETE" })).status, 200);
  });

  it("reserve memory for the list of all leases", async () => {
    const lease = await grant(10_000);
    const reserved: number[] = [];
    const reserve = (bytes: number) => reserved.push(bytes) > 0;
    const request = new Request("http://127.0.0.1/leases");
    await trio.members[0]?.app.fetch(request, { reserve });
    assertGreaterOrEqual(reserved[0] ?? 0, `${lease}`.length);
  });

  it("respond with 404 for a lease that does not exist", async () => {
    const ended = await grant(10_000);
    await trio.call(`/leases/${ended}`, { method: "DELETE" });
    for (const id of [ended, 999, 0, "01", "x", "-1", "9".repeat(30)]) {
      const path = `/leases/${id}`;
      assertError(await trio.call(path), 404, "noSuchLease");
      assertError(await post(`${path}/keepalive`), 404, "noSuchLease");
      const revoked = await trio.call(path, { method: "DELETE" });
      assertError(revoked, 404, "noSuchLease");
    }
    assertError(await put(`/kv/a?lease=${ended}`), 404, "noSuchLease");
    const then = [{ put: "a", value: "", lease: ended }];
    assertError(await post("/txn", { then }), 404, "noSuchLease");
    assertEquals((await trio.call("/kv/a")).status, 404);
  });

  it("refuse an invalid TTL and unknown fields", async () => {
    for (const ttlMs of [1_000, 86_400_000]) {
      const lease = await grant(ttlMs);
      await trio.call(`/leases/${lease}`, { method: "DELETE" });
    }
    for (const ttlMs of [999, 86_400_001, 1_000.5, "1000", null, undefined]) {
      assertError(await post("/leases", { ttlMs }), 400, "badRequest");
    }
    assertError(await post("/leases"), 400, "badRequest");
    const unknown = await post("/leases", { ttlMs: 5_000, colour: "red" });
    assertError(unknown, 400, "badRequest");
    assertMatch(unknown.text, /colour/);
    const lease = await grant(10_000);
    const renewed = await post(`/leases/${lease}/keepalive`, { colour: "red" });
    assertError(renewed, 400, "badRequest");
    assertMatch(renewed.text, /colour/);
    await trio.call(`/leases/${lease}`, { method: "DELETE" });
  });

  it("respond to other methods with 405 and Allow", async () => {
    const allowed = {
      "/leases": "GET, HEAD, POST",
      "/leases/7": "GET, HEAD, DELETE",
      "/leases/7/keepalive": "POST",
    };
    for (const [path, allow] of Object.entries(allowed)) {
      for (const method of ["GET", "POST", "PUT", "DELETE", "PATCH"]) {
        if (allow.includes(method)) continue;
        const response = await trio.call(path, { method });
        assertError(response, 405, "wrongMethod");
        assertEquals(response.headers.get("allow"), allow);
      }
    }
  });

  it("delete a key when its current lease ends, but not when a previous one does", async () => {
    const first = await grant(10_000);
    const second = await grant(10_000);
    await put(`/kv/free?lease=${first}`);
    await put("/kv/free");
    await put(`/kv/moved?lease=${first}`);
    await put(`/kv/moved?lease=${second}`);
    const ended = await trio.call(`/leases/${first}`, { method: "DELETE" });
    const deleted = getField(ended.json, "deleted");
    assertEquals(deleted, []);
    assertEquals((await trio.call("/kv/free")).status, 200);
    assertEquals((await trio.call("/kv/moved")).status, 200);
    await trio.call(`/leases/${second}`, { method: "DELETE" });
    assertEquals((await trio.call("/kv/free")).status, 200);
    assertEquals((await trio.call("/kv/moved")).status, 404);
  });

  it("refuse a new key for a lease with 10,000 keys", async () => {
    const lease = await grant(60_000);
    const putAll = (keys: readonly number[]) =>
      post("/txn", {
        then: keys.map((key) => ({ put: `full/${key}`, value: "", lease })),
      });
    for (let first = 0; first < 10_000; first += 100) {
      const keys = Array.from({ length: 100 }, (_, at) => first + at);
      assertEquals((await putAll(keys)).status, 200);
    }
    assertError(await put(`/kv/more?lease=${lease}`), 409, "leaseFull");
    assertError(await putAll([1, 10_000]), 409, "leaseFull");
    // Keys that belong to the lease already can get new values.
    assertEquals((await put(`/kv/full/1?lease=${lease}`)).status, 200);
    assertEquals((await putAll([2, 3])).status, 200);
    const ended = await trio.call(`/leases/${lease}`, { method: "DELETE" });
    assertEquals(getField(ended.json, "deleted", "length"), 10_000);
  });

  it("expire an unrenewed lease, but not before its TTL", async () => {
    const member = trio.follower;
    const { machine } = trio.members[member - 1] ?? {};
    assert(machine !== undefined);
    const lease = await grant(1_000);
    await put(`/kv/a?lease=${lease}`);
    const written = await put(`/kv/b?lease=${lease}`);
    const renewedAt = performance.now();
    assertEquals((await post(`/leases/${lease}/keepalive`)).status, 200);
    // Wait until the follower has applied both writes.
    await trio.call("/kv/a", { member });
    const revision = numberIn(written, "revision");
    const { value: change } = await machine.watch({ after: revision }).next();
    assertGreaterOrEqual(performance.now() - renewedAt, 1_000);
    assertEquals(change, {
      revision: revision + 1,
      changes: [{ type: "delete", key: "a" }, { type: "delete", key: "b" }],
    });
    assertError(await trio.call(`/leases/${lease}`), 404, "noSuchLease");
  });

  it("grant one lease for all requests with the same Idempotency-Key", async () => {
    const key = { "idempotency-key": "lessee/1" };
    const first = await post("/leases", { ttlMs: 10_000 }, 1, key);
    const again = await post("/leases", { ttlMs: 10_000 }, 2, key);
    assertEquals(again.status, 201);
    assertEquals(again.json, first.json);
    const lease = numberIn(first, "lease");
    const { machine } = trio.members[2] ?? {};
    assert(machine !== undefined);
    // Each keepalive request renews the lease, even if the requests have the
    // same Idempotency-Key.
    const renewal = { "idempotency-key": "lessee/2" };
    for (let count = 0; count < 3; count++) {
      const before = machine.checksum();
      const path = `/leases/${lease}/keepalive`;
      const renewed = await post(path, undefined, 3, renewal);
      assertEquals(renewed.json, { lease, ttlMs: 10_000 });
      assertNotEquals(machine.checksum(), before);
    }
    await trio.call(`/leases/${lease}`, { method: "DELETE" });
    const late = await post("/leases", { ttlMs: 10_000 }, 3, key);
    assertError(late, 404, "noSuchLease");
    // The first request with this key has created a lease, which has ended
    // since.
    assertStringIncludes(late.text, '"outcome":"unknown"');
  });

  it("report an unknown outcome if the new lease exists but cannot be renewed", async () => {
    const { group } = trio.members[0] ?? {};
    assert(group !== undefined);
    // The group grants the lease with `session()`, and renews it with
    // `propose`.
    const renewal = mock.method(group, "propose", () => {
      const options = { outcome: "notAppended" } as const;
      return Promise.reject(new RaftError("overloaded", "Too busy", options));
    });
    try {
      const key = { "idempotency-key": "lessee/3" };
      const response = await post("/leases", { ttlMs: 10_000 }, 1, key);
      assertError(response, 503, "overloaded");
      assertStringIncludes(response.text, '"outcome":"unknown"');
    } finally {
      renewal.mock.restore();
    }
  });
});
