/** What would break a database that replicated the text of its statements. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import type { Part } from "../../../src/codec/sqlite_format.ts";
import { dump } from "../../../storage/tools/dump.ts";
import { until } from "../../support/waiting.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";

const TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, value)";
const INSERT = "INSERT INTO t (value) VALUES ('a small row')";
const COUNT = "SELECT count(*) AS count FROM t";
/** The numbers from 1 to the parameter. They never end if it is negative. */
const NUMBERS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)";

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
    assertEquals(await store("time('2020-01-01', 'localtime')"), [
      "05:45:00",
      "19:00:00",
      "13:00:00",
    ]);
    await store("sqlite_version()");
    await store("CAST(0.1 + 0.2 AS TEXT)");
    // Deno lacks the math functions, and only Bun has this DELETE. They must also
    // work when a follower knows them well enough to pass them to the leader.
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

describe("An endless statement", () => {
  for (const role of ["leader", "follower"]) {
    it(`on a ${role} blocks neither the other members nor a restart`, async () => {
      await using cluster = await startCluster();
      await cluster.member(1).run(TABLE);
      const [leader, follower] = await cluster.byRole();
      const id = role === "leader" ? leader : follower;
      const sql = `${NUMBERS} INSERT INTO t (value) SELECT count(*) FROM n`;
      // Earlier fast runs must not cause a follower to forward it.
      for (const end of [1, 2, 3]) await cluster.member(id).run(sql, [end]);
      const endless = assertRejects(() => cluster.member(id).run(sql, [-1]));
      const others = IDS.filter((it) => it !== id).map((it) =>
        cluster.member(it)
      );
      let count = 3;
      const write = async () => {
        await Promise.all(others.map((member) => member.run(INSERT)));
        count += others.length;
      };
      await until(async () => {
        await write();
        const all = await Promise.all(others.map((member) => member.status()));
        return all.some(({ commitIndex, members, role }) =>
          role === "leader" &&
          Number(members[id - 1]?.matchIndex) < commitIndex - 50
        );
      }, { what: "leave the blocked member behind" });
      await cluster.kill(IDS);
      assertEquals(Object(await endless).code, "killed");
      await cluster.start(IDS);
      await write();
      assertEquals(await cluster.member(id).all(COUNT), [{ count }]);
      await cluster.assertAgreement();
    });
  }
});

describe("The log of a database", () => {
  it("replicates a large index in parts, despite interleaved writes and a snapshot", async () => {
    const limits = { maxEntryBytes: 64 << 10 };
    await using cluster = await startCluster({ limits });
    let count = 20_000;
    const fill = "INSERT INTO t (value) SELECT hex(randomblob(100)) FROM n";
    await cluster.member(1).batch([[TABLE], [`${NUMBERS} ${fill}`, [count]]]);
    await cluster.assertAgreement();
    // The leader takes the snapshot, because no part can commit without it.
    const [leader, indexer, writer] = await cluster.byRole();
    let isDone = false;
    const write = async () => {
      for (; !isDone; count++) await cluster.member(writer).run(INSERT);
    };
    const [index] = await Promise.all([
      cluster.member(leader).snapshotWhenStaged(cluster.cache(leader)),
      cluster.member(indexer).run("CREATE INDEX large ON t (value)").finally(
        () => isDone = true,
      ),
      write(),
    ]);
    await cluster.kill([leader]);
    const tail = dump(cluster.memberDirectory(leader), {
      group: 1,
      from: index + 1,
    });
    const next = (await Array.fromAsync(tail))
      .map(({ command }) => command as Part | undefined)
      .find((part) => part?.member === indexer);
    assert(Number(next?.position) > 0, "The snapshot is not between two parts");
    await cluster.start([leader]);
    assertEquals((await cluster.member(leader).status()).snapshotIndex, index);
    const sql = `${COUNT} INDEXED BY large WHERE value > ''`;
    assertEquals(await cluster.member(leader).all(sql), [{ count }]);
    await cluster.assertAgreement();
  });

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
