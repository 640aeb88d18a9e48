import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import { KvCluster } from "../../../support/e2e/examples/kv/cluster.ts";

it("a stopping leader transfers its leadership before it exits (§3.10)", async () => {
  // A transfer fails if it takes longer than an election timeout.
  const flags = ["--election-timeout", "3s"];
  const cluster = await KvCluster.create({ flags });
  try {
    await cluster.startAll();
    await cluster.caughtUp();
    for (const signal of ["SIGTERM", "SIGINT"] as const) {
      const before = await cluster.leader();
      const ending = await cluster.end(before, signal);
      assertEquals(ending.code, 0, cluster.log.join("\n"));
      // Ask only once, because a later leader may come from an election.
      const others = cluster.ids.filter((id) => id !== before);
      const views = await Promise.all(
        others.map((id) => cluster.view(id, 30_000)),
      );
      const after = views.find((view) => view?.role === "leader")?.id;
      assert(after !== undefined, JSON.stringify(views));
      const url = `${cluster.url(after)}/kv/${signal}`;
      const response = await fetch(url, { method: "PUT", body: "x" });
      await response.arrayBuffer();
      assert(response.ok);
      await cluster.start(before);
      await cluster.caughtUp();
      cluster.log.length = 0;
    }
  } finally {
    await cluster.close();
  }
});
