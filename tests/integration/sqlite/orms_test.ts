/** Tests the adapters for Drizzle and Kysely, and their migrations. */
import { assertEquals, assertRejects } from "@std/assert";
import { DatabaseSync } from "node:sqlite";
import { describe, it } from "node:test";
import {
  connectDrizzle,
  createKyselyDialect,
  openDatabase,
  SqlError,
  type Transaction,
} from "@balsa/raft/sqlite";
import { TransactionRollbackError } from "drizzle-orm/errors";
import { integer, sqliteTable } from "drizzle-orm/sqlite-core";
import { drizzle } from "drizzle-orm/sqlite-proxy";
import * as kysely from "kysely";
import { type Migration, Migrator } from "kysely/migration";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { alone, assertValues, openThree } from "./members.ts";

const t = sqliteTable("t", { a: integer().notNull() });
const FAMILY = `CREATE TABLE p (id PRIMARY KEY); INSERT INTO p VALUES (1);
  CREATE TABLE t (a REFERENCES p ON DELETE CASCADE); INSERT INTO t VALUES (1)`;
const ROW = "INSERT INTO t VALUES (1)";
const REBUILD = [
  "CREATE TABLE q (id PRIMARY KEY)",
  "INSERT INTO q SELECT * FROM p",
  "DROP TABLE p",
  "ALTER TABLE q RENAME TO p",
];

describe("Drizzle", () => {
  const file = (folderMillis: number, ...sql: string[]) => ({
    folderMillis,
    hash: "h",
    sql,
  });

  it("keeps the child rows of a table that a batch rebuilds", async () => {
    await using db = await openDatabase(alone());
    await db.exec(FAMILY);
    const orm = connectDrizzle(db, drizzle);
    await orm.batch([orm.run(ROW), ...REBUILD.map((sql) => orm.run(sql))]);
    await assertValues(db, [1, 1]);
  });

  it("returns results as its other drivers do", async () => {
    await using db = await openDatabase(alone());
    await db.exec("CREATE TABLE t (a)");
    const orm = connectDrizzle(
      db,
      (...driver) => drizzle(...driver, { schema: { t } }),
    );
    assertEquals(await orm.query.t.findFirst(), undefined);
    assertEquals<unknown>(await orm.run(ROW), {
      changes: 1,
      lastInsertRowid: 1,
    });
    assertEquals(await orm.all("SELECT a FROM t"), [{ a: 1 }]);
    assertEquals(await orm.transaction((tx) => tx.get("SELECT a FROM t")), {
      a: 1,
    });
  });

  it("rolls back only the statements of the transaction's handle", async () => {
    await using db = await openDatabase(alone());
    await db.exec("CREATE TABLE t (a)");
    const orm = connectDrizzle(db, drizzle);
    let other: Promise<unknown> | undefined;
    await assertRejects(() =>
      orm.transaction(async (tx) => {
        await tx.run(ROW);
        await assertRejects(() => tx.run("commit").execute());
        other = orm.transaction((tx) => tx.insert(t).values({ a: 2 }));
        tx.rollback();
      }), TransactionRollbackError);
    await other;
    await assertValues(db, [2]);
  });

  it("rolls back a callback that was written for a synchronous driver", async () => {
    await using db = await openDatabase(alone());
    await db.exec(FAMILY);
    const orm = connectDrizzle(db, drizzle);
    // @ts-expect-error: Only TypeScript users get this warning.
    const outcome = orm.transaction((tx) => {
      Promise.allSettled([1, 2].map((a) => tx.insert(t).values({ a }).run()));
    });
    await assertRejects(() => outcome, TypeError, "Make it async");
    await assertValues(db, [1]);
  });

  it("explains a schema that has no migration history", async () => {
    await using db = await openDatabase(alone());
    await db.exec(FAMILY);
    await assertRejects(
      () => db.migrate([file(10, FAMILY)]),
      SqlError,
      "recorded in __drizzle_migrations",
    );
  });

  it("applies only the new migrations of an imported database, once", async () => {
    const importFrom = `${temporaryDirectory()}/app.db`;
    const plain = new DatabaseSync(importFrom);
    plain.exec(`${FAMILY};
      CREATE TABLE __drizzle_migrations (id SERIAL PRIMARY KEY, hash, created_at);
      INSERT INTO __drizzle_migrations VALUES (NULL, 'h', 10)`);
    plain.close();
    await using three = await openThree({ importFrom });
    const files = [
      file(10, FAMILY),
      file(
        30,
        "PRAGMA foreign_keys=OFF;",
        ...REBUILD,
        "PRAGMA foreign_keys=ON;",
      ),
      file(20, ROW), // Generated earlier, on another branch.
    ];
    await Promise.all(three.all.map((db) => db.migrate(files)));
    await three.leader.migrate(files.slice(0, 1));
    await assertValues(three.follower, [1, 1]);
    const times = "SELECT created_at FROM __drizzle_migrations";
    await assertValues(three.follower, [10, 30, 20], times);
  });

  it("refuses a migration that a merge has put before an applied one", async () => {
    await using db = await openDatabase(alone());
    const [first, merged, last] = [
      file(10, FAMILY),
      file(20, ROW),
      file(30, ROW),
    ];
    await db.migrate([first, last]);
    for (const files of [[first, merged, last], [merged, first, last]]) {
      await assertRejects(() => db.migrate(files), RangeError, "never applied");
    }
    await db.migrate([first, last, merged]);
    await db.migrate([file(5, FAMILY), merged]);
    await assertValues(db, [1, 1, 1]);
  });

  it("continues after squashed migrations, and refuses equal timestamps", async () => {
    await using db = await openDatabase(alone());
    await db.migrate([file(10, FAMILY)]);
    await db.migrate([file(5, FAMILY), file(20, ROW)]);
    await assertRejects(
      () => db.migrate([file(30, ROW), file(30, ROW)]),
      RangeError,
    );
    await assertValues(db, [1, 1]);
  });
});

describe("Kysely", () => {
  const connect = (db: Transaction) =>
    new kysely.Kysely<{ t: { a: number } }>({
      dialect: createKyselyDialect(db, kysely),
    });

  async function migrate(
    db: Transaction,
    statements: string[],
    disableTransactions = false,
  ) {
    const first: Migration = {
      async up(orm) {
        for (const it of statements) await kysely.sql.raw(it).execute(orm);
      },
    };
    const provider = { getMigrations: () => Promise.resolve({ first }) };
    const migrator = new Migrator({
      db: connect(db),
      provider,
      disableTransactions,
    });
    const { error } = await migrator.migrateToLatest();
    if (error !== undefined) throw error;
  }

  it("rolls back to a savepoint repeatedly, and commits open ones", async () => {
    await using db = await openDatabase(alone());
    await db.exec("CREATE TABLE t (a)");
    await assertRejects(() => kysely.sql`begin`.execute(connect(db)), SqlError);
    const tx = await connect(db).startTransaction().execute();
    const add = (a: number) => tx.insertInto("t").values({ a }).execute();
    await add(1);
    const outer = await tx.savepoint("outer").execute();
    for (const a of [2, 3]) {
      await add(a);
      const inner = await outer.savepoint("inner").execute();
      await add(a);
      await inner.rollbackToSavepoint("outer").execute();
      await assertRejects(
        () => inner.releaseSavepoint("inner").execute(),
        SqlError,
      );
    }
    await add(4);
    await tx.commit().execute();
    await assertValues(db, [1, 4]);
  });

  it("migrates once on three members, even without transactions", async () => {
    await using three = await openThree();
    await three.leader.exec(FAMILY);
    await Promise.all(three.all.map((db) => migrate(db, [ROW], true)));
    await assertValues(three.follower, [1, 1]);
  });

  it("adds no log entry for a read-only transaction, and refuses its writes", async () => {
    await using db = await openDatabase(alone());
    await db.exec(FAMILY);
    const readOnly = connect(db).transaction().setAccessMode("read only");
    const { commitIndex } = db.group.status();
    const rows = await readOnly.execute((tx) =>
      tx.selectFrom("t").select("a").execute()
    );
    assertEquals(rows, [{ a: 1 }]);
    const write = () => readOnly.execute((tx) => tx.deleteFrom("t").execute());
    await assertRejects(write, SqlError);
    assertEquals(db.group.status().commitIndex, commitIndex);
    await connect(db).transaction().setAccessMode("read write")
      .execute((tx) => tx.insertInto("t").values({ a: 1 }).execute());
    await assertValues(db, [1, 1]);
  });

  it("ends a transaction that SQLite has rolled back, but no other", async () => {
    await using db = await openDatabase(alone());
    await db.exec("CREATE TABLE t (a UNIQUE)");
    const outer = await connect(db).startTransaction().execute();
    const tx = await outer.savepoint("inner").execute();
    const add = (a: number) => tx.insertInto("t").values({ a });
    await add(1).execute();
    await assertRejects(() => add(1).execute(), SqlError, "UNIQUE");
    await add(2).execute();
    await assertRejects(
      () => add(2).orRollback().execute(),
      SqlError,
      "UNIQUE",
    );
    await db.run("INSERT INTO t VALUES (3)");
    await assertRejects(() => add(4).execute(), kysely.AbortedTransactionError);
    await assertValues(db, [3]);
  });

  it("rebuilds a parent table only in a transaction that can start over", async () => {
    await using db = await openDatabase(alone());
    await db.exec(FAMILY);
    await assertRejects(() => migrate(db, REBUILD), SqlError, "foreignKeys");
    await db.transaction((tx) => migrate(tx, REBUILD));
    await assertValues(db, [1]);
  });

  it("commits no statement that outlives its failed transaction", async () => {
    await using db = await openDatabase(alone());
    await db.exec("CREATE TABLE t (a UNIQUE)");
    const ended = Promise.withResolvers<void>();
    let inserts: Promise<unknown>[] = [];
    await assertRejects(
      () =>
        connect(db).transaction().execute((tx) => {
          const add = (a: number) => tx.insertInto("t").values({ a }).execute();
          inserts = [
            ...[1, 1, 2, 3, 4, 5].map(add),
            ended.promise.then(() => add(6)),
          ];
          return Promise.all(inserts);
        }),
      SqlError,
      "UNIQUE",
    );
    ended.resolve();
    await Promise.allSettled(inserts);
    await assertValues(db, []);
  });
});
