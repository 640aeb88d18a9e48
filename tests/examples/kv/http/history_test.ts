import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { RaftHost } from "@balsa/raft";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { KvApp } from "../../../../contrib/etcd/server/app.ts";
import {
  assertError,
  clientAddress,
  parseRevision,
  redirectTarget,
  type TestResponse,
  Trio,
} from "../support/trio.ts";

let trio: Trio;

function useTrio(): void {
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000 });
  });
  after(() => trio.stop());
}

/** Removes a key and returns the revision of the store. */
async function remove(key: string): Promise<number> {
  const response = await trio.call(`/kv/${key}`, { method: "DELETE" });
  return parseRevision(response.json);
}

/** Returns the value of `oldest` in an error. */
function parseOldest({ json }: TestResponse): unknown {
  assert(typeof json === "object" && json !== null && "error" in json);
  const { error } = json;
  assert(typeof error === "object" && error !== null && "oldest" in error);
  return error.oldest;
}

describe("GET /kv/{key}?revision=", () => {
  useTrio();

  it("returns the value as it was at that revision, from any member", async () => {
    const first = await trio.put("/kv/past", "1");
    const other = await trio.put("/kv/other", "x");
    const second = await trio.put("/kv/past", "2");
    const removed = await remove("past");
    const third = await trio.put("/kv/past", "3");
    const states: readonly [number, string | null, number][] = [
      [first - 1, null, 0],
      [first, "1", first],
      [other, "1", first],
      [second, "2", second],
      [removed, null, 0],
      [third, "3", third],
    ];
    for (const member of [1, 2, 3]) {
      for (const [revision, value, written] of states) {
        const path = `/kv/past?revision=${revision}`;
        const read = await trio.call(path, { member });
        if (value === null) assertError(read, 404, "noSuchKey");
        else {
          assertEquals(read.status, 200);
          assertEquals(read.text, value);
          assertEquals(read.headers.get("etag"), `"${written}"`);
        }
      }
    }
  });

  it("works with HEAD, conditions and every consistency level", async () => {
    const old = await trio.put("/kv/kinds", "old");
    await trio.put("/kv/kinds", "newer");
    const path = `/kv/kinds?revision=${old}`;
    const head = await trio.call(path, { method: "HEAD" });
    assertEquals(head.headers.get("content-length"), "3");
    const headers = { "If-None-Match": `"${old}"` };
    assertEquals((await trio.call(path, { headers })).status, 304);
    for (const consistency of ["linearizable", "lease", "stale"]) {
      const query = `&consistency=${consistency}`;
      assertEquals((await trio.call(`${path}${query}`)).text, "old");
    }
  });

  it("redirects to the leader with forward=no", async () => {
    const path = `/kv/past?revision=1&forward=no`;
    const { follower, leader } = trio;
    const redirect = await trio.call(path, { member: follower });
    assertError(redirect, 307, "notLeader");
    const location = `http://${clientAddress(leader)}${path}`;
    assertEquals(redirectTarget(redirect), location);
  });

  it("shows all writes of a transaction or none", async () => {
    await trio.put("/kv/pair/a", "1");
    const steps = [{ put: "pair/b", value: "MQ==" }, { delete: "pair/a" }];
    const response = await trio.call("/txn", {
      method: "POST",
      body: JSON.stringify({ then: steps }),
    });
    const revision = parseRevision(response.json);
    const keysAt = async (revision: number) => {
      const path = `/kv?prefix=pair/&revision=${revision}`;
      const { json } = await trio.call(path);
      assert(typeof json === "object" && json !== null && "items" in json);
      assert(Array.isArray(json.items));
      return json.items.map(({ key }) => key);
    };
    assertEquals(await keysAt(revision - 1), ["pair/a"]);
    assertEquals(await keysAt(revision), ["pair/b"]);
  });

  const malformed = [
    "",
    "-1",
    "+1",
    "1.5",
    "1e3",
    "0x1",
    "abc",
    "1&revision=1",
  ];
  for (const value of malformed) {
    it(`refuses ?revision=${value}`, async () => {
      for (const path of ["/kv/past", "/kv"]) {
        const response = await trio.call(`${path}?revision=${value}`);
        assertError(response, 400, "badRequest");
      }
    });
  }

  it("refuses ?revision for PUT and DELETE", async () => {
    for (const method of ["PUT", "DELETE"]) {
      const response = await trio.call("/kv/past?revision=1", { method });
      assertError(response, 400, "badRequest");
    }
  });
});

describe("GET /kv?revision=", () => {
  useTrio();

  it("returns the same keys on all pages, although writes continue", async () => {
    const items: unknown[] = [];
    for (const name of ["a", "b", "c", "d", "e", "é"]) {
      const revision = await trio.put(
        `/kv/page/${encodeURIComponent(name)}`,
        name,
      );
      const value = btoa(name === "é" ? "Ã©" : name);
      items.push({ key: `page/${name}`, value, revision });
    }
    const revision = await trio.put("/kv/page-end", "x");
    const found: unknown[] = [];
    let after: string | null = "";
    for (let page = 0; after !== null; page++) {
      const query = `prefix=page/&limit=2&after=${encodeURIComponent(after)}`;
      const path = `/kv?${query}&revision=${revision}`;
      const { json } = await trio.call(path, { member: 1 + page % 3 });
      assert(typeof json === "object" && json !== null);
      assert("items" in json && Array.isArray(json.items) && "next" in json);
      found.push(...json.items);
      after = typeof json.next === "string" ? json.next : null;
      await remove(`page/${"bdf"[page]}`);
      await trio.put(`/kv/page/${"ace"[page]}`, "changed");
      await trio.put(`/kv/page/${"ace"[page]}${page}`, "new");
    }
    assertEquals(found, items);
  });

  it("returns the present keys for the current revision, and none for revision 0", async () => {
    const revision = await trio.put("/kv/present", "1");
    const present = await trio.call("/kv?prefix=pre");
    assertEquals(present.headers.get("balsa-revision"), `${revision}`);
    const current = await trio.call(`/kv?prefix=pre&revision=${revision}`);
    assertEquals(current.text, present.text);
    const none = await trio.call("/kv?prefix=&revision=0");
    assertEquals(none.text, '{"items":[],"next":null}');
  });
});

describe("a read of a future revision", () => {
  useTrio();

  it("gets 400 futureRevision from any member", async () => {
    const next = await trio.put("/kv/future", "1") + 1;
    const revisions = [next, 2 ** 53, "9".repeat(100)];
    for (const [at, revision] of revisions.entries()) {
      const queries = [`revision=${revision}`];
      queries.push(`${queries[0]}&consistency=stale`);
      for (const query of queries) {
        for (const path of ["/kv/future", "/kv"]) {
          const response = await trio.call(`${path}?${query}`, {
            member: 1 + at,
          });
          assertError(response, 400, "futureRevision");
        }
      }
    }
  });

  it("waits on a member that has not reached the revision yet", async () => {
    const { follower, network } = trio;
    await trio.call("/kv/late", { member: follower });
    trio.isolate(follower);
    const member = trio.members.find(({ id }) => id !== follower)?.id;
    const written = await trio.call("/kv/late", {
      method: "PUT",
      body: "now",
      member,
    });
    const revision = parseRevision(written.json);
    const path = `/kv/late?consistency=stale`;
    const read = trio.call(`${path}&revision=${revision}`, {
      member: follower,
    });
    // The member responds to this second read only after the first one has
    // started to wait for the revision.
    const stale = await trio.call(path, { member: follower });
    assertError(stale, 404, "noSuchKey");
    network.heal();
    assertEquals((await read).text, "now");
  });
});

describe("a read of a compacted revision", () => {
  useTrio();

  it("gets 410 compacted with the oldest revision that can be read", async () => {
    await trio.put("/kv/history", "1");
    const oldest = await trio.put("/kv/history", "2");
    await trio.put("/kv/history", "3");
    const [first] = trio.members;
    assert(first !== undefined);
    await first.group.propose({ type: "compact", revision: oldest });
    for (const member of [1, 2, 3]) {
      for (const path of ["/kv/history", "/kv/never", "/kv"]) {
        const before = `${path}?revision=${oldest - 1}`;
        const response = await trio.call(before, { member });
        assertError(response, 410, "compacted");
        assertEquals(parseOldest(response), oldest);
      }
      const path = `/kv/history?revision=${oldest}`;
      assertEquals((await trio.call(path, { member })).text, "2");
    }
  });

  it("gets 410 only beyond the configured history, even after a restart from a snapshot", async () => {
    const storage = new MemoryStorage();
    const network = new MemoryNetwork();
    const history = 5;
    const start = async () => {
      const machine = new KvMachine({ history });
      const host = await RaftHost.start({
        log: false,
        deployment: "history",
        address: "only:1",
        storage,
        transport: network.transport(),
        tuning: { tickMs: 10 },
      });
      const catalog = await startCatalog(host, {
        members: [host.address],
        snapshots: { trailing: 0 },
        machine,
        newMachine: () => new KvMachine(),
      });
      const group = catalog.member;
      const app = new KvApp({ timeoutMs: 20_000 });
      app.attach(catalog, machine);
      const read = async (revision: number) => {
        const url = `http://127.0.0.1/kv/a?revision=${revision}`;
        const response = await app.fetch(new Request(url));
        return response.status === 200
          ? await response.text()
          : response.status;
      };
      return { app, group, host, read };
    };
    const first = await start();
    for (let revision = 1; revision <= 30; revision++) {
      const value = new TextEncoder().encode(`${revision}`);
      await first.group.propose({ type: "put", key: "a", value });
    }
    const readAll = async ({ read }: { read: typeof first.read }) => {
      const responses = [];
      for (let at = 0; at <= 30; at++) responses.push(await read(at));
      return responses;
    };
    const before = await readAll(first);
    const readable = before.filter((response) => response !== 410);
    assert(readable.length > history && readable.length <= 2 * history + 1);
    const expected = readable.map((_, at) => `${31 - readable.length + at}`);
    assertEquals(readable, expected);
    await first.group.snapshot();
    first.app.close();
    await first.host.stop();
    const second = await start();
    assertEquals(await readAll(second), before);
    second.app.close();
    await second.host.stop();
  });
});

describe("historical reads without a quorum", () => {
  useTrio();

  it("get 503, except stale reads of a revision that the member has", async () => {
    const small = await Trio.start({ timeoutMs: 300 });
    const member = small.follower;
    const headers = { "idempotency-key": "writer/1" };
    const call = { method: "PUT", body: "kept", member, headers };
    assertEquals((await small.call("/kv/a", call)).status, 200);
    assertEquals((await small.call("/kv/a", { member })).status, 200);
    await small.stop([1, 2, 3].filter((id) => id !== member));
    const stale = "/kv/a?consistency=stale&revision=";
    assertEquals((await small.call(`${stale}1`, { member })).text, "kept");
    // The member cannot find out whether revision 2 exists.
    for (const path of ["/kv/a?revision=1", `${stale}2`]) {
      const response = await small.call(path, { member });
      assertEquals(response.status, 503);
      assertEquals(response.headers.get("retry-after"), "1");
    }
    await small.stop([member]);
  });
});
