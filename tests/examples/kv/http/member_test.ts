import {
  assert,
  assertEquals,
  assertMatch,
  assertStringIncludes,
} from "@std/assert";
import { after, before, describe, it } from "node:test";
import { KvApp } from "../../../../contrib/etcd/server/app.ts";
import {
  assertError,
  type Call,
  clientAddress,
  redirectTarget,
  Trio,
} from "../support/trio.ts";

/** Returns the number of error responses by code. */
function errorsIn(metrics: string): Map<string, number> {
  const line = /^balsa_kv_http_errors_total\{code="(\w+)"\} (\d+)$/gm;
  return new Map(
    [...metrics.matchAll(line)].map(([, code = "", count]) => [
      code,
      Number(count),
    ]),
  );
}

describe("the HTTP API of a member", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  describe("GET /kv", () => {
    it("returns the keys with a prefix in byte order, in several pages", async () => {
      const keys = ["a", "aa", "b", "c/1", "é", "🌳"];
      const items = [];
      for (const name of [...keys].reverse()) {
        const key = `list/${name}`;
        const path = `/kv/${encodeURIComponent(key)}`;
        items.unshift({
          key,
          value: btoa("v"),
          revision: await trio.put(path, "v"),
        });
      }
      const found: unknown[] = [];
      let after = "";
      let pages = 0;
      for (;;) {
        const { json } = await trio.call(
          `/kv?prefix=list%2F&limit=4&after=${encodeURIComponent(after)}`,
          { member: 1 + pages % 3 },
        );
        assert(typeof json === "object" && json !== null);
        assert("items" in json && Array.isArray(json.items));
        assert("next" in json);
        pages += 1;
        found.push(...json.items);
        if (json.next === null) break;
        assert(typeof json.next === "string");
        after = json.next;
      }
      assertEquals(found, items);
      assertEquals(pages, 2);
    });

    it("returns an empty list for an unused prefix", async () => {
      const response = await trio.call("/kv?prefix=nobody");
      assertEquals(response.json, { items: [], next: null });
    });

    const bad: readonly string[] = [
      "limit=0",
      "limit=1001",
      "limit=-1",
      "limit=1.5",
      "limit=ten",
      "limit=",
      "limit=99999999999999999999",
      "limit=1&limit=2",
      "prefix=%",
      `prefix=${"p".repeat(32_769)}`,
      `after=${"p".repeat(32_769)}`,
      "consistency=strong",
      "consistency=",
      "forward=maybe",
      "colour=red",
      "__proto__=1",
    ];
    for (const query of bad) {
      it(`refuses ?${query.slice(0, 40)}`, async () => {
        assertError(await trio.call(`/kv?${query}`), 400, "badRequest");
      });
    }

    it("reports the name of a badly encoded parameter", async () => {
      for (const name of ["prefix", "consistency", "forward"]) {
        assertStringIncludes(
          (await trio.call(`/kv?${name}=%F`)).text,
          `Cannot read the query parameter ${name}: its percent-encoding`,
        );
      }
    });

    it("accepts the smallest and the largest limit", async () => {
      assertEquals((await trio.call("/kv?limit=1")).status, 200);
      assertEquals((await trio.call("/kv?limit=1000")).status, 200);
    });
  });

  describe("the parameter consistency", () => {
    it('adds the applied index and the maximum age to the response if it is "stale"', async () => {
      await trio.put("/kv/stale", "x");
      for (const member of [trio.follower, trio.leader]) {
        // A linearizable read makes sure that the member has the write.
        await trio.call("/kv/stale", { member });
        const headers = { "If-Match": '"999999"' };
        const paths: readonly [string, number, Call?][] = [
          ["/kv/stale", 200],
          ["/kv/stale", 412, { headers }],
          ["/kv/no", 404],
          ["/kv", 200],
          ["/leases/999999", 404],
          ["/locks/no", 404],
        ];
        for (const [path, status, call] of paths) {
          const target = `${path}?consistency=stale`;
          const response = await trio.call(target, { ...call, member });
          assertEquals(response.status, status);
          assertMatch(
            response.headers.get("balsa-applied") ?? "",
            /^[1-9]\d*$/,
          );
          assertMatch(response.headers.get("balsa-age-ms") ?? "", /^\d+$/);
        }
      }
    });

    it('lets any member return all acknowledged writes if it is "lease"', async () => {
      for (const member of [1, 2, 3]) {
        await trio.put("/kv/lease", `${member}`);
        const path = "/kv/lease?consistency=lease";
        const response = await trio.call(path, { member });
        assertEquals(response.text, `${member}`);
      }
    });

    for (const value of ["strong", "", "STALE"]) {
      it(`is refused if it is ${JSON.stringify(value)}`, async () => {
        const response = await trio.call(`/kv/a?consistency=${value}`);
        assertError(response, 400, "badRequest");
      });
    }
  });

  describe("?forward=no", () => {
    const calls: readonly [string, Call][] = [
      ["/kv/redirected?forward=no", { method: "PUT", body: "x" }],
      ["/kv/redirected?forward=no", { method: "DELETE" }],
      ["/kv/redirected?forward=no", {}],
      ["/kv/a%2Fb%20c?consistency=lease&forward=no", {}],
      ["/kv?prefix=a&forward=no", {}],
    ];
    for (const [path, call] of calls) {
      it(`redirects ${call.method ?? "GET"} ${path} to the leader`, async () => {
        const { leader, follower } = trio;
        const response = await trio.call(path, { ...call, member: follower });
        assertError(response, 307, "notLeader");
        assertEquals(
          redirectTarget(response),
          `http://${clientAddress(leader)}${path}`,
        );
      });
    }

    it("causes no redirect if the member is the leader", async () => {
      const { leader } = trio;
      await trio.put("/kv/direct?forward=no", "x", { member: leader });
      const read = await trio.call("/kv/direct?forward=no", { member: leader });
      assertEquals(read.text, "x");
    });

    it("has no effect on stale reads", async () => {
      const path = "/kv?consistency=stale&forward=no";
      const response = await trio.call(path, { member: trio.follower });
      assertEquals(response.status, 200);
    });
  });

  describe("Idempotency-Key", () => {
    it("returns the first response to a retried request, through any member (H102)", async () => {
      const headers = { "Idempotency-Key": "client-7/1" };
      const first = await trio.put("/kv/once", "1", { headers });
      await trio.put("/kv/once", "2");
      for (const member of [1, 2, 3]) {
        const again = await trio.put("/kv/once", "1", { headers, member });
        assertEquals(again, first);
      }
      assertEquals((await trio.call("/kv/once")).text, "2");
    });

    it("distinguishes clients and sequences", async () => {
      const keys = ["a/1", `a/${Number.MAX_SAFE_INTEGER}`, "b/1"];
      const revisions = new Set<number>();
      for (const key of keys) {
        const headers = { "Idempotency-Key": key };
        revisions.add(await trio.put("/kv/apart", key, { headers }));
      }
      assertEquals(revisions.size, keys.length);
    });

    it("is refused with 422 if a different request reuses it, and nothing is written", async () => {
      const headers = { "Idempotency-Key": "client-9/1" };
      const revision = await trio.put("/kv/reused", "1", { headers });
      const others: [string, Call][] = [
        ["/kv/reused", { method: "PUT", body: "2" }],
        ["/kv/reused", { method: "DELETE" }],
        ["/kv/other", { method: "PUT", body: "1" }],
      ];
      for (const [at, [path, call]] of others.entries()) {
        const response = await trio.call(path, {
          ...call,
          headers,
          member: 1 + at,
        });
        assertError(response, 422, "sequenceReused");
      }
      assertEquals((await trio.call("/kv/reused")).text, "1");
      assertEquals((await trio.call("/kv/other")).status, 404);
      assertEquals(await trio.put("/kv/reused", "1", { headers }), revision);
    });

    it("returns 412 again after a failed condition, even if the condition holds now", async () => {
      await trio.put("/kv/refused", "1");
      const headers = {
        "Idempotency-Key": "client-8/1",
        "If-None-Match": "*",
      };
      const call: Call = { method: "PUT", body: "2", headers };
      assertError(
        await trio.call("/kv/refused", call),
        412,
        "preconditionFailed",
      );
      await trio.call("/kv/refused", { method: "DELETE" });
      assertError(
        await trio.call("/kv/refused", { ...call, member: 2 }),
        412,
        "preconditionFailed",
      );
    });

    const malformed: readonly string[] = [
      "client",
      "client/",
      "/1",
      "client/one",
      "client/-1",
      "client/1.5",
      "client/1/2",
      "two words/1",
      `${"c".repeat(129)}/1`,
      "client/9999999999999999",
    ];
    for (const key of malformed) {
      it(`is refused if malformed: ${key.slice(0, 30)}`, async () => {
        for (const method of ["PUT", "DELETE"]) {
          const response = await trio.call("/kv/bad-id", {
            method,
            body: method === "PUT" ? "x" : undefined,
            headers: { "Idempotency-Key": key },
          });
          assertError(response, 400, "badRequest");
        }
        assertEquals((await trio.call("/kv/bad-id")).status, 404);
      });
    }
  });

  describe("routes and methods", () => {
    const wrong: readonly [string, string, string][] = [
      ["POST", "/kv/a", "GET, HEAD, PUT, DELETE"],
      ["PATCH", "/kv/a", "GET, HEAD, PUT, DELETE"],
      ["PUT", "/kv", "GET, HEAD"],
      ["DELETE", "/kv", "GET, HEAD"],
      ["POST", "/status", "GET, HEAD"],
      ["PUT", "/healthz", "GET, HEAD"],
      ["DELETE", "/readyz", "GET, HEAD"],
      ["POST", "/metrics", "GET, HEAD"],
    ];
    for (const [method, path, allow] of wrong) {
      it(`respond with 405 with Allow to ${method} ${path}`, async () => {
        const response = await trio.call(path, { method });
        assertError(response, 405, "wrongMethod");
        assertEquals(response.headers.get("allow"), allow);
      });
    }

    const unknown = [
      "/x",
      "/kvs/a",
      "/KV/a",
      "/status/",
      "/status/x",
      "//",
      "//kv/a",
      "/groups/orders/kv/a",
    ];
    for (const path of unknown) {
      it(`respond with 404 to ${path}`, async () => {
        for (const method of ["GET", "PUT"]) {
          const body = method === "PUT" ? "x" : undefined;
          const response = await trio.call(path, { method, body });
          assertError(response, 404, "unknownRoute");
        }
      });
    }

    it("refuse unknown parameters", async () => {
      for (const path of ["/status?x=1", "/kv/a?prefix=a", "/readyz?a"]) {
        assertError(await trio.call(path), 400, "badRequest");
      }
      const response = await trio.call("/kv/a?consistency=stale", {
        method: "PUT",
        body: "x",
      });
      assertError(response, 400, "badRequest");
    });
  });

  describe("the status routes", () => {
    it("return exactly the documented fields", async () => {
      const { leader } = trio;
      await trio.put("/kv/status", "x");
      const { json } = await trio.call("/status", { member: leader });
      assert(typeof json === "object" && json !== null);
      assertEquals(Object.keys(json).sort(), [
        "applied",
        "commit",
        "firstIndex",
        "group",
        "id",
        "lastIndex",
        "leader",
        "logBytes",
        "members",
        "role",
        "term",
      ]);
      assert("members" in json && Array.isArray(json.members));
      assertEquals(json.members.length, 3);
      for (const member of json.members) {
        assertEquals(Object.keys(member).sort(), [
          "address",
          "id",
          "lastContactMs",
          "match",
          "role",
          "state",
        ]);
        assertEquals(member.role, "voter");
        const { lastContactMs } = member;
        assert(lastContactMs === null || Number.isInteger(lastContactMs));
        assertEquals(member.address, `member-${member.id}:1`);
      }
      assert("id" in json && "leader" in json && "role" in json);
      assertEquals(json.id, leader);
      assertEquals(json.leader, leader);
      assertEquals(json.role, "leader");
    });

    it("return the same leader and term on every member", async () => {
      const views = [];
      for (const member of [1, 2, 3]) {
        const { json } = await trio.call("/status", { member });
        assert(typeof json === "object" && json !== null);
        assert("leader" in json && "term" in json && "group" in json);
        views.push([json.leader, json.term, json.group]);
      }
      assertEquals(views[1], views[0]);
      assertEquals(views[2], views[0]);
    });

    it("report that each member is alive and ready", async () => {
      for (const member of [1, 2, 3]) {
        assertEquals((await trio.call("/healthz", { member })).status, 200);
        assertEquals((await trio.call("/readyz", { member })).status, 200);
      }
    });

    it("report readiness for all groups only once every group is running", async () => {
      const { catalog } = trio.members[0] ?? {};
      await (await catalog?.create("7"))?.stop();
      assertEquals((await trio.call("/readyz")).status, 200);
      const response = await trio.call("/readyz?groups=all");
      assertError(response, 503, "notReady");
      assertStringIncludes(response.text, "Cannot serve group 7");
      await catalog?.delete("7");
      assertEquals((await trio.call("/readyz?groups=all")).status, 200);
    });

    it("report that a stopping member is not ready, although it still responds to requests", async () => {
      const own = await Trio.start({ timeoutMs: 10_000 });
      const fetchStatus = async (path: string) => (await own.call(path)).status;
      own.members[0]?.host.drain();
      assertError(await own.call("/readyz"), 503, "stopping");
      assertEquals(await fetchStatus("/healthz"), 200);
      assertEquals(await fetchStatus("/kv?prefix=x"), 200);
      await own.stop();
    });

    it("export error counts by code to Prometheus", async () => {
      const refuse = async (path: string, ...calls: Call[]) => {
        for (const call of calls) await trio.call(path, { ...call, member: 3 });
      };
      const before = errorsIn(
        (await trio.call("/metrics", { member: 3 })).text,
      );
      await refuse("/kv/a?x=1", {}, { method: "HEAD" });
      await refuse("/kv/missing", {});
      await refuse("/nowhere", {});
      await refuse("/kv/a", {
        method: "PUT",
        body: "x",
        headers: { origin: "http://other.example" },
      });
      // The metric does not count failed health checks.
      await refuse("/readyz?x=1", {});
      const after = errorsIn((await trio.call("/metrics", { member: 3 })).text);
      const added = [...after].map(([code, count]) =>
        [code, count - (before.get(code) ?? 0)] as const
      ).filter(([, count]) => count > 0);
      assertEquals(Object.fromEntries(added), {
        badRequest: 2,
        noSuchKey: 1,
        unknownRoute: 1,
        foreignPage: 1,
      });
    });

    it("export request counts and log indexes to Prometheus", async () => {
      const counter =
        /^balsa_kv_http_requests_total\{method="PUT",status="200"\} (\d+)$/m;
      const count = async () => {
        const { text } = await trio.call("/metrics", { member: 2 });
        return Number(counter.exec(text)?.[1] ?? "0");
      };
      const before = await count();
      await trio.put("/kv/counted", "x", { member: 2 });
      assertEquals(await count(), before + 1);
      const { text, headers } = await trio.call("/metrics", { member: 2 });
      assertStringIncludes(headers.get("content-type") ?? "", "text/plain");
      for (
        const name of [
          "balsa_raft_term",
          "balsa_raft_commit_index",
          "balsa_raft_applied_index",
          "balsa_kv_http_request_duration_seconds_count",
          "process_cpu_seconds_total",
        ]
      ) assertMatch(text, new RegExp(`^${name}(\\{.*\\})? [0-9.e+-]+$`, "m"));
      assertMatch(text, /^balsa_raft_role\{group="1",role="[a-zA-Z]+"\} 1$/m);
      assert(text.endsWith("\n"));
    });
  });
});

describe("the outcome in an error response", () => {
  let trio: Trio;
  before(async () => {
    trio = await Trio.start({ timeoutMs: 10_000 });
  });
  after(() => trio.stop());

  /**
   * Returns the `error` object of the response, with its message replaced by an
   * empty text.
   */
  async function fetchError(path: string, call: Call): Promise<unknown> {
    const { json } = await trio.call(path, call);
    assert(typeof json === "object" && json !== null && "error" in json);
    assert(typeof json.error === "object" && json.error !== null);
    return { ...json.error, message: "" };
  }

  it("is notAppended for a write that was never proposed (H104)", async () => {
    const member = trio.follower;
    const refused: readonly [string, string, Call][] = [
      ["/kv/%F", "badKey", {}],
      ["/kv/a?x=1", "badRequest", {}],
      ["/kv/a", "badRequest", { headers: { "If-Match": "1" } }],
      ["/kv/a?forward=no", "notLeader", {}],
      ["/kv", "wrongMethod", {}],
    ];
    for (const [path, code, call] of refused) {
      for (const method of ["PUT", "DELETE"]) {
        assertEquals(
          await fetchError(path, { ...call, method, member }),
          { code, message: "", outcome: "notAppended" },
        );
      }
    }
  });

  it("is missing for reads and failed conditions", async () => {
    const headers = { "If-Match": `"999999"` };
    assertEquals(
      await fetchError("/kv/a", { method: "PUT", body: "x", headers }),
      { code: "preconditionFailed", message: "" },
    );
    assertEquals(await fetchError("/kv/%F", {}), {
      code: "badKey",
      message: "",
    });
  });

  it("is notAppended while the member is starting", async () => {
    const app = new KvApp({ timeoutMs: 1_000 });
    const request = new Request("http://x/kv/a", { method: "PUT", body: "x" });
    const response = await app.fetch(request);
    app.close();
    assertEquals(response.status, 503);
    assertEquals(response.headers.get("retry-after"), "1");
    const { error } = await response.json();
    assertEquals(error.code, "starting");
    assertEquals(error.outcome, "notAppended");
  });
});
