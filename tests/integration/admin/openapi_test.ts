/** Tests that the OpenAPI document of the admin app tells the truth. */
import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import type { Hono } from "hono";
import * as z from "zod";
import { MOVE_STEPS } from "../../../src/catalog/moves.ts";
import { Hosts } from "../../support/catalog/hosts.ts";
import { startVirtualTime } from "../../support/host/virtual_time.ts";
import { until } from "../../support/waiting.ts";
import { call, TOKEN } from "../../support/admin/cluster.ts";

const content = z.record(
  z.string(),
  z.object({ schema: z.looseObject({}).optional() }),
);
const operation = z.object({
  requestBody: z.object({ content, required: z.boolean().optional() })
    .optional(),
  responses: z.record(z.string(), z.object({ content: content.optional() })),
});
const documentSchema = z.object({
  paths: z.record(z.string(), z.record(z.string(), z.unknown())),
});

/** These routes need tables or SQLite. */
const OF_OTHER_MACHINES = / \/(data|sql)/;

describe("GET /openapi.json", () => {
  const hosts = new Hosts(3);
  let stopTime: () => void;
  let app: Hono;
  let paths: z.infer<typeof documentSchema>["paths"];
  before(async () => {
    stopTime = startVirtualTime();
    const [{ catalog }, ...others] = await hosts.startAll();
    for (const other of others) adminApp(other.catalog, { token: TOKEN });
    await until(() => catalog.member.status().ready);
    app = adminApp(catalog, { token: TOKEN, timeoutMs: 60_000 });
    ({ paths } = documentSchema.parse(
      (await call(app, "GET /openapi.json")).json,
    ));
  });
  after(() => hosts.stop().finally(stopTime));

  /** Returns all operations of the document as `METHOD /path`. */
  function documented(): string[] {
    return Object.entries(paths).flatMap(([path, item]) =>
      Object.keys(item).filter((name) => name !== "parameters")
        .map((method) => `${method.toUpperCase()} ${path}`)
    );
  }

  it("describes exactly the routes of the app", () => {
    const routes = new Set(
      app.routes
        .filter(({ method }) => method !== "ALL")
        .map(({ method, path }) =>
          `${method} ${path.replace(/:(\w+)(\{.*\})?/g, "{$1}")}`
        ),
    );
    // Only the page of the dashboard uses this route.
    routes.delete("GET /dashboard/stream");
    // Only the mover uses these routes.
    for (const step of Object.keys(MOVE_STEPS)) {
      routes.delete(`POST /groups/{name}/move/${step}`);
    }
    // "GET /" again, for an app that is mounted at a path.
    routes.delete("GET /{empty}?");
    assertEquals(documented().sort(), [...routes].sort());
  });

  it("documents response types and errors", () => {
    for (const route of documented()) {
      const [method = "", path = ""] = route.split(" ");
      const { responses } = operation.parse(
        paths[path]?.[method.toLowerCase()],
      );
      assert((responses[200] ?? responses[201])?.content, route);
      assert(responses.default?.content, route);
    }
  });

  it("has schemas that match real requests and responses of the JSON routes", async () => {
    const checked = new Set<string>();
    const check = async (route: string, target: string, body?: unknown) => {
      const [method = "", path = ""] = route.split(" ");
      const { requestBody, responses } = operation.parse(
        paths[path]?.[method.toLowerCase()],
      );
      const assertMatches = (json: unknown, of?: z.infer<typeof content>) => {
        const schema = of?.["application/json"]?.schema;
        assert(schema !== undefined, `${route} has no schema`);
        const { error } = z.fromJSONSchema(strictly(schema)).safeParse(json);
        assertEquals(error?.issues, undefined, route);
      };
      if (typeof body === "object") assertMatches(body, requestBody?.content);
      const { json, status } = await call(app, `${method} ${target}`, body);
      assertMatches(json, (responses[status] ?? responses.default)?.content);
      if (status < 300) checked.add(route);
      return json;
    };
    const { upload } = await check(
      "POST /groups/{name}/restore",
      "/groups/a/restore",
      { bytes: 1 },
    );
    await check("PUT /uploads/{upload}", `/uploads/${upload}?offset=0`, "x");
    await check("POST /groups", "/groups", { group: 7 });
    await check("GET /groups/{groupSelector}/status", "/groups/none/status");
    await check("DELETE /groups/{name}", "/groups/7");
    await check("DELETE /clients/{client}", "/clients/nobody");
    await check("POST /snapshot", "/snapshot", {});
    await check("POST /purge", "/purge", {});
    await check("POST /leader", "/leader", { to: 1 });
    // A new leader is ready only once it has committed an entry.
    await until(async () => (await call(app, "GET /readyz")).status === 200);
    for (const route of documented()) {
      const [, path] = /^GET (\/[\w-]+)$/.exec(route) ?? [];
      if (path && returnsJson(route)) await check(route, path);
    }
    await check("POST /restart-plan", "/restart-plan", { member: 3 });
    await check("POST /members", "/members", { demote: [3] });
    const missing = documented().filter((route) =>
      returnsJson(route) && !checked.has(route) &&
      !OF_OTHER_MACHINES.test(route) && !route.includes("{group")
    );
    assertEquals(missing, []);
  });

  function returnsJson(route: string): boolean {
    const [method = "", path = ""] = route.split(" ");
    const { responses } = operation.parse(paths[path]?.[method.toLowerCase()]);
    const success = responses[200] ?? responses[201];
    return success?.content?.["application/json"]?.schema !== undefined;
  }
});

/** Returns a JSON schema that refuses fields which it does not describe. */
function strictly(schema: object): Record<string, unknown> {
  return JSON.parse(
    JSON.stringify(schema),
    (_, part) =>
      part?.properties ? { additionalProperties: false, ...part } : part,
  );
}
