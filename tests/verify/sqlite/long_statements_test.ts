/** Statements that keep a member busy for long, in real processes. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import type { Part } from "../../../src/codec/sqlite_format.ts";
import { dump } from "../../../src/recovery/inspect/dump.ts";
import { IDS, startCluster } from "../../support/e2e/sqlite/cluster.ts";

const TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, value)";
const INSERT = "INSERT INTO t (value) VALUES ('a small row')";
const COUNT = "SELECT count(*) AS count FROM t";
/** The numbers from 1 to the parameter. They never end if it is negative. */
const NUMBERS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ?)";

describe("An endless statement", () => {
  for (const role of ["leader", "follower"]) {
    it(`on a ${role} causes no election, and blocks neither later writes nor a restart`, async () => {
      await using cluster = await startCluster({
        limits: { timeoutMs: 10_000 },
      });
      await cluster.member(1).run(TABLE);
      const [leader, follower] = await cluster.byRole();
      const id = role === "leader" ? leader : follower;
      const { term } = await cluster.member(leader).status();
      let count = 0;
      const write = async () => {
        const wait = { timeoutMs: 50_000 };
        await Promise.all(
          IDS.map((it) => cluster.member(it).batch([[INSERT]], wait)),
        );
        count += IDS.length;
      };
      const select = "SELECT count(*) FROM n";
      const errors = await Promise.all([
        () => cluster.member(id).all(`${NUMBERS} ${select}`, [-1]),
        () =>
          cluster.member(id).run(`${NUMBERS} INSERT INTO t (value) ${select}`, [
            -1,
          ]),
      ].map((call) => assertRejects(call)));
      assertEquals(errors.map((it) => Object(it).code), ["timeout", "timeout"]);
      await write();
      assertEquals(await cluster.member(id).all(COUNT), [{ count }]);
      for (const it of IDS) {
        assertEquals((await cluster.member(it).status()).term, term);
      }
      await cluster.kill(IDS);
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
      // Unlike a statement, a transaction is not forwarded to the leader.
      cluster.member(indexer).runSlowly("CREATE INDEX large ON t (value)", 0)
        .finally(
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
});
