import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { RUNTIMES } from "../../support/e2e/runtimes.ts";
import { scaled } from "../../support/effort.ts";
import {
  type Client,
  fill,
  LONG_TIMEOUT,
  Walkers,
  writeDuring,
} from "./walkers.ts";

/** Returns the number of its own writes. */
async function pauseLeaders(cluster: Walkers, client: Client): Promise<number> {
  let count = 0;
  for (; cluster.pauseCount < scaled(200); count++) {
    if (cluster.pauseCount >= scaled(100)) await cluster.stop(3);
    await fill(client, (await cluster.findLeader()).pid);
  }
  return count;
}

describe("pauses of the leader inside a handler", () => {
  it("cause no wrong row and no crash, even with a member down", async (t) => {
    await Promise.all(RUNTIMES.map(async (runtime) => {
      await using cluster = await Walkers.start(runtime);
      const client = cluster.connect();
      const pausing = pauseLeaders(cluster, client);
      const loads = await Promise.all(
        Array.from({ length: 4 }, () => writeDuring(client, pausing)),
      );
      const count = loads.reduce(
        (sum, load) => sum + load.count,
        await pausing,
      );
      t.diagnostic(`${runtime}: ${cluster.pauseCount} pauses, ${count} writes`);
      assertEquals(
        await client.queries.total(undefined, LONG_TIMEOUT),
        100 * count,
      );
      assertEquals(cluster.crashes, []);
      const problems = await cluster.until(
        "the problems",
        () => cluster.listProblems(),
      );
      assertEquals(
        problems.filter(({ code }) => /^(?:handler|call)/.test(code)),
        [],
      );
    }));
  });
});
