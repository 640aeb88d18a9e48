/** `balsa sql` and `balsa data`. The dumps are unedited output of the sqlite3 shell. */
import { Buffer } from "node:buffer";
import { readFile } from "node:fs/promises";
import { Readable } from "node:stream";
import { describe, it } from "node:test";
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { adminApp } from "@balsa/raft/admin";
import { type Database, openDatabase } from "@balsa/raft/sqlite";
import { getRequestListener } from "@hono/node-server";
import type { Hono } from "hono";
import { formatCursor } from "../../../src/admin/routes/tables/pages.ts";
import { BALSA } from "../../../src/cli/commands.ts";
import { balsa, runAs, withServer } from "../../support/cli/run.ts";
import { alone, assertValues } from "./members.ts";

const NUMBERS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

interface Setup {
  readonly app: Hono;
  readonly db: Database;
  readonly log: string[];
  /** Returns the exit code and all output. */
  run(
    args: string[],
    input?: string | Buffer,
    isTTY?: boolean,
  ): Promise<string>;
}

async function withDatabase(test: (setup: Setup) => Promise<void>) {
  const log: string[] = [];
  const warn = (line: string) => /asked to/.test(line) && log.push(line);
  await using db = await openDatabase(alone({ log: { error() {}, warn } }));
  await db.run("CREATE TABLE t (a)");
  const app = adminApp(db.group, { insecure: true });
  const listener = getRequestListener(app.fetch, {
    overrideGlobalObjects: false,
  });
  await withServer(
    listener,
    (address) =>
      test({
        app,
        db,
        log,
        async run(args, text = "", isTTY = false) {
          const input = Object.assign(Readable.from([text]), { isTTY });
          const { code, err, out } = await runAs(BALSA, [
            ...args,
            "--endpoint",
            address,
          ], { input });
          return `${code}: ${out}${err}`;
        },
      }),
  );
}

describe("balsa sql", () => {
  it("runs a script with a BOM and CRLF, and names UTF-16", () =>
    withDatabase(async ({ run }) => {
      const script =
        "\ufeffBEGIN; -- a\r\nINSERT INTO t VALUES (1);\r\nCOMMIT;\r\n";
      assertEquals(await run(["sql"], script), "0: rows changed: 1");
      assertEquals(await run(["sql", script]), "0: rows changed: 1");
      const wide = Buffer.from(script, "utf16le");
      assertMatch(await run(["sql"], wide), /^1: .*not UTF-8/);
    }));

  for (const version of ["3.40", "3.53"]) {
    it(`loads all or nothing of a dump from SQLite ${version}`, () =>
      withDatabase(async ({ db, run }) => {
        const dump = await readFile(
          `tests/integration/sqlite/dumps/${version}.sql`,
          "utf8",
        );
        for (
          const [broken, error] of [
            [dump.replace(/COMMIT;\n$/, ""), /^1: .*no COMMIT/],
            [dump.replace("fts5", "missing"), /^1: no such module/],
            [`${dump}oops`, /^1: .*syntax error.*statement \d+/],
            [Buffer.from(dump, "latin1"), /^1: .*UTF-8/],
          ] as const
        ) assertMatch(await run(["sql"], broken), error);
        await assertValues(db, ["t"], "SELECT name FROM sqlite_schema");

        assertMatch(await run(["sql"], dump), /^0: /);
        await db.run("INSERT INTO posts VALUES (NULL, 'ada', 'hello again')");
        await assertValues(db, [2, 5], "SELECT rowid FROM search('hello')");
        await assertValues(
          db,
          ["ada", "grace", "nobody"],
          "SELECT * FROM authors",
        );
        await assertValues(
          db,
          ["it's;\nCOMMIT;\x1b[2J", "00FF", 2n ** 53n + 1n, "2 1"],
          `SELECT body, hex(photo), score, stat FROM posts, users, sqlite_stat1
          WHERE id = 1 AND name = author AND idx = 'users'`,
        );
        for (
          const sql of [
            "PRAGMA writable_schema=ON; DELETE FROM sqlite_schema",
            "DELETE FROM search_data",
            "PRAGMA foreign_keys=OFF; INSERT INTO posts (author) VALUES ('unknown')",
            "INSERT INTO posts (author) VALUES ('unknown')",
          ]
        ) {
          assertMatch(
            await run(["sql", sql]),
            /^1: .*(not be modified|FOREIGN)/,
          );
        }
      }));
  }

  it("refuses a malformed virtual table without failing other writes", () =>
    withDatabase(async ({ db, run }) => {
      const dump = await readFile(
        "tests/integration/sqlite/dumps/3.53.sql",
        "utf8",
      );
      let [count, isWriting] = [0, true];
      const write = async () => {
        for (; isWriting; count++) await db.run("INSERT INTO t VALUES (1)");
      };
      const load = async () => {
        for (const head of ["search", "t USING", "temp.search USING"]) {
          assertMatch(
            await run(["sql"], dump.replace("search USING", head)),
            /^1: Cannot create the virtual table "search"/,
          );
        }
      };
      await Promise.all([write(), load().finally(() => isWriting = false)]);
      await assertValues(db, [count], "SELECT count(*) FROM t");
      await assertValues(db, ["t"], "SELECT name FROM sqlite_schema");
      assertMatch(await run(["sql"], dump), /^0: /);
      await assertValues(db, ["ok"], "PRAGMA integrity_check");
    }));

  it("reports a refused write as an SQL error", () =>
    withDatabase(async ({ app, db }) => {
      await db.run("CREATE UNIQUE INDEX i ON t (a)");
      for (const [table, code] of [["t", "CONSTRAINT"], ["missing", "ERROR"]]) {
        const response = await app.request("/sql", {
          method: "POST",
          body: `INSERT INTO t VALUES (1); INSERT INTO ${table} VALUES (1)`,
        });
        const { error } = await response.json();
        assertEquals([response.status, error.code], [422, `SQLITE_${code}`]);
        assertMatch(error.message, /statement 2 of 2/);
      }
      await assertValues(db, []);
    }));

  it("commits nothing of a transaction at the prompt before COMMIT", () =>
    withDatabase(async ({ db, run }) => {
      const insert = "INSERT INTO t VALUES (0);";
      const lines = [
        ...[".tables", "begin;", insert, "SELECT a + 42 FROM t;", "ROLLBACK;"],
        ...["BEGIN;", "oops;", insert, "COMMIT;"],
        ...["SELECT 1", "BEGIN;", insert, "ROLLBACK;"],
        ...["SAVEPOINT a;", "ROLLBACK TO a;", insert, "ROLLBACK;"],
        ...["/*", insert, "*/"],
        ...["BEGIN IMMEDIATE;", "INSERT INTO t VALUES (';", "');", "END;"],
        ...["INSERT INTO t", "VALUES (2); -- Done.", "BEGIN;", insert],
      ];
      assertMatch(
        await run(["sql"], lines.join("\n"), true),
        /^1: a \+ 42\n42\nrows changed: 0\n.*was not run$/s,
      );
      await assertValues(db, [";\n", 2]);
    }));

  it("bounds and escapes its output, and audits writes without values", () =>
    withDatabase(async ({ db, log, run }) => {
      assertMatch(
        await run(["sql", `${NUMBERS} SELECT i FROM n`]),
        /\n1000More rows/,
      );
      const blobs = await run([
        "sql",
        `${NUMBERS} SELECT zeroblob(6e5) FROM n`,
      ]);
      assertMatch(blobs, /^0: .*(\n.{200}…){2}More rows/);
      for (
        const sql of ["SELECT '\x1b\x9b\u202e'", "SELECT [\x1b\x9b\u202e]"]
      ) {
        for (const flags of [[], ["--json"]]) {
          assertNotMatch(await run(["sql", sql, ...flags]), /[^\n -~]/);
        }
      }
      const failing = "SELECT 1 UNION ALL SELECT json('x')";
      assertMatch(await run(["sql", failing]), /^1: malformed JSON/);
      assertEquals(log, []);
      const insert =
        `${NUMBERS} INSERT INTO t SELECT 'secret' FROM n LIMIT 2000 RETURNING a`;
      assertMatch(await run(["sql", insert]), /changed: 2000More rows/);
      await assertValues(db, [2000], "SELECT count(*) FROM t");
      assertMatch(log.join(), /asked to run \d+ characters of SQL: done$/);
    }));

  it("does not resend a write whose response is lost", () => {
    let count = 0;
    return withServer((request, response) => {
      if (++count > 1) request.socket.destroy();
      else response.end(`{"results":[],"isTruncated":false}`);
    }, async (address) => {
      const { err } = await balsa(
        "sql",
        "DELETE FROM t",
        "--endpoint",
        address,
      );
      assertMatch(err, /may still take effect/);
      assertEquals(count, 2);
    });
  });
});

describe("balsa data on a database", () => {
  it("shows text with a NUL whole", () =>
    withDatabase(async ({ app, db }) => {
      await db.run("INSERT INTO t VALUES (char(97, 0, 98))");
      const headers = { host: "localhost" };
      const page = await app.request("/data/rows?table=t", { headers });
      assertEquals((await page.json()).rows, [{ a: "a\0b" }]);
    }));

  it("pages through every kind of key, and stops counting early", () =>
    withDatabase(async ({ app, db, run }) => {
      await db.exec(`
      ${NUMBERS} INSERT INTO t SELECT i FROM n LIMIT 10100;
      CREATE TABLE "a""'b" (a, b, n, PRIMARY KEY (a DESC, b COLLATE NOCASE)) WITHOUT ROWID;
      INSERT INTO "a""'b" VALUES (x'', 1, 1), ('a,' || char(0, 1), 1, 2), (1e999, 1, 3),
        (9007199254740993, 'a', 4), (9007199254740993, 'B', 5), (0.1 + 0.2, 1, 6), (0.3, 1, 7);
      CREATE TABLE shadowed AS SELECT NULL AS RowId, n FROM "a""'b"`);
      const get = (query: Record<string, string>) =>
        app.request(`/data/rows?${new URLSearchParams(query)}`, {
          headers: { host: "localhost" },
        });
      for (const table of [`a"'b`, "shadowed"]) {
        let after = "";
        for (let n = 1; n <= 7; n++) {
          const page = await (await get({ table, after, limit: "1" })).json();
          assertEquals([page.rows[0].n, page.remaining], [n, 7 - n]);
          after = page.next;
        }
        assertEquals(after, undefined);
      }
      const { next } = await (await get({ table: "shadowed", limit: "1" }))
        .json();
      // Anyone can compute the checksum, so it is no defense against injection.
      const forge = (text: string) =>
        formatCursor(["t", [["rowid", 0]]], Buffer.from(text));
      assertEquals((await get({ table: "t", after: forge("0") })).status, 200);
      for (const after of [next, forge("0 OR 1")]) {
        assertEquals((await get({ table: "t", after })).status, 400);
      }
      assertMatch(await run(["data"]), /^0: .*shadowed +7\nt +10000\+/s);
      assertMatch(await run(["data", "t"]), /\n50\n10000\+ more/);
      assertMatch(await run(["data", "t", "--key", "1"]), /^1: .*balsa sql/);
      assertMatch(await run(["data", "t", "--index", "i"]), /^1: .*balsa sql/);
    }));
});
