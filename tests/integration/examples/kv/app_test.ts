/** The HTTP interface of the example, on three members in one process. */
import { Buffer } from "node:buffer";
import { describe, it, mock } from "node:test";
import { setImmediate } from "node:timers";
import { RaftHost } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { assert, assertEquals, assertMatch } from "@std/assert";
import * as fc from "fast-check";
import { createApp, startingApp } from "../../../../examples/kv/app.ts";
import { Refusal } from "../../../../examples/kv/errors.ts";
import { write } from "../../../../examples/kv/store.ts";
import type { Settings } from "../../../../examples/kv/settings.ts";
import { withVirtualTime } from "../../../support/host/virtual_time.ts";
import { scaled } from "../../../support/effort.ts";
import { EventReader } from "../../../support/event_reader.ts";
import { assertMentions } from "../../../support/messages.ts";
import { present } from "../../../support/present.ts";
import { sleep, until } from "../../../support/waiting.ts";

const IDS = [1, 2, 3];
const HISTORY = 20;
const MIB = 1024 * 1024;

interface Call extends RequestInit {
  /** The member that receives the request. Default: 1. */
  readonly to?: number;
}

type Members = Awaited<ReturnType<typeof startMembers>>;

type GroupOptions = Pick<Parameters<typeof startCatalog>[1], "sessions">;

async function startMembers(options: Partial<Settings>, group: GroupOptions) {
  const network = new MemoryNetwork({ schedule: setImmediate });
  const closing = new AbortController();
  const addresses = IDS.map((id) => `member-${id}:1`);
  const members = await Promise.all(IDS.map(async (id) => {
    const http = `127.0.0.1:800${id}`;
    const host = await RaftHost.start({
      log: false,
      deployment: "kv",
      address: addresses[id - 1],
      clientAddress: http,
      storage: new MemoryStorage(),
      transport: network.transport(),
    });
    const machine = new KvMachine({ history: HISTORY });
    const catalog = await startCatalog(host, {
      ...group,
      id,
      members: addresses,
      machine,
      newMachine: () => new KvMachine(),
    });
    await Promise.all([catalog.ready, catalog.member.ready]);
    const app = createApp({
      catalog,
      machine,
      closing: closing.signal,
      settings: {
        http,
        insecure: false,
        timeout: 5000,
        ...options,
      } as Settings,
    });
    return { app, catalog, host, machine };
  }));
  const member = (id: number) => present(members[id - 1]);
  const leader = present(member(1).catalog.member.status().leader ?? undefined);
  return {
    member,
    leader,
    follower: leader === 1 ? 2 : 1,
    closing,
    /** @param line A method and a path, such as `GET /kv`. */
    async call(line: string, { to = 1, ...init }: Call = {}) {
      const [method = "", path] = line.split(" ");
      const url = `http://127.0.0.1:800${to}${path}`;
      return await member(to).app.request(url, { ...init, method });
    },
    isolate(id: number) {
      const own = present(addresses[id - 1]);
      network.partition([own], addresses.filter((it) => it !== own));
    },
    stop: () => Promise.all(members.map(({ host }) => host.stop())),
  };
}

function onMembers(
  test: (members: Members) => Promise<void>,
  options: Partial<Settings> = {},
  group: GroupOptions = {},
): () => Promise<void> {
  return () =>
    withVirtualTime(async () => {
      const members = await startMembers(options, group);
      await test(members).finally(members.stop);
    });
}

async function json(pending: Promise<Response>, status = 200) {
  const response = await pending;
  const text = await response.text();
  assertEquals(response.status, status, text);
  return JSON.parse(text);
}

async function text(pending: Promise<Response>): Promise<string> {
  return await (await pending).text();
}

/** Asserts the status and the code of an error, and returns its outcome. */
async function assertError(
  pending: Promise<Response>,
  status: number,
  code: string,
): Promise<string | undefined> {
  const { error } = await json(pending, status);
  assertEquals(error.code, code);
  assertMatch(error.message, /\w/);
  return error.outcome;
}

const withKey = (key: string) => ({ headers: { "idempotency-key": key } });
const asJson = (value: unknown) => ({ body: JSON.stringify(value) });

describe("The example's keys", () => {
  it(
    "are written through one member and read through another",
    onMembers(async ({ call }) => {
      const put = await call("PUT /kv/a", { body: "one" });
      assertEquals(put.headers.get("etag"), '"1"');
      assertEquals(await put.json(), { revision: 1 });
      const got = await call("GET /kv/a", { to: 2 });
      assertEquals([await got.text(), got.headers.get("etag")], ["one", '"1"']);

      const remove = () => json(call("DELETE /kv/a", { to: 3 }));
      assertEquals(await remove(), { revision: 2, deleted: true });
      assertEquals(await remove(), { revision: 2, deleted: false });
      assertEquals(
        await assertError(call("GET /kv/a"), 404, "noSuchKey"),
        undefined,
      );
    }),
  );

  it(
    "keep any text as the key and any bytes as the value",
    onMembers(async ({ call }) => {
      const awkward = fc.constantFrom(..."/%\n\r\0 +?#\\.\u2028", "%25", "%2F");
      const keys = fc.string({
        unit: fc.oneof(awkward, fc.string({ unit: "binary", maxLength: 1 })),
      }).filter((key) => !/^\.{0,2}$|\ufffd/.test(key));
      await fc.assert(
        fc.property(keys, fc.uint8Array(), async (key, body) => {
          const encoded = encodeURIComponent(key);
          await json(call(`PUT /kv/${encoded}`, { body: body.slice() }));
          const got = await call(`GET /kv/${encoded}`, { to: 2 });
          assertEquals(new Uint8Array(await got.arrayBuffer()), body);
          const { items } = await json(
            call(`GET /kv?prefix=${encoded}&limit=1`),
          );
          assertEquals(items[0].key, key);
        }),
        { numRuns: scaled(500) },
      );
    }),
  );

  it(
    "give concurrent writes their own results",
    onMembers(async ({ call }) => {
      const headers = { "if-none-match": "*" };
      const responses = await Promise.all(
        Array.from(
          { length: 300 },
          (_, n) => call(`PUT /kv/${n % 100}`, { body: `${n}`, headers }),
        ),
      );
      const winners = responses.flatMap(({ ok }, n) => ok ? [n] : []);
      assertEquals(winners.length, 100);
      for (const n of winners) {
        const got = await call(`GET /kv/${n % 100}`);
        assertEquals(await got.text(), `${n}`);
        assertEquals(
          got.headers.get("etag"),
          responses[n]?.headers.get("etag"),
        );
      }
    }),
  );

  it(
    "support compare-and-swap",
    onMembers(async ({ call }) => {
      const put = (headers: HeadersInit) => call("PUT /kv/a", { headers });
      await assertError(put({ "if-match": '"1"' }), 412, "conflict");
      await json(put({ "if-none-match": "*" }));
      await assertError(put({ "if-none-match": "*" }), 412, "conflict");
      assertEquals(await json(put({ "if-match": '"1"' })), { revision: 2 });
      const restored = { "if-match": '"1799159314000003"' };
      await assertError(put(restored), 412, "conflict");
      const headers = { "if-match": '"1"' };
      await assertError(call("DELETE /kv/a", { headers }), 412, "conflict");
    }),
  );

  it(
    "are listed in pages",
    onMembers(async ({ call }) => {
      for (const key of ["b2", "a", "b1", "b3"]) {
        await json(call(`PUT /kv/${key}`, { body: key }));
      }
      const first = await json(call("GET /kv?prefix=b&limit=2"));
      assertEquals(first.items, [
        { key: "b1", value: btoa("b1"), revision: 3 },
        { key: "b2", value: btoa("b2"), revision: 1 },
      ]);
      const last = await json(call(`GET /kv?prefix=b&after=${first.next}`));
      assertEquals([last.items.length, last.next], [1, null]);
    }),
  );
});

describe("The example's Idempotency-Key", () => {
  const MINUTE = 60_000;
  const UUID = "8e03978e-40d5-43e8-bc93-6894a57f9324";

  it(
    "can be any text, and applies racing copies once in each group",
    onMembers(async ({ call, member }) => {
      await json(call("PUT /kv/a"));
      await text(call("POST /clusters", asJson({ clusterId: 2 })));
      const other = present(await member(1).catalog.open("2"));
      const random = (await fc.sample(fc.string(), { numRuns: scaled(100) }))
        .map((it) => `<${it}>`);
      const keys = [UUID, "till/7", "till/07", "ä", "k".repeat(256), ...random];
      let { revision } = member(1).machine;
      for (const [at, key] of [...new Set(keys)].entries()) {
        const init = withKey(key);
        const race = (line: string) =>
          Promise.all(IDS.map((to) => text(call(line, { ...init, to }))));
        const first = JSON.stringify({ revision: ++revision });
        assertEquals(await race("PUT /kv/a"), [first, first, first], key);
        await assertError(call("PUT /kv/b", init), 422, "sequenceReused");
        const refusal = await (await call("PUT /kv/b", init)).text();
        assert(refusal.includes("Idempotency-Key was already used"), refusal);
        await race("PUT /cluster/2?key=a&value=1");
        const answer = await other.read({ type: "get", key: "a" });
        assertEquals(answer.type === "get" && answer.item?.revision, at + 1);
      }
    }),
  );

  it(
    "does not create a deleted group again",
    onMembers(async ({ call, member }) => {
      const init = { ...asJson({ clusterId: 2 }), ...withKey(UUID) };
      for (const to of IDS) {
        assertEquals(
          (await call("POST /clusters", { ...init, to })).status,
          200,
        );
      }
      await member(1).catalog.delete("2");
      const { error } = await (await call("POST /clusters", init)).json();
      assertEquals(error.code, "groupDeleted");
    }),
  );

  it(
    "is refused rather than applied twice while the table overflows",
    onMembers(
      async ({ call, follower, isolate, leader, member }) => {
        const { catalog } = member(follower);
        const put = (key: string, to = follower) =>
          call("PUT /kv/a", { ...withKey(key), to });
        /** Makes the log long enough for a checkpoint. */
        const fillLog = async () => {
          const command = { type: "delete", key: "missing" } as const;
          for (let round = 0; round < 20; round++) {
            const propose = () => catalog.member.propose(command);
            await Promise.all(Array.from({ length: 500 }, propose));
          }
        };
        /** Uses new keys until one is refused, and returns the others. */
        const flood = async (name: string) => {
          const keys: string[] = [];
          while ((await put(`${name}${keys.length}`, leader)).ok) {
            assert(
              keys.push(`${name}${keys.length}`) < 100,
              "nothing is refused",
            );
          }
          return keys;
        };
        const assertNoneApplies = async (keys: string[]) => {
          const list = () => json(call("GET /kv", { to: follower }));
          const { items } = await list();
          for (const key of keys) {
            assert([200, 409].includes((await put(key)).status));
          }
          assertEquals((await list()).items, items);
        };
        // Sleeping would simulate each heartbeat. The virtual time restores `Date`.
        const skip = (ms: number) => {
          const { now } = Date;
          Date.now = () => now() + ms;
        };

        const old = await flood("a");
        await fillLog();
        await assertError(put("new"), 409, "sessionExpired");
        await json(put("till/0"));
        await json(call("PUT /kv/a"));
        skip(9 * MINUTE);
        await assertNoneApplies(old);

        skip(MINUTE);
        const recent = await flood("b");
        assert(recent.length >= 10, `${recent}`);
        await fillLog();
        await assertNoneApplies(recent);
        // The new checkpoint is in use, and the new leader has both.
        isolate(leader);
        await sleep(5_000);
        await assertNoneApplies(recent);
        const { items } = await json(call("GET /kv", { to: follower }));
        assertEquals(items.map(({ key }: { key: string }) => key), ["a"]);
      },
      {},
      {
        sessions: { maxClients: 5, maxRetiredClients: 5 },
      },
    ),
  );
});

describe("The example's errors", () => {
  it(
    "refuse malformed requests without changing the store",
    onMembers(async ({ call, member }) => {
      const cases: [string, Call?][] = [
        ["PUT /kv/"],
        ["PUT /kv/%zz"],
        ["PUT /kv/%ff"],
        [`PUT /kv/${"%C3%A4".repeat(513)}`],
        ["PUT /kv/a?lease=x"],
        ["PUT /kv/a?forward=maybe"],
        ["PUT /kv/a", { headers: { "if-match": "1" } }],
        ["PUT /kv/a", { headers: { "if-none-match": '"1"' } }],
        ["PUT /kv/a", { headers: { "if-match": '"1"', "if-none-match": "*" } }],
        ["PUT /kv/a", withKey("")],
        ["PUT /kv/a", withKey("k".repeat(257))],
        ["POST /txn", asJson({ then: [{ put: "\udc00reserved", value: "" }] })],
        ["POST /txn", asJson({ than: [] })],
        ["POST /txn", asJson({ then: [{ put: "a", value: "not base64" }] })],
        ["POST /txn", asJson({ then: Array(129).fill({ get: "a" }) })],
        ["POST /leases", asJson({ ttlMs: "1s" })],
        ["POST /leases/1/keepalive", asJson({ ttlMs: 1000 })],
        ["POST /clusters", asJson({ clusterId: 0 })],
        ["PUT /cluster/1?key=%ff&value=a"],
      ];
      for (const [line, init] of cases) {
        const outcome = await assertError(call(line, init), 400, "badRequest");
        assertEquals(outcome, "notAppended", line);
      }
      const notUtf8 = Buffer.from('{"then":[{"get":"\xff"}]}', "latin1");
      for (const body of ["{", notUtf8, '{"then":[],"then":[]}']) {
        await assertError(call("POST /txn", { body }), 400, "invalidCommand");
      }
      const body = "[".repeat(1_000_000);
      await assertError(call("POST /txn", { body }), 413, "tooLarge");
      assertEquals(member(1).machine.revision, 0);
    }),
  );

  it(
    "refuse an unknown, misspelled or repeated parameter on every route",
    onMembers(async ({ call, member }) => {
      await json(call("POST /leases", asJson({ ttlMs: 60_000 })), 201);
      await text(call("POST /clusters", asJson({ clusterId: 1 })));
      const read = "forward=yes&consistency=lease";
      const requests: [string, string, Call?][] = [
        ["PUT /kv/a", "forward=yes&lease=1"],
        ["GET /kv/a", read],
        ["GET /kv", `${read}&prefix=a&after=a&limit=1`],
        ["HEAD /watch", "key=a&prefix=a&from=0"],
        ["DELETE /kv/a", "forward=yes"],
        ["POST /txn", "forward=yes"],
        ["POST /leases", "forward=yes", asJson({ ttlMs: 60_000 })],
        ["POST /leases/1/keepalive", "forward=yes"],
        ["DELETE /leases/1", "forward=yes"],
        ["POST /clusters", "", asJson({ clusterId: 2 })],
        ["PUT /cluster/1", "forward=yes&key=a&value=b"],
        ["GET /cluster/1", `${read}&key=a`],
      ];
      const extras = new Set([
        ...requests.flatMap(([, query]) => query.match(/[^&]+/g) ?? []),
        ...["Lease=1", "lease%20=1", "lease[]=1", "constructor=1", "lease"],
        ...await fc.sample(fc.stringMatching(/^\w{1,8}=1$/), {
          numRuns: 5,
          seed: 1,
        }),
      ]);
      for (const [line, query, init] of requests) {
        const { revision } = member(1).machine;
        for (const extra of extras) {
          const wrong = `${line}?${query}&${extra}`;
          assertEquals((await call(wrong, init)).status, 400, wrong);
        }
        assertEquals(member(1).machine.revision, revision);
        assert((await call(`${line}?${query}`, init)).ok, line);
      }
    }),
  );

  it(
    "limit a body to 1 MiB, with or without a declared length",
    onMembers(async ({ call }) => {
      for (const hasLength of [true, false]) {
        const put = (bytes: number) =>
          call("PUT /kv/a", {
            body: new Uint8Array(bytes),
            headers: hasLength ? { "content-length": `${bytes}` } : {},
          });
        await json(put(MIB));
        await assertError(put(MIB + 1), 413, "tooLarge");
      }
    }),
  );

  it(
    "tell an unknown route from a wrong method",
    onMembers(async ({ call }) => {
      await assertError(call("GET /keys"), 404, "unknownRoute");
      const wrong = call("POST /kv/a");
      assertEquals(
        (await wrong).headers.get("allow"),
        "GET, HEAD, PUT, DELETE",
      );
      await assertError(wrong, 405, "wrongMethod");
    }),
  );

  it(
    "redirect to the leader under ?forward=no",
    onMembers(async ({ call, follower, leader }) => {
      for (const method of ["PUT", "GET"]) {
        const line = `${method} /kv/a%2Fb?forward=no`;
        const { headers, status } = await call(line, { to: follower });
        const location = `http://127.0.0.1:800${leader}/kv/a%2Fb?forward=no`;
        assertEquals([status, headers.get("location")], [307, location]);
        assertEquals((await call(line, { to: leader })).status, 200);
      }
    }),
  );

  it(
    "report the outcome without a quorum, where stale reads still work",
    onMembers(async ({ call, isolate, leader: to }) => {
      await json(call("PUT /kv/a", { body: "old", to }));
      isolate(to);
      for (const outcome of ["unknown", "notAppended"]) {
        const put = call("PUT /kv/a", { body: "new", to });
        assertEquals((await put).headers.get("retry-after"), "1");
        assertEquals((await json(put, 503)).error.outcome, outcome);
      }
      await json(call("GET /kv/a", { to }), 503);
      await json(call("GET /readyz", { to }), 503);
      await json(call("GET /healthz", { to }));
      const stale = await call("GET /kv/a?consistency=stale", { to });
      assertEquals(await stale.text(), "old");
      assert(Number(stale.headers.get("balsa-applied")) > 0);
      assert(stale.headers.has("balsa-age-ms"));
      const missing = call("GET /kv/none?consistency=stale", { to });
      await assertError(missing, 404, "noSuchKey");
      assert(Number((await missing).headers.get("balsa-applied")) > 0);
    }),
  );

  it(
    "never claim notAppended after a write, in a route that a user adds",
    onMembers(async ({ call, member }) => {
      const { app, catalog } = member(1);
      app.post("/order", async (c) => {
        await write(c, catalog.member, { type: "delete", key: "a" }, "delete");
        throw new Refusal(400, "late", "Too late");
      });
      assertEquals(
        await assertError(call("POST /order"), 400, "late"),
        "unknown",
      );
    }),
  );

  it("refuse all but stale reads until the member is ready", () =>
    withVirtualTime(async () => {
      await using host = await RaftHost.start({
        log: false,
        deployment: "kv",
        address: "member-1:1",
        storage: new MemoryStorage(),
        transport: new MemoryNetwork().transport(),
      });
      const machine = new KvMachine();
      const newMachine = () => new KvMachine();
      const app = createApp({
        catalog: await startCatalog(host, {
          id: 1,
          join: true,
          machine,
          newMachine,
        }),
        machine,
        closing: new AbortController().signal,
        settings: { http: "127.0.0.1:8001", timeout: 5000 } as Settings,
      });
      const call = async (path: string, method = "GET") =>
        await app.request(path, { method });
      const put = call("/kv/a?consistency=stale", "PUT");
      assertEquals(await assertError(put, 503, "starting"), "notAppended");
      await assertError(call("/kv"), 503, "starting");
      assertEquals((await json(call("/kv?consistency=stale"))).items, []);
    }));

  it("say that a member is still starting", async () => {
    const call = async (path: string) => await startingApp.request(path);
    assertEquals(await json(call("/healthz")), { alive: true });
    await assertError(call("/readyz"), 503, "starting");
  });
});

describe("The example's transactions, leases and clusters", () => {
  it(
    "run the branch that the conditions select",
    onMembers(async ({ call }) => {
      const txn = asJson({
        if: [{ key: "a", exists: false }],
        then: [{ put: "a", value: btoa("1") }, { delete: "b" }],
        else: [{ get: "a" }, { get: "b" }],
      });
      assertEquals(await json(call("POST /txn", txn)), {
        succeeded: true,
        revision: 1,
        results: [{ revision: 1 }, { deleted: false }],
      });
      assertEquals(await json(call("POST /txn", txn)), {
        succeeded: false,
        revision: 1,
        results: [{ key: "a", value: btoa("1"), revision: 1 }, null],
      });
    }),
  );

  it(
    "delete a lease's keys when it expires or is revoked",
    onMembers(async ({ call }) => {
      for (const lease of [1, 2]) {
        await json(call("POST /leases", asJson({ ttlMs: 3000 })), 201);
        await json(call(`PUT /kv/${lease}?lease=${lease}`));
      }
      for (let second = 0; second < 6; second++) {
        await json(call("POST /leases/2/keepalive"));
        await sleep(1000);
      }
      await assertError(call("GET /kv/1"), 404, "noSuchKey");
      await assertError(call("POST /leases/1/keepalive"), 404, "noSuchLease");
      assertEquals((await json(call("DELETE /leases/2"))).deleted, ["2"]);
    }),
  );

  it(
    "keep the keys of each cluster apart",
    onMembers(async ({ call }) => {
      await assertError(call("GET /cluster/2?key=a"), 404, "noSuchGroup");
      for (const id of [1, 2]) {
        for (const to of [1, 2]) {
          const body = asJson({ clusterId: id, electionRTT: 50, peers: [] });
          const created = await text(call("POST /clusters", { ...body, to }));
          assertEquals(created, `cluster_id: ${id}, node_id: ${to}`);
        }
        const get = () => text(call(`GET /cluster/${id}?key=a`, { to: 3 }));
        assertEquals(await get(), "completed:NOT FOUND");
        await call(`PUT /cluster/${id}?key=a&value=${id}`);
        assertEquals(await get(), `completed:${id}`);
      }
      await assertError(call("GET /kv/a"), 404, "noSuchKey");
      await assertError(call("GET /cluster/002?key=a"), 404, "noSuchGroup");
    }),
  );
});

describe("The example's watches", () => {
  it(
    "resume on another member without a gap",
    onMembers(async ({ call, closing }) => {
      const first = new EventReader(await call("GET /watch?prefix=a"));
      assertEquals((await first.next())?.data, { revision: 0 });
      await json(call("PUT /kv/b"));
      await json(call("PUT /kv/a", { body: "1" }));
      assertEquals((await first.next())?.data, {
        revision: 2,
        changes: [{ type: "put", key: "a", value: btoa("1"), revision: 2 }],
      });
      await json(call("DELETE /kv/a"));

      const headers = { "last-event-id": first.lastId };
      const second = new EventReader(
        await call("GET /watch?key=a&from=0", { headers, to: 2 }),
      );
      assertEquals((await second.next())?.id, 2);
      assertEquals((await second.next())?.data, {
        revision: 3,
        changes: [{ type: "delete", key: "a" }],
      });
      await first.cancel();
      closing.abort();
      assertEquals(await second.next(), undefined);
    }),
  );

  it(
    "refuse revisions outside the history",
    onMembers(async ({ call }) => {
      await assertError(call("GET /watch?from=1"), 400, "future");
      for (let n = 0; n < 3 * HISTORY; n++) await json(call("PUT /kv/a"));
      const events = new EventReader(await call("GET /watch?from=1"));
      assertEquals((await events.next())?.type, "ready");
      assertEquals((await events.next())?.type, "compacted");
      assertEquals(await events.next(), undefined);
    }),
  );

  it(
    "end when nobody listens",
    onMembers(async ({ call, member }) => {
      const watch = mock.method(member(1).machine, "watch");
      const client = new AbortController();
      await call("HEAD /watch");
      const events = new EventReader(
        await call("GET /watch", { signal: client.signal }),
      );
      await events.next();
      await until(() => watch.mock.callCount() > 0);
      const { arguments: [options], result } = present(watch.mock.calls[0]);
      assertEquals(options?.signal?.aborted, false);
      client.abort();
      assertEquals((await result?.next())?.done, true);
      assertEquals(watch.mock.callCount(), 1);
    }),
  );
});

describe("The example's access rules", () => {
  const tokens = { tokenFile: "client-token", adminTokenFile: "admin-token" };
  const bearer = (token: string) => ({ authorization: `Bearer ${token}` });
  const DATA_ROUTES = [
    "GET /kv",
    "GET /kv/a%0Ab",
    "PUT /kv/a",
    "DELETE /kv/a",
    "POST /txn",
    "GET /watch",
    "POST /leases",
    "POST /clusters",
    "GET /cluster/1?key=a",
  ];

  it(
    "require the token on every data route",
    onMembers(async ({ call }) => {
      for (const line of DATA_ROUTES) {
        for (
          const headers of [
            {},
            bearer("wrong-token"),
            bearer("!"),
            bearer('""'),
          ]
        ) {
          await assertError(call(line, { headers }), 401, "unauthorized");
        }
      }
      for (const token of Object.values(tokens)) {
        for (const sent of [token, `"${token}"`, `'${token}'`]) {
          await json(call("PUT /kv/a", { headers: bearer(sent) }));
        }
      }
      await json(call("GET /healthz"));
      await json(call("GET /readyz"));
    }, tokens),
  );

  it(
    "reserve new groups and backups for operators",
    onMembers(async ({ call }) => {
      const headers = bearer(tokens.tokenFile);
      const body = asJson({ clusterId: 2 });
      await json(call("GET /status", { headers }));
      assertEquals((await call("GET /backup", { headers })).status, 403);
      await json(call("POST /clusters", { ...body, headers }), 401);
      const operator = { ...body, headers: bearer(tokens.adminTokenFile) };
      assertEquals((await call("POST /clusters", operator)).status, 200);
    }, tokens),
  );

  it(
    "keep the admin API closed if there is no token, and name their flags",
    onMembers(async ({ call }) => {
      await json(call("GET /readyz"));
      for (const line of ["GET /", "GET /status", "GET /explain"]) {
        const response = await call(line);
        assertEquals(response.status, 403);
        assertMentions(await response.text(), "--admin-token-file");
      }
    }),
  );

  it(
    "never let --insecure hand out a backup of protected keys",
    onMembers(async ({ call }) => {
      assertEquals((await call("GET /backup")).status, 401);
    }, { tokenFile: tokens.tokenFile, insecure: true }),
  );

  it(
    "refuse other websites if there is no token",
    onMembers(async ({ call }) => {
      for (const line of DATA_ROUTES) {
        const headers: HeadersInit = line.startsWith("GET")
          ? { host: "evil.example" }
          : { origin: "https://evil.example" };
        await assertError(call(line, { headers }), 403, "foreignPage");
      }
    }),
  );
});
