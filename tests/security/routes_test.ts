/** Tries every route of the key-value server, so that a new one is covered too. */
import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import { Trio } from "../examples/kv/support/trio.ts";

it("The key-value server serves only health checks and static pages without a token", async () => {
  const tokens = { client: () => ["token-of-clients"] };
  const trio = await Trio.start({ timeoutMs: 10_000, tokens });
  try {
    const app = trio.members[0]?.app;
    assert(app !== undefined);
    const open = new Set<string>();
    for (const { method, path } of app.routes) {
      if (method === "ALL" || method === "OPTIONS") continue;
      // A parameter must not make a route look like a health check.
      for (const value of ["1", "livez", "..%2Flivez"]) {
        const target = path.replace(/:\w+(\{.*?\})?/g, value);
        const response = await app.fetch(
          new Request(`http://localhost${target}`, { method }),
        );
        await response.body?.cancel();
        if (response.status !== 401) open.add(`${method} ${path}`);
      }
    }
    assertEquals(
      [...open].sort(),
      [
        "",
        "groups/:groupNumber/readyz",
        "healthz",
        "livez",
        "openapi.json",
        "readyz",
      ].map((path) => `GET /${path}`),
    );
  } finally {
    await trio.stop();
  }
});
