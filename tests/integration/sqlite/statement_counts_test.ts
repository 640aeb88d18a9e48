/** Tests that statements are counted by their text, which reveals no value. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { openDatabase } from "@balsa/raft/sqlite";
import { nameStatement } from "../../../src/sqlite/statement_meter.ts";
import { call, TOKEN } from "../../support/admin/cluster.ts";
import { drawFrom } from "../../support/random.ts";
import { Gate } from "../../support/sqlite_setup.ts";
import { until } from "../../support/waiting.ts";
import { alone, openThree } from "./members.ts";

const READER = "token-of-readers";
const VALUES = [
  ...["7", "-7", "+ 7", "7.5", ".5", "7.", "7e+7", "7.7E-7", "0x7F", "7_000"],
  ...["''", "'secret'", "'it''s'", "'a\n--b'", "'/*'", `'"'`, "'?, ?'", "'😀'"],
  ...["x'7F'", "X''", "TRUE", "false", "?", "?7", ":a7", "@a", "$a"],
];
const GAPS = ["", " ", "\n\t", " /* it's secret */ ", ' -- "secret\n'];

async function listCalls(app, headers?) {
  const { calls } = (await call(app, "GET /calls", undefined, headers)).json;
  return Object.fromEntries(
    calls.map(({ calls, errors, name, rows }) => [name, [calls, errors, rows]]),
  );
}

describe("The name of a statement", () => {
  it("is the same for any values, comments and lengths of lists", () => {
    for (let seed = 1; seed <= 500; seed++) {
      const draw = drawFrom(seed);
      const pick = (from) => from[draw(from.length)];
      const several = (make) =>
        Array.from({ length: 1 + draw(9) }, make).join();
      const value = () => pick(GAPS) + pick(VALUES) + pick(GAPS);
      const list = () => `(${several(value)})`;
      const query = `SELECT x1, "a 1", trueish FROM t2 WHERE max IN ${list()}`;
      assertEquals(
        nameStatement(`${query} AND b = ${value()}`),
        'SELECT x1, "a 1", trueish FROM t2 WHERE max IN (?) AND b = ?',
        query,
      );
      const insert = `INSERT INTO t VALUES ${several(list)}`;
      assertEquals(nameStatement(insert), "INSERT INTO t VALUES (?)", insert);
    }
  });

  it("is the same for any number of rows with NULLs or expressions", () => {
    for (const row of ["(null, ?)", "(?, NULL, ? + ?)", "(?)"]) {
      for (const count of [1, 2, 3, 1e4]) {
        const rows = Array(count).fill(row.replaceAll("?", "7")).join(", ");
        assertEquals(
          nameStatement(`INSERT INTO t VALUES ${rows} RETURNING id`),
          `INSERT INTO t VALUES ${row} RETURNING id`,
        );
      }
    }
  });

  it("is short, and keeps both ends", () => {
    const name = nameStatement(`SELECT ${"a, ".repeat(1e5)}b FROM t WHERE c`);
    assertEquals(name.length, 500);
    assert(name.startsWith("SELECT a") && name.endsWith("FROM t WHERE c"));
    const long = `SELECT a IN (${"1, ".repeat(1e5)}'${"''".repeat(1e5)}')`;
    assertEquals(nameStatement(long), "SELECT a IN (?)");
  });
});

describe("The counts of statements", () => {
  it("cover every way to run one, and show its text only to operators", async () => {
    await using three = await openThree();
    const { all, follower, leader } = three;
    const options = { token: TOKEN, readToken: READER };
    const apps = all.map(({ group }) => adminApp(group, options));
    const open = adminApp(leader.group, { token: TOKEN, anonymous: "read" });
    await leader.migrate(["CREATE TABLE t (id INTEGER PRIMARY KEY, a)"]);
    await leader.run("INSERT INTO t VALUES (1, 'secret')");
    await follower.run("INSERT INTO t VALUES (2, ?), (3, 4)", ["secret"]);
    await assertRejects(() => leader.run("INSERT INTO t VALUES (1, 2)"));
    await leader.transaction((tx) => tx.run("UPDATE t SET a = 'secret'"));
    await leader.exec(`CREATE TABLE u (a DEFAULT "secret")`);
    for (const db of all) {
      await db.get("SELECT a FROM t WHERE id = 1");
      await db.all("SELECT a FROM t -- secret");
    }
    for (const value of ['"secret"', "'O'secret'", "secret"]) {
      await assertRejects(() =>
        leader.all(`SELECT * FROM t WHERE a = ${value}`)
      );
    }
    for (const app of apps) {
      assertEquals(await listCalls(app), {
        "INSERT INTO t VALUES (?)": [3, 1, 3],
        "UPDATE t SET a = ?": [1, 0, 3],
        "CREATE …": [1, 0, 0],
        "SELECT a FROM t WHERE id = ?": [3, 0, 3],
        "SELECT a FROM t": [3, 0, 9],
        "(invalid statement)": [3, 3, 0],
      });
      const expected = { "(all statements)": [14, 4, 18] };
      const headers = { authorization: `Bearer ${READER}` };
      assertEquals(await listCalls(app, headers), expected);
      assertEquals(await listCalls(open, {}), expected);
      const { text } = await call(app, "GET /metrics");
      assert(text.includes('calls_total{kind="sql",name="(all statements)"}'));
      assert(!/SELECT|INSERT|secret/.test(text));
    }
  });

  it("name a statement that never ends, and not those behind it", async () => {
    const gate = new Gate();
    const limits = { timeoutMs: 2_000 };
    await using db = await openDatabase(alone({ setup: gate.setup, limits }));
    const app = adminApp(db.group, { token: TOKEN });
    const giveUp = new AbortController();
    const wait = { signal: giveUp.signal, timeoutMs: 60_000 };
    await db.all("SELECT thread()", [], wait);
    const calls = ["SELECT hold('a')", "SELECT abs(1)"]
      .map((sql) => assertRejects(() => db.all(sql, [], wait)));
    await gate.reached("a");
    giveUp.abort();
    await Promise.all(calls);
    await until(async () => "SELECT hold(?)" in await listCalls(app));
    const { json } = await call(app, "GET /calls");
    gate.open("a");
    assertEquals(
      json.calls.filter(({ errors }) => errors > 0)
        .map(({ limitUsed, name }) => [name, limitUsed]),
      [["SELECT hold(?)", 1]],
    );
  });
});
