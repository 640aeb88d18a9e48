/** Tests the ORM adapters on Deno, Bun and Node. */
import { assertEquals } from "@std/assert";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";
import type { Calls } from "./orms_member.ts";

const program = "tests/verify/sqlite/orms_member.ts";
/** Kysely does not retry, so no turn may expire on a busy host. */
const longTimeout = { program, turnMs: 10_000 };

describe("Drizzle and Kysely", () => {
  it("count to 90 in concurrent transactions on three members", async () => {
    await using cluster = await startCluster<Calls>(longTimeout);
    const one = cluster.member(1);
    await one.exec("CREATE TABLE t (n); INSERT INTO t VALUES (0)");
    const numbers = [...Array(90).keys()];
    for (const count of ["countDrizzle", "countKysely"] as const) {
      await one.run("UPDATE t SET n = 0");
      const seen = await Promise.all(
        numbers.map((n) => cluster.member(1 + n % 3)[count]()),
      );
      assertEquals(seen.sort((a, b) => a - b), numbers);
      assertEquals(await one.all("SELECT n FROM t"), [{ n: 90 }]);
    }
    await cluster.assertAgreement();
  });

  it("migrate on all members at once, return rows and roll back", async () => {
    await using cluster = await startCluster<Calls>(longTimeout);
    const members = IDS.map((id) => cluster.member(id));
    const applied = await Promise.all(members.map((it) => it.runMigrator()));
    assertEquals(applied.sort(), [0, 0, 1]);
    for (const member of members) {
      await member.checkDrizzle();
      await member.checkKysely();
    }
  });

  it("report a conflict", async () => {
    await using cluster = await startCluster<Calls>({ program });
    await cluster.member(1).runMigrator();
    const [leader, follower] = await cluster.byRole();
    const [fast, slow] = [cluster.member(leader), cluster.member(follower)];
    await fast.run("INSERT INTO t VALUES (0)");
    const overtaken = slow.countKysely(true).catch(({ code }) => code);
    await slow.untilPaused();
    await fast.run("UPDATE t SET n = 5");
    await slow.resume();
    assertEquals(await overtaken, "writeConflict");
    assertEquals(await slow.countKysely(), 5);
  });

  it("treat an imported file as plain SQLite would", async () => {
    const importFrom = `${temporaryDirectory()}/app.db`;
    const plain = new DatabaseSync(importFrom);
    plain.exec(`PRAGMA foreign_keys = OFF;
      CREATE TABLE t (n); CREATE TABLE unrelated (n);
      CREATE TABLE users (id INTEGER PRIMARY KEY);
      CREATE TABLE sessions (user REFERENCES users ON DELETE CASCADE);
      INSERT INTO sessions VALUES (9);
      CREATE TABLE __drizzle_migrations AS SELECT '' hash, 0 created_at`);
    plain.close();
    await using cluster = await startCluster<Calls>({ program, importFrom });
    for (const member of IDS.map((id) => cluster.member(id))) {
      await member.migrateImport();
      await member.exec(
        "CREATE TABLE unrelated (n); DELETE FROM __drizzle_migrations WHERE created_at",
      );
      await member.checkForeignKeys();
      await member.checkQueries();
      await member.checkInheritedContext();
    }
    await cluster.assertAgreement();
  });
});
