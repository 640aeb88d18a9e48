import {
  assert,
  assertEquals,
  assertGreater,
  assertLess,
  assertMatch,
} from "@std/assert";
import { lockKey } from "@balsa/raft/machines/kv";
import { after, before, describe, it, mock } from "node:test";
import {
  assertError,
  type Call,
  clientAddress,
  getField,
  type TestResponse,
  Trio,
  type TrioMember,
} from "../support/trio.ts";

/** The body of a request to take a lock. */
interface LockBody {
  readonly owner: string;
  readonly ttlMs?: number;
  readonly waitMs?: number;
}

/** Options of a request to take a lock. */
interface LockCall {
  readonly member?: number;
  /** The `Idempotency-Key`. */
  readonly key?: string;
  /** Hangs up. */
  readonly signal?: AbortSignal;
}

/** Returns a number in a JSON response. */
function numberIn({ json, text }: TestResponse, field: string): number {
  const value = getField(json, field);
  assert(typeof value === "number", text);
  return value;
}

/** Sends lock requests to the members of a cluster. */
class Locks {
  readonly trio: Trio;

  constructor(trio: Trio) {
    this.trio = trio;
  }

  async lock(
    name: string,
    { owner, ttlMs = 10_000, waitMs }: LockBody,
    { key, member = 1, signal }: LockCall = {},
  ): Promise<TestResponse> {
    const app = this.trio.members[member - 1]?.app;
    assert(app !== undefined);
    const response = await app.fetch(
      new Request(`http://${clientAddress(member)}/locks/${name}`, {
        method: "POST",
        body: JSON.stringify({ owner, ttlMs, waitMs }),
        headers: key === undefined ? {} : { "idempotency-key": key },
        ...(signal === undefined ? {} : { signal }),
      }),
    );
    const { headers, status } = response;
    const text = await response.text();
    const json: unknown = JSON.parse(text);
    return { status, headers, text, json, bytes: new Uint8Array() };
  }

  /** Takes a lock. Returns the token. */
  async take(...args: Parameters<Locks["lock"]>): Promise<number> {
    return tokenIn(await this.lock(...args));
  }

  async release(
    name: string,
    token: number,
    call: Call = {},
  ): Promise<TestResponse> {
    const path = `/locks/${name}?token=${token}`;
    return await this.trio.call(path, { ...call, method: "DELETE" });
  }

  /** Waits until this number of clients wait for a lock. */
  async waiting(name: string, count: number, member = 1): Promise<void> {
    const { group } = this.trio.members[member - 1] ?? {};
    for (;;) {
      const answer = await group?.read({ type: "lock", name });
      assert(answer?.type === "lock");
      if (answer.holder?.waiting === count) return;
    }
  }

  async fetchOwner(name: string, member = 1): Promise<unknown> {
    const { json } = await this.trio.call(`/locks/${name}`, { member });
    return getField(json, "owner");
  }
}

/** Resolves when a member has proposed a command of this type. */
function proposed({ group }: TrioMember, type: string): Promise<void> {
  return new Promise((resolve) => {
    const propose = group.propose.bind(group);
    const watched = mock.method(
      group,
      "propose",
      async (...args: Parameters<typeof propose>) => {
        const result = await propose(...args);
        if (args[0].type === type) {
          watched.mock.restore();
          resolve();
        }
        return result;
      },
    );
  });
}

/** Returns the token in the response to a client that got a lock. */
function tokenIn(response: TestResponse): number {
  assertEquals(response.status, 200, response.text);
  return numberIn(response, "token");
}

describe("The lock routes", () => {
  let trio: Trio;
  let locks: Locks;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
    locks = new Locks(trio);
  });
  after(() => trio.stop());

  it("exclude lock waits from the latency metrics", async () => {
    const member = 3;
    const count = async () => {
      const { text } = await trio.call("/metrics", { member });
      return /_duration_seconds_count\{method="POST"\} (\d+)/.exec(text)?.[1];
    };
    const token = await locks.take("timed", { owner: "a" }, { member });
    assertEquals(await count(), "1");
    await locks.lock("timed", { owner: "b", waitMs: 1 }, { member });
    assertEquals(await count(), "1");
    // Without this, the lock's lease would change the revision in a later test.
    await locks.release("timed", token);
  });

  it("take, show, renew and release a lock through any member", async () => {
    for (const member of [1, 2, 3]) {
      const other = member % 3 + 1;
      const taken = await locks.lock("job", { owner: "a" }, { member });
      assertEquals(taken.status, 200);
      const token = numberIn(taken, "token");
      const lease = numberIn(taken, "lease");
      const body = { name: "job", owner: "a", token, lease, ttlMs: 10_000 };
      assertEquals(taken.json, body);

      const shown = await trio.call("/locks/job", { member: other });
      assertEquals(shown.status, 200);
      const remainingMs = numberIn(shown, "remainingMs");
      assert(remainingMs > 0 && remainingMs <= 10_000);
      assertEquals(shown.json, { name: "job", owner: "a", token, remainingMs });

      for (const owner of ["a", "b"]) {
        const refused = await locks.lock("job", { owner }, { member: other });
        assertError(refused, 409, "locked");
        assertEquals(getField(refused.json, "error", "owner"), "a");
      }

      const keepalive = (token: number) =>
        trio.call("/locks/job/keepalive", {
          method: "POST",
          body: JSON.stringify({ token }),
          member: other,
        });
      assertEquals((await keepalive(token)).status, 200);
      assertError(await keepalive(token + 1), 409, "lockLost");
      assertError(
        await locks.release("job", token + 1, { member: other }),
        409,
        "lockLost",
      );
      const released = await locks.release("job", token, { member: other });
      assertEquals(released.status, 200);
      assertEquals(released.json, { released: true });
      assertError(
        await locks.release("job", token, { member }),
        409,
        "lockLost",
      );
      assertError(await keepalive(token), 409, "lockLost");
      assertError(await trio.call("/locks/job", { member }), 404, "noSuchLock");
    }
  });

  it("use the revision of the acquisition as the fencing token", async () => {
    let last = 0;
    for (let count = 0; count < 5; count++) {
      const written = await trio.call("/kv/a", { method: "PUT", body: "1" });
      const token = await locks.take("fence", { owner: "a" });
      assertEquals(token, numberIn(written, "revision") + 1);
      assertGreater(token, last);
      last = token;
      await locks.release("fence", token);
    }
  });

  it("accept names with slashes and percent-encoding", async () => {
    const names = {
      "a/b": "a/b",
      "a%2Fb%20c": "a/b c",
      "%C3%A4": "ä",
      "keepalive": "keepalive",
      "a%2Fkeepalive": "a/keepalive",
    };
    for (const [path, name] of Object.entries(names)) {
      const taken = await locks.lock(path, { owner: name });
      assertEquals(getField(taken.json, "name"), name, taken.text);
      const token = numberIn(taken, "token");
      const renewed = await trio.call(`/locks/${path}/keepalive`, {
        method: "POST",
        body: JSON.stringify({ token }),
      });
      assertEquals(getField(renewed.json, "name"), name, renewed.text);
      assertEquals(await locks.fetchOwner(path), name);
      assertEquals((await locks.release(path, token)).status, 200);
    }
    const long = "x".repeat(1_024);
    await locks.release(long, await locks.take(long, { owner: "a" }));
    for (const name of ["", `${long}x`, "%ff"]) {
      assertError(await locks.lock(name, { owner: "a" }), 400, "badRequest");
    }
  });

  it("refuse malformed requests", async () => {
    const bodies = [
      {},
      { owner: "a" },
      { ttlMs: 10_000 },
      { owner: "", ttlMs: 10_000 },
      { owner: 7, ttlMs: 10_000 },
      { owner: "a", ttlMs: 999 },
      { owner: "a", ttlMs: 86_400_001 },
      { owner: "a", ttlMs: 10_000, waitMs: -1 },
      { owner: "a", ttlMs: 10_000, waitMs: 60_001 },
      { owner: "a", ttlMs: 10_000, colour: "red" },
    ];
    for (const body of bodies) {
      const response = await trio.call("/locks/bad", {
        method: "POST",
        body: JSON.stringify(body),
      });
      assertError(response, 400, "badRequest");
      if ("colour" in body) assertMatch(response.text, /colour/);
    }
    for (const query of ["", "?token=", "?token=x", "?token=0", "?colour=1"]) {
      const response = await trio.call(`/locks/bad${query}`, {
        method: "DELETE",
      });
      assertError(response, 400, "badRequest");
    }
    const allowed = {
      "/locks/bad": "GET, HEAD, POST, DELETE",
      "/locks/bad/keepalive": "POST",
      "/locks/very/bad/keepalive": "POST",
    };
    for (const [path, allow] of Object.entries(allowed)) {
      for (const method of ["GET", "POST", "PUT", "DELETE"]) {
        if (allow.includes(method)) continue;
        const response = await trio.call(path, { method });
        assertError(response, 405, "wrongMethod");
        assertEquals(response.headers.get("allow"), allow);
      }
    }
  });

  it("are the only way to change a lock", async () => {
    const token = await locks.take("mine", { owner: "a" });
    await trio.put("/kv//locks/mine", "b");
    await trio.call("/kv//locks/mine", { method: "DELETE" });
    assertEquals(await locks.fetchOwner("mine"), "a");
    await locks.release("mine", token);
  });

  it("grant a lock to waiters in FIFO order", async () => {
    let token = await locks.take("queue", { owner: "first" });
    const waitMs = 30_000;
    const responses: Promise<TestResponse>[] = [];
    for (const [position, member] of [2, 3, 1, 2].entries()) {
      const owner = `${position}`;
      responses.push(locks.lock("queue", { owner, waitMs }, { member }));
      await locks.waiting("queue", position + 1);
    }
    const [machine] = trio.members.map((member) => member.machine);
    assert(machine !== undefined);
    const { revision } = machine;
    for (const [position, response] of responses.entries()) {
      await locks.release("queue", token, { member: 3 });
      const taken = await response;
      assertEquals(taken.status, 200, taken.text);
      assertEquals(getField(taken.json, "owner"), `${position}`);
      assertGreater(numberIn(taken, "token"), token);
      token = numberIn(taken, "token");
      assertEquals(await locks.fetchOwner("queue"), `${position}`);
    }
    await locks.release("queue", token);
    const changes = machine.changesAfter(revision, { key: lockKey("queue") });
    assertEquals(
      [...changes ?? []].flatMap(({ changes }) => changes).map((change) =>
        change.type === "put"
          ? new TextDecoder().decode(change.item.value)
          : null
      ),
      ["0", "1", "2", "3", null],
    );
  });

  it("respond with 409 and name the holder if the client does not get the lock in time", async () => {
    const token = await locks.take("late", { owner: "holder" });
    const startedAt = performance.now();
    const refused = await locks.lock("late", { owner: "b", waitMs: 300 });
    assertGreater(performance.now() - startedAt, 299);
    assertError(refused, 409, "locked");
    assertEquals(getField(refused.json, "error", "owner"), "holder");
    await locks.waiting("late", 0);
    await locks.release("late", token);
    assertError(await trio.call("/locks/late"), 404, "noSuchLock");
  });

  it("let clients wait longer than the timeout of a request", async () => {
    const trio = await Trio.start({ timeoutMs: 2_000 });
    const locks = new Locks(trio);
    await locks.take("long", { owner: "a", ttlMs: 2_500 });
    const body = { owner: "b", waitMs: 30_000 };
    const token = await locks.take("long", body, { member: trio.follower });
    await locks.release("long", token);
    await trio.stop();
  });

  it("remove a client that hangs up from the queue", async () => {
    const token = await locks.take("gone", { owner: "a" });
    const hangUp = new AbortController();
    const { signal } = hangUp;
    const body = { owner: "b", waitMs: 30_000 };
    const response = locks.lock("gone", body, { member: 2, signal });
    await locks.waiting("gone", 1);
    hangUp.abort();
    await locks.waiting("gone", 0);
    await response;
    await locks.release("gone", token);
    assertError(await trio.call("/locks/gone"), 404, "noSuchLock");
  });
});

describe("A lock request with an Idempotency-Key", () => {
  let trio: Trio;
  let locks: Locks;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 5_000 });
    locks = new Locks(trio);
  });
  after(() => trio.stop());

  it("gets the first response again while the client holds the lock", async () => {
    const key = "a/1";
    const first = await locks.lock("held", { owner: "a" }, { key });
    for (const member of [1, 2, 3]) {
      const again = await locks.lock("held", { owner: "a" }, { key, member });
      assertEquals(again.status, 200);
      assertEquals(again.json, first.json);
    }
    const other = await locks.lock("held", { owner: "a" }, { key: "a/2" });
    assertError(other, 409, "locked");
    await locks.release("held", tokenIn(first));
  });

  it("does not reacquire a lost lock when retried", async () => {
    const key = "b/1";
    const body = { owner: "b", waitMs: 10_000 };
    const token = await locks.take("lost", { owner: "a" });
    const response = locks.lock("lost", body, { key });
    await locks.waiting("lost", 1);
    await locks.release("lost", token);
    await locks.release("lost", tokenIn(await response));
    const late = await locks.lock("lost", body, { key, member: 2 });
    assertError(late, 409, "lockLost");
    // The first request took the lock.
    assertEquals(getField(late.json, "error", "outcome"), "unknown");
    const next = await locks.take("lost", { owner: "c" });
    const later = await locks.lock("lost", body, { key, member: 3 });
    assertError(later, 409, "locked");
    assertEquals(getField(later.json, "error", "owner"), "c");
    assertEquals(getField(later.json, "error", "outcome"), "unknown");
    await locks.release("lost", next);
  });

  it("keeps its place in the queue if the client retries it on another member", async () => {
    const token = await locks.take("place", { owner: "a" });
    const b = { owner: "b", waitMs: 30_000 };
    const c = { owner: "c", waitMs: 30_000 };
    const hangUp = new AbortController();
    const { signal } = hangUp;
    const key = "c/1";
    const lost = locks.lock("place", b, { key, member: 2, signal });
    await locks.waiting("place", 1);
    const last = locks.lock("place", c, { member: 1 });
    await locks.waiting("place", 2);
    hangUp.abort();
    await lost;
    const again = locks.lock("place", b, { key, member: 3 });
    await locks.release("place", token);
    await locks.release("place", tokenIn(await again));
    await locks.release("place", tokenIn(await last));
  });

  it("keeps its place in the queue if the client also waits on another member", async () => {
    const [, second, third] = trio.members;
    assert(second !== undefined && third !== undefined);
    const token = await locks.take("both", { owner: "a" });
    // The first request times out after the second one has renewed the lease.
    const isRenewed = proposed(third, "renew");
    const propose = second.group.propose.bind(second.group);
    const held = mock.method(
      second.group,
      "propose",
      async (...args: Parameters<typeof propose>) => {
        if (args[0].type === "revoke") await isRenewed;
        return await propose(...args);
      },
    );
    const key = "g/1";
    const short = { owner: "b", waitMs: 1 };
    const refused = locks.lock("both", short, { key, member: 2 });
    await locks.waiting("both", 1);
    const long = { owner: "b", waitMs: 30_000 };
    const again = locks.lock("both", long, { key, member: 3 });
    const last = locks.lock("both", { owner: "c", waitMs: 30_000 });
    await locks.waiting("both", 2);
    assertError(await refused, 409, "locked");
    // The client can still get the lock through the other member.
    assertEquals(getField((await refused).json, "error", "outcome"), "unknown");
    held.mock.restore();
    await locks.release("both", token);
    assertEquals(await locks.fetchOwner("both"), "b");
    await locks.release("both", tokenIn(await again));
    await locks.release("both", tokenIn(await last));
  });

  it("enters the queue again if the client had left it", async () => {
    const key = `${"d".repeat(128)}/1`;
    const token = await locks.take("again", { owner: "a" });
    const short = { owner: "d", waitMs: 1 };
    for (const member of [1, 2, 3]) {
      const refused = await locks.lock("again", short, { key, member });
      assertError(refused, 409, "locked");
    }
    const body = { owner: "d", waitMs: 30_000 };
    const first = locks.lock("again", body, { key, member: 1 });
    await locks.waiting("again", 1);
    const second = locks.lock("again", body, { key, member: 2 });
    await locks.release("again", token);
    assertEquals((await first).json, (await second).json);
    await locks.release("again", tokenIn(await first));
  });

  it("gets the original response when a release is retried", async () => {
    const token = await locks.take("once", { owner: "a" });
    const headers = { "idempotency-key": "e/1" };
    for (const member of [1, 2, 3]) {
      const call = { headers, member };
      const released = await locks.release("once", token, call);
      assertEquals(released.json, { released: true });
    }
    assertError(await locks.release("once", token), 409, "lockLost");
  });

  it("gets an unknown outcome if a release is retried after the lock's history was compacted", async () => {
    const trio = await Trio.start({ timeoutMs: 5_000, history: 2 });
    const locks = new Locks(trio);
    const token = await locks.take("old", { owner: "a" });
    const call = { headers: { "idempotency-key": "f/1" } };
    assertEquals((await locks.release("old", token, call)).status, 200);
    for (let count = 0; count < 5; count++) await trio.put("/kv/a", "1");
    const fetchOutcome = async (call?: Call) => {
      const response = await locks.release("old", token, call);
      assertError(response, 409, "lockLost");
      return getField(response.json, "error", "outcome");
    };
    assertEquals(await fetchOutcome(call), "unknown");
    assertEquals(await fetchOutcome(), "notAppended");
    await trio.stop();
  });
});

describe("A client that waits for a lock", () => {
  it("is not woken by a write to a key", async () => {
    const trio = await Trio.start({ timeoutMs: 5_000 });
    const locks = new Locks(trio);
    const token = await locks.take("l", { owner: "a" });
    const response = locks.lock("l", { owner: "b", waitMs: 30_000 });
    await locks.waiting("l", 1);
    const [machine] = trio.members.map((member) => member.machine);
    assert(machine !== undefined);
    let reads = 0;
    const tokenOf = machine.tokenOf.bind(machine);
    machine.tokenOf = (lease) => {
      reads++;
      return tokenOf(lease);
    };
    const writes = 200;
    for (let count = 0; count < writes; count++) await trio.put("/kv/a", "1");
    // The client also reads when it renews its lease.
    assertLess(reads, writes / 2);
    await locks.release("l", token);
    assertEquals((await response).status, 200);
    await trio.stop();
  });

  it("counts towards the limit of watches, so that the holder can still connect", async () => {
    const trio = await Trio.start({ timeoutMs: 5_000, maxWatches: 1 });
    const locks = new Locks(trio);
    const token = await locks.take("l", { owner: "a" });
    const body = { owner: "b", waitMs: 30_000 };
    const response = locks.lock("l", body);
    await locks.waiting("l", 1);
    const refused = await locks.lock("l", body);
    assertError(refused, 503, "overloaded");
    assertMatch(refused.text, /"outcome":"notAppended"/);
    // With a key, an earlier request may have taken the lock.
    const repeated = await locks.lock("l", body, { key: "b/1" });
    assertMatch(repeated.text, /"outcome":"unknown"/);
    assertError(await trio.call("/watch"), 503, "overloaded");
    assertError(await locks.lock("l", { owner: "c" }), 409, "locked");
    await locks.release("l", token);
    await locks.release("l", tokenIn(await response));
    await locks.release("l", await locks.take("l", body));
    await trio.stop();
  });

  it("can continue to wait through another member if the first member stops", async () => {
    const trio = await Trio.start({ timeoutMs: 5_000 });
    const locks = new Locks(trio);
    const { follower: stopped, leader: member } = trio;
    const token = await locks.take("l", { owner: "a" }, { member });
    const waitMs = 30_000;
    const key = "b/1";
    const b = { owner: "b", waitMs };
    const responses = [locks.lock("l", b, { key, member: stopped })];
    await locks.waiting("l", 1, member);
    // This client does not retry its request.
    responses.push(
      locks.lock("l", { owner: "c", waitMs }, { member: stopped }),
    );
    await locks.waiting("l", 2, member);
    const last = locks.lock("l", { owner: "d", waitMs }, { member });
    await locks.waiting("l", 3, member);
    await trio.stop([stopped]);
    const [first] = responses;
    // The client keeps its place in the queue, so it may still get the lock.
    assertMatch((await first)?.text ?? "", /"outcome":"unknown"/);
    for (const response of responses) {
      assertEquals((await response).status, 503);
    }
    const again = locks.lock("l", b, { key, member });
    await locks.release("l", token, { member });
    await locks.release("l", tokenIn(await again), { member });
    await locks.release("l", tokenIn(await last), { member });
    await trio.stop();
  });

  it("gets 503 if the group has no quorum when the wait times out", async () => {
    const trio = await Trio.start({ timeoutMs: 1_000 });
    const locks = new Locks(trio);
    const { leader: member } = trio;
    const taking = { key: "a/1", member };
    assertEquals((await locks.lock("l", { owner: "a" }, taking)).status, 200);
    const body = { owner: "b", waitMs: 3_000 };
    const response = locks.lock("l", body, { member });
    await locks.waiting("l", 1, member);
    await trio.stop([1, 2, 3].filter((id) => id !== member));
    const { status, headers, text } = await response;
    assertEquals(status, 503);
    assertEquals(headers.get("retry-after"), "1");
    assertMatch(text, /"outcome":"unknown"/);
    await trio.stop();
  });
});
