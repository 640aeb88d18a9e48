/** Tests migrations and imports. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as fc from "fast-check";
import { Buffer } from "node:buffer";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import { openDatabase, SqlError } from "@balsa/raft/sqlite";
import { present } from "../../support/present.ts";
import { setupModule } from "../../support/sqlite_setup.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { alone, assertValues, openThree } from "./members.ts";

const TABLE = "CREATE TABLE t (a)";
const ROW = "INSERT INTO t VALUES (1)";

describe("migrate", () => {
  it("applies each script once when all members call it", async () => {
    await using three = await openThree();
    await Promise.all(three.all.map((db) => db.migrate([TABLE, ROW])));
    await assertValues(three.follower, [1]);
  });

  it("accepts a shorter list and new comments, but rejects an edited script", async () => {
    await using db = await openDatabase(alone());
    await db.migrate([TABLE, ROW]);
    await db.migrate([`-- A comment\r\n${TABLE};`]);
    await assertRejects(
      () => db.migrate([TABLE, `${ROW}, (2)`, ROW]),
      RangeError,
      "migration 2 differs",
    );
    await assertValues(db, [1]);
  });

  it("accepts any checkout of a script on any member, but no edit of its text", async () => {
    await using three = await openThree();
    const checkout = fc.tuple(fc.boolean(), fc.boolean())
      .map(([hasBom, isCrlf]) => (script: string) =>
        (hasBom ? "\ufeff" : "") +
        (isCrlf ? script.replaceAll("\n", "\r\n") : script)
      );
    const insert = (text: string) =>
      `-- A row\nINSERT INTO t\nVALUES ('${text}');\n`;
    const applied = [TABLE];
    await fc.assert(
      fc.property(
        fc.string({ unit: fc.constantFrom("\n", " ", "a", ";", "--") }),
        fc.array(checkout, { minLength: 3, maxLength: 3 }),
        fc.constantFrom("\n", " ", "\r", "\ufeff"),
        async (line, checkouts, edit) => {
          const text = `a\n${line}`;
          const edited = [...applied, insert(text + edit)];
          applied.push(insert(text));
          await Promise.all(three.all.map(async (db, at) => {
            const checkOut = present(checkouts[at]);
            await db.migrate(applied.map(checkOut));
            await assertRejects(
              () => db.migrate(edited.map(checkOut)),
              RangeError,
              `migration ${applied.length} differs`,
            );
          }));
        },
      ),
      { numRuns: 12, seed: 1, endOnFailure: true },
    );
    const [rows, ...others] = await Promise.all(
      three.all.map((db) => db.all("SELECT a FROM t")),
    );
    assertEquals(rows?.length, 12);
    assertEquals(others, [rows, rows]);
  });

  it("runs and records a script as given, as earlier releases did", async () => {
    await using db = await openDatabase(alone());
    const script = `\ufeff${TABLE};\r\nINSERT INTO t VALUES ('a\r\nb')`;
    await db.migrate([script]);
    await db.migrate([script.slice(1).replaceAll("\r", "")]);
    assertEquals(await db.all("SELECT a FROM t"), [{ a: "a\r\nb" }]);
    assertEquals(await db.all("SELECT hex(sql) AS hex FROM balsa_migrations"), [
      { hex: Buffer.from(script).toString("hex").toUpperCase() },
    ]);
  });

  it("rolls back only the failed script, which can be corrected", async () => {
    await using db = await openDatabase(alone());
    await assertRejects(
      () => db.migrate([TABLE, `${ROW}; ${TABLE}`]),
      SqlError,
      "migration 2",
    );
    await assertValues(db, []);
    await db.migrate([TABLE, ROW]);
    await assertValues(db, [1]);
  });

  it("keeps a rebuilt table's child rows, and checks their foreign keys", async () => {
    await using db = await openDatabase(alone());
    const rebuild = (condition: string) =>
      db.migrate([
        `CREATE TABLE p (id PRIMARY KEY); INSERT INTO p VALUES (1);
      CREATE TABLE t (a REFERENCES p ON DELETE CASCADE); ${ROW}`,
        `PRAGMA foreign_keys=OFF; CREATE TABLE q (id PRIMARY KEY);
      INSERT INTO q SELECT * FROM p WHERE ${condition};
      DROP TABLE p; ALTER TABLE q RENAME TO p; PRAGMA foreign_keys=ON`,
      ]);
    await assertRejects(() => rebuild("false"), SqlError, "FOREIGN KEY");
    await rebuild("true");
    await assertValues(db, [1]);
    await db.run("DELETE FROM p");
    await assertValues(db, []);
  });

  it("cascades after PRAGMA foreign_keys = ON, which exec refuses", async () => {
    await using db = await openDatabase(alone());
    const schema =
      `CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE other (a);
      CREATE TABLE t (a REFERENCES p ON DELETE CASCADE);
      INSERT INTO p VALUES (1); ${ROW}`;
    const script = `PRAGMA foreign_keys = OFF; PRAGMA foreign_keys = ON;
      DROP TABLE other; DELETE FROM p; INSERT INTO p DEFAULT VALUES`;
    await db.migrate([schema]);
    await assertRejects(
      () => db.exec(script),
      SqlError,
      "not cascade",
    );
    await db.migrate([schema, script]);
    await assertValues(db, []);
  });

  it("tolerates the broken keys of an imported file, but adds none", async () => {
    const importFrom = fileWith(`foreign_keys = OFF;
      CREATE TABLE p (a); CREATE TABLE mismatched (a REFERENCES p (a));
      CREATE TABLE orphans (a REFERENCES gone); INSERT INTO orphans VALUES (1)`);
    await using db = await openDatabase(alone({ importFrom }));
    const off = "PRAGMA foreign_keys = OFF;";
    await db.migrate([
      "DROP TABLE t",
      `${off} ALTER TABLE orphans RENAME TO t`,
    ]);
    await assertRejects(() => db.exec(off + ROW), SqlError, "no parent");
    await assertValues(db, [1]);
  });
});

/** Returns a database file as a crash would leave it. */
function fileWith(pragma: string, suffixes = [""]): string {
  const path = `${temporaryDirectory()}/db`;
  const plain = new DatabaseSync(`${path}.live`);
  plain.exec(`PRAGMA ${pragma}; ${TABLE}; ${ROW}`);
  for (const end of suffixes) copyFileSync(`${path}.live${end}`, path + end);
  plain.close();
  return path;
}

describe("importFrom", () => {
  for (
    const pragma of [
      "page_size = 1024",
      "page_size = 65536",
      "auto_vacuum = FULL",
    ]
  ) {
    it(`gives all members a writable database with ${pragma}`, async () => {
      await using three = await openThree({ importFrom: fileWith(pragma) });
      for (const db of three.all) {
        await db.run("INSERT INTO t VALUES (2), (randomblob(70000))");
        await db.run("DELETE FROM t WHERE a > 2");
        await db.vacuum();
      }
      for (const db of three.all) await assertValues(db, [1, 2, 2, 2]);
    });
  }

  it("includes a hot WAL, leaves the source alone, and imports once", async () => {
    const importFrom = fileWith("journal_mode = WAL", ["", "-wal"]);
    const before = readFileSync(importFrom);
    const directory = temporaryDirectory();
    for (const expected of [[1], [1, 1]]) {
      await using db = await openDatabase(alone({ directory, importFrom }));
      await assertValues(db, expected);
      await db.run(ROW);
    }
    assert(before.equals(readFileSync(importFrom)));
  });

  it("refuses a missing or empty file, another format, and a group with data", async () => {
    const directory = temporaryDirectory();
    const refuses = (importFrom: string, why: string) =>
      assertRejects(
        () => openDatabase(alone({ directory, importFrom })),
        RangeError,
        why,
      );
    const path = `${temporaryDirectory()}/text`;
    await refuses(path, `${path}": The file does not exist`);
    await refuses(fileWith("journal_mode = WAL"), "without its -wal file");
    writeFileSync(path, TABLE.repeat(100));
    await refuses(path, "not a database");
    {
      await using db = await openDatabase(alone({ directory }));
      assertEquals(await db.all("SELECT * FROM sqlite_schema"), []);
      await db.exec(TABLE);
    }
    await refuses(fileWith("user_version = 1"), "already has a database");
  });
});

describe("A call with foreign keys off", () => {
  it("does not let an old orphan hide a new one", async () => {
    const importFrom = fileWith(`foreign_keys = OFF;
      CREATE TABLE p (a, b, PRIMARY KEY (b, a)); INSERT INTO p VALUES (1, 2);
      CREATE TABLE c (b PRIMARY KEY, a, FOREIGN KEY (b, a) REFERENCES P) WITHOUT ROWID;
      INSERT INTO c VALUES (2, 1), (3, 4)`);
    await using db = await openDatabase(alone({ importFrom }));
    for (
      const loss of [
        "DROP TABLE p",
        "DELETE FROM p",
        "ALTER TABLE p RENAME TO q; DELETE FROM q",
      ]
    ) {
      const script = `DELETE FROM c WHERE b = 3; ${loss}`;
      await assertRejects(
        () => db.exec(script, { foreignKeys: false }),
        SqlError,
        "no parent",
      );
    }
    await db.exec("INSERT INTO p VALUES (5, 6); INSERT INTO c VALUES (6, 5)", {
      foreignKeys: false,
    });
  });

  it("looks for orphans only in the tables that a call can affect", async () => {
    const setup = setupModule((it, reads) => {
      it.function("spy", { deterministic: true }, () => (reads.count++, null));
      it.function("reads", () => reads.count);
    }, { count: 0 });
    await using db = await openDatabase(alone({ setup }));
    const countReads = async () =>
      Number((await db.run("SELECT reads() AS count")).rows[0]?.["count"]);
    await db.exec(`${TABLE}; CREATE TABLE p (a); CREATE UNIQUE INDEX i ON p (a);
      CREATE TABLE big (a, b AS (spy()) REFERENCES p (a)); INSERT INTO big VALUES (1)`);
    const off = "PRAGMA foreign_keys = OFF;";
    const readCount = await countReads();
    assert(readCount > 0);
    await db.migrate([off + ROW, `PRAGMA defer_foreign_keys = ON; ${ROW}`]);
    assertEquals(await countReads(), readCount);
    await assertRejects(
      () => db.exec(`${off} DROP INDEX i`),
      SqlError,
      "unique key",
    );
  });

  it("starts over with the keys off even if the callback catches the refusal", async () => {
    await using db = await openDatabase(alone());
    await db.exec(`CREATE TABLE p (a PRIMARY KEY); INSERT INTO p VALUES (1);
      CREATE TABLE t (a REFERENCES p ON DELETE CASCADE); ${ROW}`);
    await db.transaction((tx) =>
      Promise.allSettled([
        tx.run("PRAGMA foreign_keys = OFF"),
        tx.run("REPLACE INTO p VALUES (1)"),
      ])
    );
    await assertValues(db, [1]);
  });
});
