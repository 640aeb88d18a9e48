/** Tests the ORM adapters on Deno, Bun and Node. */
import { assertEquals } from "@std/assert";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";
import { killLeadersDuring } from "./leader_kills.ts";
import type { Calls } from "./orms_member.ts";

const program = "tests/verify/sqlite/orms_member.ts";

/** Kysely does not retry, so a change of leader can roll its transaction back. */
async function retryConflicts<T>(attempt: () => Promise<T>): Promise<T> {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (Object(error).code !== "writeConflict") throw error;
    }
  }
}

describe("Drizzle and Kysely", () => {
  it("count to 90 in concurrent transactions on three members", async () => {
    await using cluster = await startCluster<Calls>({ program });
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
    await using cluster = await startCluster<Calls>({ program });
    const members = IDS.map((id) => cluster.member(id));
    const applied = await Promise.all(members.map((it) => it.runMigrator()));
    assertEquals(applied.sort(), [0, 0, 1]);
    for (const member of members) {
      await member.checkDrizzle();
      await member.checkKysely();
    }
  });

  for (const id of IDS) {
    it(`apply each call of member ${id} once while leaders are killed`, async () => {
      await using cluster = await startCluster<Calls>({ program });
      const member = cluster.member(id);
      await member.runMigrator();
      let kills = 0;
      const work = async () => {
        while (kills < 5) {
          await member.checkDrizzle();
          await retryConflicts(async () => {
            await member.run("DELETE FROM t");
            await member.checkKysely();
          });
          await member.run("INSERT INTO t VALUES (0)");
          for (let n = 0; n < 10; n += 2) {
            assertEquals(await member.countDrizzle(), n);
            assertEquals(await retryConflicts(member.countKysely), n + 1);
          }
          const { rows } = await member.run("DELETE FROM t RETURNING n");
          assertEquals(rows, [{ n: 10 }]);
        }
      };
      await killLeadersDuring(cluster, id, work(), () => kills++);
      await cluster.assertAgreement();
    });
  }

  it("report a conflict", async () => {
    await using cluster = await startCluster<Calls>({ program });
    await cluster.member(1).runMigrator();
    const [leader, follower] = await cluster.byRole();
    const [fast, slow] = [cluster.member(leader), cluster.member(follower)];
    await fast.run("INSERT INTO t VALUES (0)");
    const overtaken = slow.countKysely(true).catch(({ code }) => code);
    await slow.untilPaused();
    // A running member would renew its turn.
    cluster.process(follower).send("SIGSTOP");
    await fast.run("UPDATE t SET n = 5");
    cluster.process(follower).send("SIGCONT");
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
