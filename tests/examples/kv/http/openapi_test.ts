import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import * as z from "zod";
import { parseRevision, Trio } from "../support/trio.ts";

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

describe("GET /openapi.json", () => {
  let trio: Trio;
  let paths: z.infer<typeof documentSchema>["paths"];
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000 });
    ({ paths } = documentSchema.parse((await trio.call("/openapi.json")).json));
  });
  after(() => trio.stop());

  /** Returns all operations of the document as `METHOD /path`. */
  function documented(): string[] {
    return Object.entries(paths).flatMap(([path, item]) =>
      Object.keys(item).filter((name) => name !== "parameters")
        .map((method) => `${method.toUpperCase()} ${path}`)
    );
  }

  it("describes exactly the routes of the app", () => {
    const routes = new Set(
      trio.members[0]?.app.routes
        .filter(({ method }) => method !== "ALL" && method !== "OPTIONS")
        .map(({ method, path }) =>
          `${method} ${path.replace(/:(\w+)(\{.*\})?/g, "{$1}")}`
        ),
    );
    // Only the page of the dashboard uses this route.
    routes.delete("GET /dashboard/stream");
    // "GET /" again, for an app that is mounted at a path.
    routes.delete("GET /{empty}?");
    assertEquals(documented().sort(), [...routes].sort());
  });

  it("documents response types, errors and required bodies", () => {
    for (const route of documented()) {
      const [method = "", path = ""] = route.split(" ");
      const { responses } = operation.parse(
        paths[path]?.[method.toLowerCase()],
      );
      assert((responses[200] ?? responses[201])?.content, route);
      assert(responses.default?.content, route);
    }
    const isRequired = (path: string) =>
      operation.parse(paths[path]?.post).requestBody?.required;
    assertEquals(["/txn", "/leases/{id}/keepalive"].map(isRequired), [
      true,
      false,
    ]);
  });

  it("has schemas that match real requests and responses of all JSON routes", async () => {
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
      const call = { method, body: JSON.stringify(body) };
      const { json, status } = await trio.call(target, call);
      assertMatches(json, (responses[status] ?? responses.default)?.content);
      if (status < 300) checked.add(route);
      return json;
    };
    const put = await check("PUT /kv/{key}", "/kv/a", "value");
    await check("GET /kv", "/kv");
    await check("GET /kv/{key}", "/kv/missing");
    await check("POST /txn", "/txn", {
      if: [{ key: "a", revision: parseRevision(put), exists: true }],
      then: [{ put: "b", value: "MQ==" }, { delete: "c" }, { get: "a" }, {
        get: "missing",
      }],
    });
    await check("DELETE /kv/{key}", "/kv/a");
    await check("POST /leases", "/leases", { ttlMs: 600_000 });
    await trio.put("/kv/leased?lease=1", "");
    await check("GET /leases", "/leases");
    await check("GET /leases/{id}", "/leases/1");
    await check("POST /leases/{id}/keepalive", "/leases/1/keepalive");
    await check("DELETE /leases/{id}", "/leases/1");
    const lock = { owner: "me", ttlMs: 600_000, waitMs: 0 };
    const { token } = z.object({ token: z.int() })
      .parse(await check("POST /locks/{name}", "/locks/a", lock));
    await check("POST /locks/{name}", "/locks/a", lock);
    const { json: listed } = await trio.call("/locks");
    assertEquals(listed, {
      locks: [{ name: "a", owner: "me", token }],
      next: null,
    });
    await check("GET /locks", "/locks");
    await check("GET /locks/{name}", "/locks/a");
    await check("POST /locks/{name}/keepalive", "/locks/a/keepalive", {
      token,
    });
    await check("DELETE /locks/{name}", `/locks/a?token=${token}`);
    await check("POST /groups", "/groups", { group: 7 });
    await check("GET /groups/{groupNumber}/kv", "/groups/7/kv");
    await check("DELETE /groups/{name}", "/groups/7");
    await check("DELETE /clients/{client}", "/clients/nobody");
    await check("POST /snapshot", "/snapshot", {});
    await check("POST /leader", "/leader", { to: trio.leader });
    for (const route of documented()) {
      const [, path] = /^GET (\/[\w-]+)$/.exec(route) ?? [];
      if (path && returnsJson(route)) await check(route, path);
    }
    await check("POST /members", "/members", { demote: [trio.follower] });
    const missing = documented().filter((route) =>
      returnsJson(route) && !checked.has(route) && !route.includes("{group")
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
