/** What other processes and other builds of SQLite must not do to the files. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { TestProcess } from "../../support/e2e/process.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";

describe("Database files in a cluster of Deno, Bun and Node", () => {
  it("stay equal with indexes that depend on the build of SQLite", async () => {
    await using cluster = await startCluster();
    await cluster.member(2).exec(`
      CREATE TABLE floats (a); CREATE INDEX texts ON floats (CAST(a AS TEXT));
      CREATE TABLE angles (a); CREATE INDEX sines ON angles (sin(a))`);
    // Deno leads but has no `sin`. Repeated statements are forwarded to it.
    await cluster.member(1).lead();
    for (const id of [...IDS, ...IDS]) {
      const insert = (table: string) =>
        cluster.member(id).run(`INSERT INTO ${table} VALUES (0.1 + 0.2)`);
      if (id === 1) await assertRejects(() => insert("angles"), Error, "sin");
      else await insert("angles");
      await insert("floats");
    }
    const sql = "SELECT count(*) AS count FROM angles WHERE sin(a) > 0";
    assertEquals(await cluster.member(3).all(sql), [{ count: 4 }]);
    await cluster.assertEqualFiles();
  });

  it("survive a second process in the same directory", async () => {
    await using cluster = await startCluster();
    await cluster.member(1).run("CREATE TABLE t (id)");
    for (const id of IDS) {
      const { command, pid } = cluster.process(id);
      await using second = new TestProcess(command);
      const { err } = await second.end();
      assertStringIncludes(err, `process ${pid} is using it`);
      await cluster.member(id).run("INSERT INTO t VALUES (?)", [id]);
    }
    const rows = await cluster.member(1).all("SELECT id FROM t");
    assertEquals(rows, IDS.map((id) => ({ id })));
    await cluster.assertAgreement();
  });
});
