/** Migrations and files of applications that were written for plain SQLite. */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import {
  type DatabaseOptions,
  openDatabase,
  SqlError,
  type SqlFunctions,
} from "@balsa/raft/sqlite";
import { setupModule } from "../../../support/sqlite_setup.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { alone, assertValues, openThree } from "../members.ts";

const FAMILY = `CREATE TABLE p (id PRIMARY KEY); INSERT INTO p VALUES (1), (2);
  CREATE TABLE t (a REFERENCES p ON DELETE CASCADE); INSERT INTO t VALUES (1), (2)`;
const QUOTED = `CREATE TABLE t (a CHECK (a <> "bad"), b DEFAULT "none");
  CREATE TABLE log (a); CREATE INDEX i ON t (a) WHERE b = "none";
  CREATE VIEW v AS SELECT "view", a FROM log;
  CREATE TRIGGER g AFTER INSERT ON t BEGIN INSERT INTO log VALUES ("new"); END`;
/** Schemas that SQLite accepts, but cannot use. */
const DEFECTS = [
  "CREATE VIEW u AS SELECT * FROM gone",
  "CREATE TABLE u (a DEFAULT (gone()))",
  ...["INSERT", "UPDATE OF b", "DELETE"].flatMap((event) => [
    `CREATE TABLE u (a, b); CREATE TRIGGER g ${event} ON u BEGIN SELECT gone(); END`,
    `CREATE VIEW u AS SELECT 1 a, 2 b;
    CREATE TRIGGER g INSTEAD OF ${event} ON u BEGIN DELETE FROM gone; END`,
  ]),
  `CREATE TABLE u (a); CREATE TRIGGER g INSERT ON u BEGIN
    INSERT INTO u SELECT file FROM pragma_database_list; END`,
];

const open = (options: Partial<DatabaseOptions> = {}) =>
  openDatabase(alone({ tuning: { tickMs: 10 }, ...options }));

function setup(connection: SqlFunctions): void {
  connection.function("twice", { deterministic: true }, (a) => 2 * Number(a));
}

function fileWith(script: string): string {
  const path = `${temporaryDirectory()}/db`;
  const plain = new DatabaseSync(path, {
    enableDoubleQuotedStringLiterals: true,
  });
  setup(plain);
  plain.exec(`PRAGMA synchronous = OFF; ${script}`);
  plain.close();
  return path;
}

describe("A migration", () => {
  it("has all its commits or none on every member, and spares other writes", async () => {
    await using three = await openThree();
    await three.leader.migrate([FAMILY]);
    await three.leader.exec("CREATE TABLE other (a)");
    const script = `PRAGMA journal_mode = DELETE; DELETE FROM p WHERE id = 1;
      PRAGMA foreign_keys = OFF; BEGIN; REPLACE INTO p VALUES (2); COMMIT;
      PRAGMA foreign_keys = ON; CREATE TABLE big AS SELECT zeroblob(99999);
      VACUUM`;
    const write = () =>
      three.all.map((db) => db.run("INSERT INTO other VALUES (1)"));
    for (const db of three.all) {
      await Promise.all([
        ...write(),
        assertRejects(() => db.migrate([FAMILY, `${script}; oops`]), SqlError),
        ...write(),
      ]);
      await db.run("UPDATE t SET a = a");
    }
    for (const db of three.all) await assertValues(db, [1, 2]);
    await Promise.all(three.all.map((db) => db.migrate([FAMILY, script])));
    for (const db of three.all) {
      await assertValues(db, [2, 18], "SELECT t.a, count(*) FROM t, other");
    }
  });

  it("is refused if its BEGIN has no COMMIT", async () => {
    await using db = await open();
    const migrate = () => db.migrate([`BEGIN; ${FAMILY}`]);
    await assertRejects(migrate, SqlError, "no COMMIT");
    await assertValues(db, [], "SELECT * FROM sqlite_schema");
  });

  it("leaves no temporary object or setting to later calls", async () => {
    await using db = await open();
    await db.migrate([
      "CREATE TABLE t (a CHECK (a > 0)); CREATE TEMP TABLE kept AS SELECT 1",
      `INSERT INTO t SELECT * FROM kept; PRAGMA ignore_check_constraints = ON;
      CREATE TEMP TRIGGER g AFTER INSERT ON t BEGIN DELETE FROM t; END`,
    ]);
    for (const sql of ["INSERT INTO t VALUES (0)", "DELETE FROM kept"]) {
      await assertRejects(() => db.run(sql), SqlError);
    }
    await db.run("INSERT INTO t VALUES (2)");
    await assertValues(db, [1, 2]);
  });

  it("keeps foreign keys off for the next one, as one connection would", async () => {
    await using db = await open();
    await db.migrate([
      FAMILY,
      "PRAGMA foreign_keys = OFF; PRAGMA wal_checkpoint; VACUUM main",
      "DELETE FROM p; INSERT INTO p VALUES (1), (2)",
      "PRAGMA foreign_keys = ON",
      "DELETE FROM p WHERE id = 1",
    ]);
    await assertValues(db, [2]);
  });

  it("cannot evade a foreign key with a temporary table or an ended deferral", async () => {
    await using db = await open();
    const first =
      `${FAMILY}; CREATE TABLE r (a REFERENCES p ON DELETE RESTRICT);
      INSERT INTO r VALUES (1)`;
    for (
      const script of [
        "PRAGMA foreign_keys = OFF; CREATE TEMP TABLE t (a); INSERT INTO main.t VALUES (9)",
        "PRAGMA foreign_keys = OFF; CREATE TEMP TABLE p AS SELECT * FROM p; DELETE FROM main.p",
        "BEGIN; PRAGMA defer_foreign_keys = ON; COMMIT; REPLACE INTO p VALUES (1)",
      ]
    ) {
      const migrate = () => db.migrate([first, script]);
      await assertRejects(migrate, SqlError, "FOREIGN KEY");
      await assertValues(db, [1, 2]);
    }
  });

  it("may leave a parent table missing until a later one", async () => {
    await using db = await open();
    const scripts = [
      FAMILY,
      `ALTER TABLE p RENAME TO old; CREATE TABLE p (id PRIMARY KEY);
      INSERT INTO p SELECT * FROM old; DROP TABLE old`,
      "CREATE TABLE unrelated (a)",
      `ALTER TABLE t RENAME TO u; CREATE TABLE t (a REFERENCES p ON DELETE CASCADE);
      INSERT INTO t SELECT * FROM u; DROP TABLE u`,
    ];
    const migrate = () => db.migrate(scripts.slice(0, 3));
    await assertRejects(migrate, SqlError, "migration 2: FOREIGN KEY");
    await assertValues(db, [1], "SELECT number FROM balsa_migrations");
    await db.migrate(scripts);
    await db.run("DELETE FROM p WHERE id = 1");
    await assertValues(db, [2]);
  });

  it("is refused if it makes a table or view unusable, but not for an old one", async () => {
    await using db = await open();
    for (const script of DEFECTS) {
      const migrate = () => db.migrate([script]);
      await assertRejects(migrate, SqlError, "u would be unusable", script);
    }
    await db.exec(`CREATE VIEW old AS SELECT * FROM lost;
      CREATE TABLE used (a); CREATE VIEW v AS SELECT * FROM used`);
    const drop = () => db.migrate(["DROP TABLE used"]);
    await assertRejects(drop, SqlError, "v would be unusable");
    await db.migrate([
      "CREATE VIEW files AS SELECT * FROM pragma_database_list",
    ]);
  });
});

describe("An imported file", () => {
  it("may use the functions of setup in its schema", async () => {
    const importFrom = fileWith(
      `CREATE TABLE t (a CHECK (twice(a)), b AS (twice(a)));
      CREATE INDEX i ON t (twice(b)); INSERT INTO t VALUES (1)`,
    );
    await assertRejects(() => open({ importFrom }), RangeError, "twice");
    await using db = await open({ importFrom, setup: setupModule(setup) });
    await db.run("INSERT INTO t VALUES (2)");
    await assertValues(db, [1, 2, 2, 4]);
  });

  it("is refused if a table or view is unusable", async () => {
    const directory = temporaryDirectory();
    for (const script of DEFECTS) {
      const load = () => open({ directory, importFrom: fileWith(script) });
      await assertRejects(load, RangeError, "u would be unusable", script);
    }
  });
});

describe("Text in double quotes", () => {
  for (const origin of ["an import", "a migration"]) {
    it(`works in the schema from ${origin}`, async () => {
      const isImport = origin === "an import";
      await using db = await open(
        isImport ? { importFrom: fileWith(QUOTED) } : {},
      );
      if (!isImport) await db.migrate([QUOTED]);
      await db.run(`INSERT INTO t (a) VALUES ('good')`);
      const insert = () => db.run("INSERT INTO t (a) VALUES ('bad')");
      await assertRejects(insert, SqlError, "CHECK");
      await db.run("ALTER TABLE t RENAME TO u");
      await db.vacuum();
      const values = ["good", "none", "view", "new"];
      await assertValues(db, values, "SELECT * FROM u, v");
    });
  }

  it("is never a stand-in for an unknown column in a statement", async () => {
    await using db = await open();
    const name = '"a ""b"" `c`"';
    await db.exec(`CREATE TABLE t (id INTEGER PRIMARY KEY, ${name});
      INSERT INTO t VALUES (1, '"x"') /* " */`);
    const statements = (column: string) => [
      `SELECT ${column} FROM t WHERE id = 1`,
      `WITH w AS (SELECT ${column} FROM t) SELECT * FROM w -- "`,
      `UPDATE t SET id = 1 WHERE ${column} NOTNULL`,
      `DELETE FROM t WHERE ${column} <> '"x"'`,
    ];
    const paths = [
      (sql: string) => db.run(sql),
      (sql: string) => db.exec(sql),
      (sql: string) => db.transaction((tx) => tx.all(sql)),
    ];
    for (const run of paths) {
      for (const sql of statements(name)) await run(sql);
      for (const sql of statements('"gone"')) {
        await assertRejects(() => run(sql), SqlError, "no such column: gone");
      }
    }
    for (const sql of statements('"gone"').slice(0, 2)) {
      await assertRejects(() => db.all(sql), SqlError, "no such column: gone");
    }
    await assertValues(db, [1, '"x"']);
  });
});

describe("A write", () => {
  it("cannot store what describes a member, by any route", async () => {
    await using db = await open();
    await db.exec("CREATE TABLE t (a); CREATE TABLE cause (a)");
    for (
      const [source, column] of Object.entries({
        pragma_database_list: "file",
        "main.PRAGMA_Database_List()": "file",
        "(SELECT 1 file) RIGHT JOIN pragma_database_list USING (file)": "file",
        pragma_compile_options: "1",
        pragma_data_version: "data_version",
        pragma_cache_size: "cache_size",
        dbstat: "path",
      })
    ) {
      const select = `SELECT ${column} FROM ${source}`;
      for (
        const script of [
          `CREATE TABLE u AS ${select}`,
          `CREATE VIEW v AS ${select}; INSERT INTO t SELECT * FROM v`,
          `CREATE TRIGGER g INSERT ON cause BEGIN INSERT INTO t ${select}; END;
          INSERT INTO cause VALUES (1)`,
        ]
      ) {
        const { message } = await assertRejects(
          () => db.exec(script),
          SqlError,
        );
        assertMatch(message, /^Cannot (?:use|run PRAGMA)|^unsafe use/, script);
      }
      const migrate = () => db.migrate([`INSERT INTO t ${select}`]);
      await assertRejects(migrate, SqlError);
    }
    const alias = () => db.run("CREATE VIRTUAL TABLE s USING dbstat");
    await assertRejects(alias, SqlError, "describes one member");
    await assertValues(db, ["main"], "SELECT name FROM pragma_database_list");
  });

  it("can read only the built-in virtual tables that describe the database", async () => {
    await using db = await open();
    const names = await db.all<[string]>(
      `SELECT 'pragma_' || name FROM pragma_pragma_list
      UNION SELECT name FROM pragma_module_list`,
      [],
      { arrays: true },
    );
    const readable: string[] = [];
    await db.transaction(async (tx) => {
      readable.length = 0;
      for (const [name] of names) {
        await tx.all(`SELECT * FROM ${name}`).then(
          () => readable.push(name.replace("pragma_", "")),
          () => {},
        );
      }
    });
    const shared =
      /^(?:(?:table|index|foreign_key)_\w+|\w+_check|(?:page|freelist)_count|(?:user|schema)_version|(?:defer_)?foreign_keys|application_id|auto_vacuum|encoding|optimize|page_size|fts3tokenize|jsonb?_\w+)$/;
    assertEquals(readable.filter((it) => !shared.test(it)), []);
  });
});
