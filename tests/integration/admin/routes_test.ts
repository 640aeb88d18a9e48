/** Tries every route of the admin app, so that a new one is covered too. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { InMemoryCluster } from "../../support/admin/cluster.ts";

it("The admin app serves only health checks and static pages without a token", async () => {
  const cluster = await new InMemoryCluster().start(1);
  try {
    const { app } = cluster.at(1);
    const open = new Set<string>();
    for (const { method, path } of app.routes) {
      if (method === "ALL") continue;
      // A parameter must not make a route look like a health check.
      for (const value of ["1", "livez", "..%2Flivez"]) {
        const target = path.replace(/:empty.*/, "").replace(/:\w+/g, value);
        const response = await app.request(target, { method });
        await response.body?.cancel();
        if (response.status !== 401) {
          open.add(`${method} ${path.replace(/:empty.*/, "")}`);
        }
      }
    }
    assertEquals(
      [...open].sort(),
      ["", "groups/:groupSelector/readyz", "livez", "openapi.json", "readyz"]
        .map(
          (path) => `GET /${path}`,
        ),
    );
  } finally {
    await cluster.stop();
  }
});
