import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { it } from "node:test";
import { KvCluster } from "./cluster.ts";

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
      const line =
        `${before}: member ${before} transferred the leadership to member `;
      const told = cluster.log.filter((each) => each.startsWith(line));
      assertEquals(told.length, 1, cluster.log.join("\n"));
      const after = Number(told[0]?.slice(line.length));
      assertNotEquals(after, before);
      assertEquals((await cluster.view(after, 30_000))?.role, "leader");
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
