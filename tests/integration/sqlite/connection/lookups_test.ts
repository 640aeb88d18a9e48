/** Tests which queries may run in the thread that sends Raft's heartbeats. */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { DatabaseSync } from "node:sqlite";
import { after, describe, it } from "node:test";
import { Lookups } from "../../../../src/sqlite/lookups.ts";
import { parseStatement } from "../../../../src/sqlite/statements.ts";
import { scaled } from "../../../support/effort.ts";
import { present } from "../../../support/present.ts";
import { type Draw, drawFrom } from "../../../support/random.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const SCHEMA = `
  CREATE TABLE users (id INTEGER PRIMARY KEY, mail TEXT UNIQUE, team, score REAL);
  CREATE INDEX by_team ON users (team);
  CREATE TABLE codes (code TEXT PRIMARY KEY, user);
  CREATE TABLE pairs (a, b, user, PRIMARY KEY (a, b)) WITHOUT ROWID;
  CREATE TABLE computed (id INTEGER PRIMARY KEY, big AS (hex(id)));
  CREATE VIEW named AS SELECT * FROM users;
  CREATE VIEW total AS SELECT sum(score) AS sum FROM users;
  CREATE VIRTUAL TABLE words USING fts5 (body);
  INSERT INTO users VALUES (1, 'a', 1, 0.5), (2, 'b', 1, 2);
  INSERT INTO codes VALUES ('x', 1);
  INSERT INTO pairs VALUES (1, 2, 2)`;

/** Each has at most one row, in which `u` is a user. */
const SOURCES = [
  "users u WHERE u.id = 1",
  "users u WHERE u.id = ?",
  "users u WHERE u.id = 99",
  "users u WHERE u.mail = 'b'",
  "users u WHERE u.mail = ?",
  "named u WHERE u.id = 2",
  "codes c JOIN users u ON u.id = c.user WHERE c.code = 'x'",
  "codes c LEFT JOIN users u ON u.mail = c.code WHERE c.code = ?",
  "pairs p JOIN users u ON u.id = p.user WHERE p.a = 1 AND p.b = 2",
  "users v JOIN users u ON u.id = v.team WHERE v.mail = 'b'",
];
const COLUMNS = ["u.id", "u.mail", "u.score", "u.*", "1", "'text'", "NULL"];
const FILTERS = ["1", "u.score > 0", "u.team IS NOT NULL", "u.mail != 'c'"];
const ENDINGS = ["", "LIMIT 1", "LIMIT 1 OFFSET 0"];

/** The number of rows that each of these reads depends on the data. */
const SCANS = [
  "users u WHERE 1",
  "users u WHERE u.team = 1",
  "users u WHERE u.id > 1",
  "users u WHERE u.mail >= 'a'",
  "users u WHERE u.mail IS NULL",
  "users u WHERE u.score = 2",
  "users u NOT INDEXED WHERE u.mail = 'a'",
  "users u WHERE u.mail = 'a' COLLATE NOCASE",
  "pairs p JOIN users u ON u.id = p.user WHERE p.a = 1",
  "users u JOIN codes c ON c.user = u.id WHERE u.id = 1",
  "users u, json_each('[1]') WHERE u.id = 1",
  "users u, words('a') WHERE u.id = 1",
];
/** Each of these scans, recurses or calls a function. */
const COSTLY_VALUES = [
  "(SELECT count(*) FROM codes)",
  "(SELECT sum FROM total)",
  "(SELECT code FROM codes WHERE user = u.id)",
  "EXISTS (SELECT 1 FROM pairs WHERE b = u.id)",
  "u.id IN (SELECT user FROM codes)",
  "(WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 9) SELECT i FROM n WHERE i = 9)",
  "(SELECT big FROM computed WHERE id = u.id)",
  "randomblob(9)",
  "hex(u.mail)",
  "u.mail LIKE '%a%'",
  "u.mail ->> '$'",
  "unknown_function(u.id)",
];

function pick(draw: Draw, choices: readonly string[]): string {
  return present(choices[draw(choices.length)]);
}

/** Returns a lookup, except for the parts that are given. */
function generate(
  draw: Draw,
  parts: { column?: string; filter?: string; source?: string } = {},
): string {
  const {
    column = pick(draw, COLUMNS),
    filter = pick(draw, FILTERS),
    source = pick(draw, SOURCES),
  } = parts;
  return `SELECT ${pick(draw, COLUMNS)}, ${column} FROM ${source}
    AND ${filter} ${pick(draw, ENDINGS)}`;
}

describe("A query", () => {
  const path = join(temporaryDirectory(), "db");
  const plain = new DatabaseSync(path);
  plain.exec(`PRAGMA synchronous = OFF; ${SCHEMA}`);
  plain.function("unknown_function", (value) => value);
  const lookups = new Lookups(path);
  after(() => {
    lookups.close();
    plain.close();
  });
  const valuesOf = (sql: string) => sql.includes("?") ? ["a"] : [];
  const run = (sql: string) => lookups.run(parseStatement(sql, valuesOf(sql)));

  it("is a lookup if it finds each row by a unique key", () => {
    const draw = drawFrom(1);
    for (let left = scaled(3_000); left > 0; left--) {
      const sql = generate(draw);
      const outcome = run(sql);
      assert(outcome !== null && "value" in outcome, sql);
      const statement = plain.prepare(sql);
      Reflect.get(statement, "setReturnArrays").call(statement, true);
      const [, rows] = outcome.value as unknown[];
      assertEquals(rows, statement.all(...valuesOf(sql)), sql);
    }
  });

  it("is none if a part of it scans, recurses or calls a function", () => {
    const draw = drawFrom(2);
    const parts = [
      ...SCANS.map((source) => ({ source })),
      ...COSTLY_VALUES.flatMap((it) => [{ column: it }, { filter: it }]),
    ];
    for (const part of parts) {
      for (let left = scaled(100); left > 0; left--) {
        const sql = generate(draw, part);
        // An invalid statement would be no lookup either.
        plain.prepare(sql);
        assertEquals(run(sql), null, sql);
      }
    }
  });

  it("is none unless it is a SELECT", () => {
    for (
      const sql of [
        "PRAGMA user_version",
        "PRAGMA integrity_check",
        "DELETE FROM users WHERE id = 1",
      ]
    ) assertEquals(run(sql), null, sql);
  });
});
