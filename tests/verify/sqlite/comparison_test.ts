/** Compares a cluster with a plain database of `node:sqlite`. */
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import { assert, assertEquals, equal } from "@std/assert";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { type Draw, drawFrom } from "../../support/random.ts";
import type { CallError } from "../../support/e2e/rpc.ts";
import {
  IDS,
  type SqliteProcessCluster,
  startCluster,
} from "../../support/e2e/sqlite/cluster.ts";

const COLUMNS = "id INTEGER PRIMARY KEY, a INTEGER, b TEXT";

function pick(draw: Draw, ...choices: readonly string[]): string {
  return present(choices[draw(choices.length)]);
}

function randomWrite(draw: Draw): string {
  const table = `t${draw(3)}`;
  const some = `WHERE id % 3 = ${draw(3)}`;
  const text = `printf('%.*c', ${8 ** draw(5)}, 'x')`;
  const numbers = JSON.stringify(Array.from({ length: 20 }, () => draw(500)));
  // These few statements repeat, so followers forward them to the leader.
  if (draw(3) === 0) {
    return `INSERT INTO ${table} (b) SELECT total(a) FROM ${table} RETURNING *`;
  }
  return pick(
    draw,
    `CREATE TABLE ${table} (${COLUMNS})`,
    `CREATE TABLE IF NOT EXISTS ${table} (${COLUMNS}) STRICT`,
    pick(draw, `DROP TABLE ${table}`, `DROP INDEX i${draw(3)}`),
    `CREATE INDEX i${draw(3)} ON ${table} (b, a)`,
    `ALTER TABLE ${table} ${pick(draw, "ADD c INT DEFAULT 7", "DROP c")}`,
    `INSERT INTO ${table} (id, b) SELECT value, ${text} FROM json_each('${numbers}')`,
    `INSERT INTO ${table} (a, b) SELECT value, ${text} FROM json_each('${numbers}')`,
    `UPDATE ${table} SET a = (a * 7 + id) % 1000, b = ${text} ${some}`,
    `DELETE FROM ${table} ${some}`,
  );
}

/** An expression on the table `tracks`, in the style of sqllogictest. */
function randomExpression(draw: Draw, depth: number): string {
  if (depth === 0) {
    return pick(
      draw,
      "id",
      "album",
      "price",
      "length(name)",
      "NULL",
      `${draw(99)}`,
    );
  }
  const [a, b] = [1, 2].map(() => randomExpression(draw, depth - 1));
  return pick(
    draw,
    `(${a} ${pick(draw, "+", "-", "/", "%", "<", "OR", "IS NOT")} ${b})`,
    `coalesce(${a}, ${b})`,
    `CASE WHEN ${a} > 50 THEN ${b} ELSE id END`,
    `(${a} NOT IN (1, 2, ${b}))`,
    `(SELECT count(*) FROM sales WHERE track = ${a})`,
  );
}

/** A dump of the size of the sample database Chinook. */
function storeScript(draw: Draw): string {
  const rows = (table: string, length: number, values: () => string) =>
    Array.from(
      { length },
      () => `INSERT INTO [${table}] VALUES (NULL, ${values()});`,
    ).join("\r\n");
  const name = () =>
    pick(draw, "'It''s; -- ?'", "'Motörhead 🎸'", "'/* :a'", "x'00ff'", "NULL");
  return `\ufeff/* A store; it's generated. */
    CREATE TABLE albums (album INTEGER PRIMARY KEY, "title;" NVARCHAR(160));
    CREATE TABLE tracks (id INTEGER PRIMARY KEY AUTOINCREMENT, name, album INT REFERENCES albums, price NUMERIC(10,2));
    CREATE TABLE sales (sale INTEGER PRIMARY KEY, track INT REFERENCES tracks ON DELETE CASCADE);
    CREATE INDEX sold ON sales (track); -- Isn't unique;
    CREATE VIEW revenue AS SELECT round(sum(price), 2) FROM sales JOIN tracks ON track = id;
    CREATE TRIGGER retitle AFTER DELETE ON tracks BEGIN
      UPDATE albums SET "title;" = CASE WHEN album % 2 THEN 'END;' END WHERE album = old.album;
    END;
    ${rows("albums", 347, name)}
    ${rows("tracks", 3_503, () => `${name()}, ${1 + draw(347)}, ${draw(2)}.99`)}
    ${rows("sales", 2_240, () => `${1 + draw(3_503)}`)}`;
}

/** Returns the rows of a statement, or the message of its error. */
function outcomeOf(plain: DatabaseSync, sql: string): unknown {
  try {
    return plain.prepare(sql).all().map((row) => ({ ...row }));
  } catch (error) {
    return Object(error).message;
  }
}

async function assertSameContent(
  cluster: SqliteProcessCluster,
  plain: DatabaseSync,
): Promise<void> {
  const schema = "SELECT name, type, sql FROM sqlite_schema ORDER BY 1";
  const contents = plain.prepare(schema).all()
    .filter(({ type }) => type === "table" || type === "view")
    .map(({ name }) => `SELECT * FROM ${name} ORDER BY 1`);
  for (const sql of [schema, ...contents]) {
    const all = await Promise.all(IDS.map((id) => cluster.member(id).all(sql)));
    for (const rows of all) assertEquals(rows, outcomeOf(plain, sql), sql);
  }
  await cluster.assertAgreement();
}

describe("A cluster matches a standalone database", () => {
  it("after random concurrent DDL, DML and VACUUM on all members", async () => {
    await using cluster = await startCluster();
    using plain = new DatabaseSync(":memory:");
    const schema = "CREATE TABLE commits (position INTEGER PRIMARY KEY)";
    const count = "INSERT INTO commits VALUES (NULL)";
    await cluster.member(1).run(schema);
    plain.exec(schema);
    const commits: { sql: string; rows: unknown }[] = [];
    let refused: { sql: string; message: string; after: number }[] = [];
    let acknowledged = 0;
    await Promise.all([...IDS, ...IDS].map(async (id, seed) => {
      const [member, draw] = [cluster.member(id), drawFrom(seed)];
      for (let left = scaled(200); left > 0; left--) {
        if (draw(12) === 0) await member.vacuum();
        const [sql, after] = [randomWrite(draw), commits.length];
        await member.batch([[sql], [count]]).then(([result, counted]) => {
          commits[Number(counted?.lastInsertRowid) - 1] = {
            sql,
            rows: result?.rows,
          };
          acknowledged++;
        }, ({ message }: CallError) => refused.push({ sql, message, after }));
      }
    }));
    assertEquals(commits.length, acknowledged);
    assert(refused.length > 0 && acknowledged > refused.length / 2);
    for (const [at, commit] of [...commits, undefined].entries()) {
      // An error must be right for some state that is not older than its call.
      refused = refused.filter(({ after, message, sql }) => {
        if (after > at) return true;
        plain.exec("BEGIN");
        const isRight = equal(
          outcomeOf(plain, sql),
          message.replace(" (statement 1 of 2)", ""),
        );
        plain.exec("ROLLBACK");
        return !isRight;
      });
      if (commit === undefined) continue;
      assertEquals(commit.rows, outcomeOf(plain, commit.sql), commit.sql);
      plain.exec(count);
    }
    assertEquals(refused, []);
    await assertSameContent(cluster, plain);
  });

  it("after a large script, and in the results of random statements", async () => {
    await using cluster = await startCluster();
    using plain = new DatabaseSync(":memory:");
    const draw = drawFrom(1);
    const script = storeScript(draw);
    await cluster.member(2).exec(script);
    plain.exec(script);
    await assertSameContent(cluster, plain);
    for (let left = scaled(200); left > 0; left--) {
      const [a, b, c] = [1, 2, 3].map((depth) => randomExpression(draw, depth));
      const where = `WHERE album = ${draw(347)}`;
      const change = pick(
        draw,
        "DELETE FROM tracks",
        `UPDATE tracks SET price = ${a}`,
      );
      const write = `${change} ${where} AND ${b}`;
      const { changes } = await cluster.member(1 + draw(3)).run(write);
      assertEquals(changes, plain.prepare(write).run().changes, write);
      const read = `SELECT *, ${c} AS c FROM tracks ${where} ORDER BY c, id`;
      const rows = await cluster.member(1 + draw(3)).all(read);
      assertEquals(rows, outcomeOf(plain, read), read);
    }
    await assertSameContent(cluster, plain);
  });
});
