/** What would break a database that replicated the text of its statements. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";

const TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, value)";
const INSERT = "INSERT INTO t (value) VALUES ('a small row')";
const COUNT = "SELECT count(*) AS count FROM t";

describe("SQL whose result depends on the process", () => {
  it("leaves the files on Deno, Bun and Node equal", async () => {
    await using cluster = await startCluster();
    // After the largest rowid, SQLite chooses rowids at random.
    await cluster.member(1).exec(`
      CREATE TABLE t (id INTEGER PRIMARY KEY, value, luck DEFAULT (random()), at DEFAULT CURRENT_TIMESTAMP);
      INSERT INTO t (id) VALUES (9223372036854775807);
      CREATE TABLE audit (luck, at);
      CREATE TRIGGER record AFTER INSERT ON t BEGIN
        INSERT INTO audit VALUES (random(), CURRENT_TIMESTAMP);
      END`);
    const store = async (expression: string, ids = IDS) => {
      const values = [];
      for (const id of ids) {
        const sql = `INSERT INTO t (value) VALUES (${expression}) RETURNING *`;
        const { rows } = await cluster.member(id).run(sql);
        const stored = await cluster.member(1 + id % 3)
          .all("SELECT * FROM t WHERE id = ?", [rows[0]?.["id"] ?? null]);
        assertEquals(stored, rows);
        values.push(rows[0]?.["value"]);
      }
      return values;
    };
    // The leader runs the statements of all members.
    for (const [at, time] of ["05:45:00", "19:00:00", "13:00:00"].entries()) {
      await cluster.member(at + 1).lead();
      const local = "time('2020-01-01', 'localtime')";
      assertEquals(await store(local, [at + 1]), [time]);
      await store("sqlite_version()");
      await store("CAST(0.1 + 0.2 AS TEXT)");
    }
    // Deno has no math functions, and only Bun has this DELETE. A follower runs
    // the statements that its leader cannot.
    await cluster.member(1).lead();
    await store("sin(1) + pow(2, 0.5)", [2, 3, 2, 3, 2, 3]);
    for (const id of [2, 2, 2]) {
      const sql = "DELETE FROM audit ORDER BY random() LIMIT 1";
      assertEquals((await cluster.member(id).run(sql)).changes, 1);
    }
    await cluster.kill([3]);
    await cluster.start([3]);
    // The first statement inserts nothing, so this is the rowid of the member's connection.
    for (const id of [1, 2, 3]) {
      await cluster.member(id).exec(`CREATE TABLE IF NOT EXISTS rowids (id);
        INSERT INTO rowids VALUES (last_insert_rowid())`);
    }
    await cluster.assertAgreement();
  });
});

describe("The log of a database", () => {
  it("grows by less than 100 bytes per row with 64 inserts in flight", async () => {
    await using cluster = await startCluster();
    await cluster.member(1).run(TABLE);
    for (const member of IDS.map((id) => cluster.member(id))) {
      await member.all(COUNT);
      const { logBytes, role } = await member.status();
      await member.repeat(INSERT, 64, 30);
      const bytes = ((await member.status()).logBytes - logBytes) / (64 * 30);
      assert(bytes > 10 && bytes < 100, `${bytes} bytes on a ${role}`);
    }
    assertEquals(await cluster.member(1).all(COUNT), [{ count: 3 * 64 * 30 }]);
  });
});
