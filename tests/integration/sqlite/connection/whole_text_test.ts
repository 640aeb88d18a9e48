/** Tests that text with a NUL is read whole, and that nothing else changes. */
import { DatabaseSync } from "node:sqlite";
import { after, before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { type Database, openDatabase } from "../../../../src/sqlite/mod.ts";
import { narrow } from "../../../../src/sqlite/functions.ts";
import { scaled } from "../../../support/effort.ts";
import { type Draw, drawFrom } from "../../../support/random.ts";
import { setupModule } from "../../../support/sqlite_setup.ts";
import { alone } from "../members.ts";

const TEXT = "a\0é\0";
const FROM_JSON = `json_extract('${JSON.stringify({ t: TEXT })}', '$.t')`;
const SOURCES = [
  FROM_JSON,
  "char(97, 0, 233, 0)",
  "CAST(x'6100c3a900' AS TEXT)",
  "nul()",
];

const SCHEMA =
  `CREATE TABLE t (i INTEGER, r REAL, "s""," TEXT COLLATE NOCASE, b);
  INSERT INTO t VALUES (2, 1.5, 'b', x''), (1, 2, 'A', x'00'), (3, NULL, '7', ''),
    (9007199254740993, 1e300, 'B', CAST(x'ff' AS TEXT));
  CREATE VIEW v AS SELECT i, r, "s""," AS "s"",",
    (SELECT b FROM t AS u WHERE u.i = t.i AND next()) AS b FROM t`;
const EXPRESSIONS = [
  ...["i", "r", `"s"","`, "b", "t.i", "t . r", "(i)", "-r", "i * 2", "NULL"],
  ...[
    "'5'",
    "'it''s, ('",
    "x''",
    "9007199254740993",
    "1.",
    "max(i, 2)",
    "i ISNULL",
  ],
  ...[
    "i COLLATE binary",
    "CASE WHEN r THEN b END",
    "CAST(r AS TEXT)",
    "next()",
  ],
  ...[
    "(SELECT count(*) AS n FROM t)",
    "json_array(i)",
    `(SELECT 1 AS "returning")`,
  ],
];
const ALIASES = [
  "",
  "",
  " i",
  " AS r",
  ` "a""b"`,
  " AS 'x y'",
  " [u)]",
  " as`c0`",
];
const GAPS = ["", " ", " /* , ( */ ", " -- returning '\n"];

function generate(draw: Draw): string {
  const pick = (list: readonly string[]) => list[draw(list.length)] ?? "";
  const width = 1 + draw(3);
  const list = (extra: readonly string[] = []) =>
    Array.from(
      { length: width },
      () =>
        (draw(4) === 0 && pick(extra) || pick(EXPRESSIONS) + pick(ALIASES)) +
        pick(GAPS),
    ).join();
  const head = pick(["", "WITH w (n) AS (SELECT 1 UNION SELECT 2) "]);
  const tail = pick([
    "",
    " ORDER BY 1",
    " ORDER BY 1 DESC LIMIT 3",
    " LIMIT 2 OFFSET 1",
  ]);
  const join = pick(["UNION", "UNION ALL", "EXCEPT", "INTERSECT"]);
  const write = pick([
    "UPDATE t SET r = r",
    "INSERT INTO t SELECT * FROM t WHERE i = 1",
    "DELETE FROM t WHERE rowid > 4",
  ]);
  return head + pick([
    `SELECT ${pick(["", "DISTINCT "])}${list(["*"])} FROM t${tail}`,
    `SELECT ${list()} FROM t ${join} SELECT ${list()} FROM t${tail}`,
    `SELECT ${list(["*"])} FROM ${
      pick(["v", "(SELECT * FROM t ORDER BY r)"])
    } AS t${tail}`,
    `SELECT ${list()} FROM t GROUP BY r${tail}`,
    `${write} RETURNING ${list(["*"])}`,
    `VALUES (1.5), (9007199254740993), ('5')`,
  ]) + pick([...GAPS, " /* open"]);
}

describe("Text with a NUL character", () => {
  let db: Database;
  before(async () => {
    db = await openDatabase(alone({
      setup: setupModule(
        (connection, text, counter) => {
          connection.function("nul", () => text);
          connection.function("next", () => BigInt(++counter.calls));
          connection.function("calls", () => counter.calls);
          connection.function("seen", (value) => JSON.stringify(value));
          connection.aggregate("last", {
            start: "",
            step: (_, value) => `${value}`,
          });
        },
        TEXT,
        { calls: 0 },
      ),
    }));
    await db.exec(
      `${SCHEMA}; CREATE TABLE notes (id INTEGER PRIMARY KEY, body)`,
    );
  });
  after(() => db.close());

  /** Returns how often each thread has called `next`. */
  async function countCalls() {
    const sql = "SELECT calls() AS count";
    const reader = Number((await db.get(sql))?.["count"]);
    return { reader, writer: Number((await db.run(sql)).rows[0]?.["count"]) };
  }

  it("is whole on every path", async () => {
    for (const source of SOURCES) {
      const row = { id: 1, body: TEXT };
      const insert = `REPLACE INTO notes VALUES (1, ${source})`;
      assertEquals((await db.run(`${insert} RETURNING *`)).rows, [row]);
      const [result] = await db.batch([[
        `${insert} RETURNING id, body || '' body`,
      ]]);
      assertEquals(result?.rows, [row]);
      const select = "SELECT * FROM notes";
      assertEquals(await db.all(select), [row]);
      assertEquals(await db.get(select), row);
      assertEquals(await db.all(`${select} UNION ${select} ORDER BY 2`), [row]);
      assertEquals<unknown>(await db.all(select, [], { arrays: true }), [[
        1,
        TEXT,
      ]]);
      assertEquals(await db.transaction((tx) => tx.all(select)), [row]);
      assertEquals(await db.all(`VALUES (${source})`), [{ column1: TEXT }]);
      assertEquals(
        await db.get("SELECT seen(body) a, last(body) b FROM notes"),
        {
          a: JSON.stringify(TEXT),
          b: TEXT,
        },
      );
    }
  });

  it("does not make get() read an endless query to its end", async () => {
    const sql =
      `WITH RECURSIVE n (i) AS (SELECT next() UNION ALL SELECT next() FROM n LIMIT 1000)
      SELECT nul() AS text FROM n`;
    const { reader } = await countCalls();
    assertEquals(await db.get(sql), { text: TEXT });
    const calls = (await countCalls()).reader - reader;
    assert(calls > 0 && calls < 3, `it has read ${calls} rows`);
  });

  // SQLite checks the rows of these tables with a nested query, which has a column.
  it("leaves schema changes alone, even if they have result columns", async () => {
    for (const options of ["", "STRICT", "WITHOUT ROWID"]) {
      for (const check of ["", "CHECK (c > 0)", "AS (id) NOT NULL"]) {
        await db.exec(
          `CREATE TABLE altered (id INTEGER PRIMARY KEY) ${options};
          INSERT INTO altered VALUES (1)`,
        );
        await db.run(`ALTER TABLE altered ADD c INT ${check}`);
        await db.batch([[`/* d */ alter table altered add d INT ${check}`]]);
        assertEquals(Object.keys(await db.get("SELECT * FROM altered") ?? {}), [
          "id",
          "c",
          "d",
        ]);
        await db.run("DROP TABLE altered");
      }
    }
  });

  it("leaves the results of generated statements as SQLite returns them", async () => {
    const plain = new DatabaseSync(":memory:", {
      enableDoubleQuotedStringLiterals: true,
    });
    const calls = await countCalls();
    let thread: keyof typeof calls = "reader";
    plain.function("next", () => BigInt(++calls[thread]));
    plain.exec(SCHEMA);
    const draw = drawFrom(1);
    for (let round = 0; round < scaled(10_000); round++) {
      const sql = generate(draw);
      const statement = plain.prepare(sql);
      statement.setReadBigInts(true);
      Reflect.apply(Reflect.get(statement, "setReturnArrays"), statement, [
        true,
      ]);
      thread = sql.includes(" RETURNING ") ? "writer" : "reader";
      const expected = statement.all().map((row) =>
        Object.values(row).map(narrow)
      );
      const options = { arrays: true } as const;
      const found = thread === "writer"
        ? (await db.run(sql, [], options)).rows
        : await db.all(sql, [], options);
      assertEquals<unknown>(
        found,
        expected,
        `${sql}: ${JSON.stringify([found, expected].map(String))}`,
      );
    }
    plain.close();
  });
});
