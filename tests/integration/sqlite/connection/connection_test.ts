import { after, before, describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import {
  type Database,
  openDatabase,
  SqlError,
  type Transaction,
} from "../../../../src/sqlite/mod.ts";
import { MemoryNetwork } from "../../../../src/testing/mod.ts";
import { assertMentions } from "../../../support/messages.ts";
import { setupModule } from "../../../support/sqlite_setup.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

describe("The shared connections of a database", () => {
  let db: Database;
  before(async () => {
    db = await openDatabase({
      id: 1,
      members: ["one:1"],
      directory: temporaryDirectory(),
      transport: new MemoryNetwork().transport(),
      setup: setupModule((connection) => {
        connection.function("kind", (value) => typeof value);
        connection.function("huge", () => 2n ** 70n);
        connection.aggregate("kinds", {
          start: "",
          step: (all, value) => `${all}${typeof value},`,
        });
      }),
    });
    await db.exec(`CREATE TABLE parent (id INTEGER PRIMARY KEY);
      CREATE TABLE child (id REFERENCES parent)`);
  });
  after(() => db.close());

  it("pass large integers to functions, and reject out-of-range results", async () => {
    assertEquals(
      await db.get("SELECT kind(1) a, kind(?1) b, kinds(?1) c", [2n ** 60n]),
      { a: "number", b: "bigint", c: "bigint," },
    );
    await assertRejects(() => db.get("SELECT huge()"), RangeError, "64 bits");
  });

  it("do not reveal the rowid of an earlier call", async () => {
    const child = "INSERT INTO child VALUES (last_insert_rowid())";
    await db.batch([["INSERT INTO parent VALUES (7)"], [child]]);
    await assertRejects(() => db.run(child), SqlError, "RETURNING");
    assertEquals(await db.all("SELECT id FROM child"), [{ id: 7 }]);
  });

  it("check foreign keys that were temporarily deferred", async () => {
    const script = `PRAGMA defer_foreign_keys = ON;
      INSERT INTO child VALUES (99);
      PRAGMA defer_foreign_keys = OFF`;
    await assertRejects(() => db.exec(script), SqlError, "FOREIGN KEY");
  });

  it("keep child rows when a script rebuilds their parent table", async () => {
    await db.exec(`CREATE TABLE a (id INTEGER PRIMARY KEY);
      CREATE TABLE b (id REFERENCES a ON DELETE CASCADE);
      INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)`);
    const rebuild = `CREATE TABLE new (id INTEGER PRIMARY KEY);
      INSERT INTO new SELECT * FROM a; DROP TABLE a; ALTER TABLE new RENAME TO a`;
    await db.exec(rebuild);
    await db.transaction((tx) => tx.transaction((it) => it.exec(rebuild)));
    await assertRejects(
      () => db.transaction((tx) => tx.exec(rebuild), { retry: false }),
      SqlError,
      "foreignKeys",
    );
    assertEquals(await db.all("SELECT id FROM b"), [{ id: 1 }]);
  });

  it("stop a query at the first row for get, but finish a write", async () => {
    const select = "SELECT iif(key, huge(), value) a FROM json_each('[1, 2]')";
    await assertRejects(() => db.all(select), RangeError);
    assertEquals(await db.get(select), { a: 1 });
    await db.transaction(async (tx) => {
      assertEquals(await tx.get(select), { a: 1 });
      await tx.run("CREATE TABLE three (a)");
      await tx.get("INSERT INTO three VALUES (1), (2), (3) RETURNING a");
    });
    assertEquals(await db.get("SELECT count(*) n FROM three"), { n: 3 });
  });

  it("name the caller in the stack of an error", async () => {
    const methods = ["run", "all", "get", "exec"] as const;
    async function faultyCaller(
      handle: Transaction,
      method: (typeof methods)[number],
    ) {
      await handle[method]("SELEC 1");
    }
    for (const method of methods) {
      for (
        const call of [
          () => faultyCaller(db, method),
          () => db.transaction((tx) => faultyCaller(tx, method)),
        ]
      ) {
        const { stack = "" } = await assertRejects(call, SqlError);
        assertMentions(stack, "faultyCaller", "syntax error");
      }
    }
  });

  it("refuse a migration that leaves a foreign key without its parent table", async () => {
    const migrations = [
      "CREATE TABLE u (id PRIMARY KEY); CREATE TABLE o (id REFERENCES u)",
      "ALTER TABLE u RENAME TO old; CREATE TABLE u (id); DROP TABLE old",
    ];
    await assertRejects(
      () => db.migrate(migrations),
      SqlError,
      "o would be unusable: no such table: main.old",
    );
  });

  it("report a modified full-text index as intact", async () => {
    await db.run("CREATE VIRTUAL TABLE words USING fts5 (body)");
    for (const word of ["one", "two", "three"]) {
      await db.run("INSERT INTO words VALUES (?)", [word]);
      assertEquals(
        Object.values({ ...await db.get("PRAGMA integrity_check") }),
        ["ok"],
      );
      assertEquals(await db.all("SELECT * FROM words(?)", [word]), [{
        body: word,
      }]);
    }
  });
});
