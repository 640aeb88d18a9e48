import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { until } from "../../support/waiting.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";

describe("Transactions that arrive faster than they can run", () => {
  it("are refused in part, and keep committing on Deno, Bun and Node", async () => {
    await using cluster = await startCluster({ limits: { timeoutMs: 10_000 } });
    await cluster.member(1).exec("CREATE TABLE t (value)");
    for (const id of IDS) {
      const member = cluster.member(id);
      const calls: Promise<unknown>[] = [];
      const refused: number[] = [];
      let laterCommits = 0;
      await until(() => {
        const value = id * 1e6 + calls.length;
        const isShedding = refused.length > 0;
        calls.push(
          member.runSlowly(`INSERT INTO t VALUES (${value})`, 100).then(
            () => isShedding && laterCommits++,
            ({ code }) => code === "overloaded" && refused.push(value),
          ),
        );
        return laterCommits >= 10;
      }, { everyMs: 30 });
      await Promise.all(calls);
      assertEquals(
        await member.all(`SELECT * FROM t WHERE value IN (${refused})`),
        [],
      );
    }
  });
});
