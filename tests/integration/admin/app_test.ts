/** Tests the routes of the admin app that only read, and how it is mounted. */
import {
  assert,
  assertEquals,
  assertMatch,
  assertObjectMatch,
  assertThrows,
} from "@std/assert";
import { afterEach, describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { WorkerHost } from "@balsa/raft/workers";
import { Hono } from "hono";
import { Hono as Hono4 } from "hono4";
import { Journal } from "../../support/host/machines.ts";
import { assertMentions } from "../../support/messages.ts";
import { until } from "../../support/waiting.ts";
import {
  assertRefused,
  call,
  InMemoryCluster,
  TOKEN,
  untilShown,
} from "../../support/admin/cluster.ts";

const cluster = new InMemoryCluster();

describe("adminApp()", () => {
  afterEach(() => cluster.stop());

  it("works below any path, and leaves the other routes of a service alone", async () => {
    const { app } = (await cluster.start(1)).at(1);
    for (const base of ["", "/admin", "/tenants/:group/admin"]) {
      const service = new Hono().route(base || "/", app);
      service.get(`${base}/own`, (c) => c.text("own"));
      const path = base.replace(":group", "7");
      for (const page of [path || "/", `${path}/`]) {
        assertMatch((await call(service, `GET ${page}`)).text, /^<!DOCTYPE/);
      }
      assertEquals((await call(service, `GET ${path}/status`)).json.id, 1);
      const own = await call(service, `GET ${path}/own`, undefined, {});
      assertEquals([own.text, own.headers.get("cache-control")], ["own", null]);
      const wrong = await call(service, `PUT ${path}/members`);
      assertRefused(wrong, 405, "wrongMethod");
      assertEquals(wrong.headers.get("allow"), "GET, HEAD, POST");
      const unknown = await call(service, `GET ${path}/groups/2/status`);
      assertRefused(unknown, 404, "noSuchGroup");
      const { json } = await call(service, `GET ${path}/openapi.json`);
      assertEquals(json.servers, [{ url: path || "/" }]);
    }
  });

  it("can be mounted in another version of Hono", async () => {
    const { member } = (await cluster.start(1)).at(1);
    const service = new Hono4();
    service.route("/admin", adminApp<Hono4>(member, { token: TOKEN }));
    for (const path of ["", "/", "/openapi.json", "/groups/1/status"]) {
      assertEquals(
        (await call(service, `GET /admin${path}`)).status,
        200,
        path,
      );
    }
    const change = (body: unknown) =>
      call(service, "POST /admin/members", body);
    assertRefused(await change("{"), 400, "badChange");
    assertRefused(await change({ remove: [7] }), 409, "unknownMember");
  });

  it("serves the dashboard in a nested app, and below a trailing slash", async () => {
    const { member } = (await cluster.start(1)).at(1);
    const app = adminApp(member, { token: TOKEN });
    const app4 = adminApp<Hono4>(member, { token: TOKEN });
    const services = [
      new Hono().route("/a", new Hono().route("/", app)).route("/b/", app),
      new Hono4().route("/a", new Hono4().route("/", app4)).route("/b/", app4),
    ];
    for (const service of services) {
      for (const path of ["/a", "/a/", "/b", "/b/"]) {
        assertMatch((await call(service, `GET ${path}`)).text, /^<!DOCTYPE/);
      }
      for (const path of ["/a/other", "/a//", "/b//"]) {
        assertEquals((await call(service, `GET ${path}`)).status, 404, path);
      }
    }
  });

  it("describes its routes in an OpenAPI document", async () => {
    const { app } = (await cluster.start(1)).at(1);
    const { paths } = (await call(app, "GET /openapi.json")).json;
    const { parameters, post } = paths["/groups/{groupSelector}/members"];
    assertEquals(parameters[0].name, "groupSelector");
    const { schema } = post.requestBody.content["application/json"];
    assertEquals(schema.properties.admit.type, "string");
    assertEquals(post.security, [{ token: [] }]);
    assertEquals(paths["/readyz"].get.security, []);
  });

  it("returns exactly the documented fields of the status", async () => {
    await cluster.start(3);
    const { leader, term } = cluster.at(1).member.status();
    for (const { app, member } of cluster.servers) {
      const { json } = await call(app, "GET /status");
      assertEquals(
        Object.keys(json).sort().join(" "),
        "applied commit firstIndex group id lastIndex leader logBytes members role term",
      );
      assertEquals(
        [json.id, json.leader, json.term],
        [member.id, leader, term],
      );
      assertEquals(json.members.length, 3);
      for (const listed of json.members) {
        assertEquals(
          Object.keys(listed).sort().join(" "),
          "address id lastContactMs match role state",
        );
        assert(Number.isInteger(listed.lastContactMs ?? 0));
      }
    }
  });

  const responses: readonly [line: string, status: number, allow?: string][] = [
    ["GET /status", 200],
    ["GET /livez", 200],
    ["GET /readyz", 200],
    ["GET /metrics", 200],
    ["GET /backup", 200],
    ["HEAD /backup", 200],
    ["GET /status?x=1", 400],
    ["GET /readyz?a", 400],
    ["GET /backup?consistency=lease", 400],
    ["POST /members?x=1", 400],
    ["GET /nowhere", 404],
    ["GET /status/x", 404],
    ["PATCH /status", 405, "GET, HEAD"],
    ["POST /backup", 405, "GET, HEAD"],
    ["OPTIONS /members", 204, "GET, HEAD, POST"],
    ["OPTIONS /", 204, "GET, HEAD"],
  ];
  for (const [line, expected, allow = null] of responses) {
    it(`responds to ${line} with ${expected}, which caches must not store`, async () => {
      const { headers, status } = await call(
        (await cluster.start(1)).at(1).app,
        line,
      );
      assertEquals(
        [status, headers.get("allow"), headers.get("cache-control")],
        [expected, allow, "no-store"],
      );
    });
  }

  it("reports Raft and process metrics for a member that is already running", async () => {
    const { member } = (await cluster.start(1)).at(1);
    const app = adminApp(member, { token: TOKEN });
    await member.propose("a");
    const { text } = await call(app, "GET /metrics");
    assertMatch(text, /^balsa_raft_role\{group="1",role="leader"\} 1$/m);
    assertMatch(text, /^balsa_raft_disk_write_seconds_count [1-9]/m);
    assertMatch(text, /^process_resident_memory_bytes [1-9]/m);
  });

  it("serves all groups when given a host, and one group when given a member", async () => {
    const { app, host, member } = (await cluster.start(1)).at(1);
    const members = [1, 2].map((id) => ({ id, address: `host-${id}:1` }));
    await host.startGroup({ group: 7, id: 1, members, machine: new Journal() });
    const { json: list } = await call(app, "GET /groups");
    assertEquals(list.groups.length, 2);
    assertObjectMatch(list, {
      groups: [
        { group: 1, selector: "1", leader: 1, members: [1], voters: [1] },
        {
          group: 7,
          selector: "7",
          leader: null,
          members: [1, 2],
          voters: [1, 2],
        },
      ],
    });
    assertEquals((await call(app, "GET /readyz")).status, 200);
    for (const path of ["/readyz?groups=all", "/groups/7/readyz"]) {
      assertRefused(await call(app, `GET ${path}`), 503, "notReady");
    }
    assertMentions(
      (await call(app, "GET /explain")).text,
      "balsa explain --group=7",
    );
    const own = adminApp(member, { token: TOKEN });
    assertRefused(await call(own, "GET /groups/7/status"), 404, "noSuchGroup");
  });

  it("fails readiness once shutdown begins, and explains why it stopped", async () => {
    const { app, member } = (await cluster.start(1)).at(1);
    member.drain();
    assertRefused(await call(app, "GET /readyz"), 503, "stopping");
    assertEquals((await call(app, "GET /livez")).status, 200);
    await member.propose("throw").catch(() => {});
    assertMentions((await call(app, "GET /explain")).text, "machine broke");
  });

  it("says why a host waits for its id", async () => {
    const host = await cluster.startHost(1);
    const app = adminApp(host, { token: TOKEN });
    assertRefused(await call(app, "GET /readyz"), 503, "starting");
    const members = ["host-1:1", "host-2:1"];
    const started = host.startGroup({
      group: 1,
      members,
      machine: new Journal(),
    });
    await until(() => /host-2/.test(host.status().waiting[0]?.reason ?? ""));
    const ready = await call(app, "GET /readyz");
    assertRefused(ready, 503, "waiting");
    assertMentions(ready.text, "host-2:1");
    const { json: { reasons, serving } } = await call(app, "GET /explain");
    assert(!serving);
    assertMentions(reasons.join(), "host-2:1");
    await untilShown(app, /not a member.*host-2:1/);
    const other = await cluster.startHost(2);
    await other.startGroup({ group: 1, members, machine: new Journal() });
    await started;
    await untilShown(app, /All 2 members are running/);
  });

  it("refuses a WorkerHost", () => {
    const host = Object.create(WorkerHost.prototype);
    assertThrows(() => adminApp(host), TypeError, "WorkerHost");
  });
});
