/** Tries every route of the admin app, so that a new one is covered too. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { it } from "node:test";
import { Hono } from "hono";
import { adminApp } from "@balsa/raft/admin";
import {
  call,
  InMemoryCluster,
  TOKEN,
  untilShown,
} from "../../support/admin/cluster.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import { Journal } from "../../support/host/machines.ts";
import { assertMentions } from "../../support/messages.ts";
import { until } from "../../support/waiting.ts";

const PROBES = ["/groups/:groupSelector/readyz", "/livez", "/readyz"];

/** Returns the routes that give a stranger anything but this refusal. */
async function findOpen(
  admin: Hono,
  status: number,
  advice: string,
): Promise<string[]> {
  const open = new Set<string>();
  const service = new Hono().route("/admin", admin);
  for (const [app, base] of [[admin, ""], [service, "/admin"]] as const) {
    for (const { method, path: pattern } of admin.routes) {
      if (method === "ALL") continue;
      const path = pattern.replace(/:empty.*/, "");
      // A parameter must not make a route look like a health check.
      for (const value of ["1", "number:1", "acme", "livez", "..%2Flivez"]) {
        const target = base + path.replace(/:\w+/g, value);
        const response = await app.request(target, { method });
        if (response.status === status) {
          assertMentions(await response.text(), advice);
        } else {
          await response.body?.cancel();
          open.add(path);
        }
      }
    }
  }
  return [...open].sort();
}

it("An admin app without a token serves only health checks", () =>
  withHosts(1, async (hosts) => {
    const { catalog, host } = await hosts.start(1);
    const tenant = await catalog.create("acme");
    for (const owner of [catalog, host, catalog.member, tenant]) {
      const open = await findOpen(adminApp(owner), 403, "option `token`");
      assertEquals(open, PROBES);
    }
  }));

it("An admin app with a token also serves its static pages to strangers", () =>
  withHosts(1, async (hosts) => {
    const app = adminApp((await hosts.start(1)).catalog, { token: TOKEN });
    assertEquals(
      await findOpen(app, 401, "Authorization"),
      [...PROBES, "/", "/openapi.json"].sort(),
    );
  }));

it("An admin app refuses unknown and repeated parameters and fields", () =>
  withHosts(1, async (hosts) => {
    const app = adminApp((await hosts.start(1)).catalog, { token: TOKEN });
    const { paths } = (await call(app, "GET /openapi.json")).json;
    const assertNames = async (name: string, line: string, body?: string) => {
      const { json, status, text } = await call(app, line, body);
      assertEquals(status, 400, `${line} ${body}: ${text}`);
      assertMentions(json.error.message, name);
    };
    for (const pattern of Object.keys(paths)) {
      // A link to a static page may carry anything.
      if (pattern === "/" || pattern === "/openapi.json") continue;
      for (const method of Object.keys(paths[pattern])) {
        if (method === "parameters") continue;
        const { parameters = [], requestBody } = paths[pattern][method];
        const line = `${method.toUpperCase()} ${
          pattern.replace(/{\w+}/g, "1")
        }`;
        await assertNames("Force", `${line}?Force=yes`);
        for (const { in: place, name, schema } of parameters) {
          if (place !== "query") continue;
          const pair = `${name}=${schema.enum?.[0] ?? "1000"}`;
          await assertNames(`"${name}" is repeated`, `${line}?${pair}&${pair}`);
        }
        if (!requestBody?.content["application/json"]) continue;
        await assertNames("repeated", line, '{"force":true,"force":false}');
        await assertNames("Force", line, '{"Force":true,"action":"accept"}');
      }
    }
  }));

it("A failed health check tells a stranger only its code", async () => {
  const cluster = new InMemoryCluster();
  try {
    const host = await cluster.startHost(1);
    const app = adminApp(host, { token: TOKEN });
    const members = ["host-1:1", "private.example:1"];
    const started = host.startGroup({
      group: 1,
      members,
      machine: new Journal(),
    });
    const stopped = assertRejects(() => started);
    await until(async () =>
      (await call(app, "GET /readyz")).text.includes("private.example")
    );
    const messages = new Set<string>();
    for (const path of ["/readyz", "/readyz?groups=all", "/groups/7/readyz"]) {
      const { json, status } = await call(app, `GET ${path}`);
      for (const other of [app, adminApp(host)]) {
        const seen = await call(other, `GET ${path}`, undefined, {});
        assertEquals(seen.status, status);
        assertEquals(seen.json.error.code, json.error.code);
        assert(!/private|\d/.test(seen.text), seen.text);
        messages.add(seen.json.error.message);
      }
    }
    assertEquals(messages.size, 1);
    await host.stop();
    await stopped;
  } finally {
    await cluster.stop();
  }
});

it("An admin app without a token answers its peers, but relays nothing for strangers", async () => {
  const cluster = await new InMemoryCluster().start(3, { token: () => [] });
  try {
    const closed = adminApp(cluster.at(2).member);
    const app = adminApp(cluster.at(1).member, { token: TOKEN });
    await untilShown(app, /All 3 members are running/);
    assertEquals((await call(app, "POST /snapshot?member=2")).status, 200);
    assertEquals((await call(closed, "POST /snapshot?member=1")).status, 403);
  } finally {
    await cluster.stop();
  }
});
