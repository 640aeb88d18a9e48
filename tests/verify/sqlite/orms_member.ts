/** The program of `orms_test.ts`. Its assertions run on the member's runtime. */
import { deepStrictEqual, rejects } from "node:assert";
import {
  connectDrizzle,
  createKyselyDialect,
  type Database,
} from "@balsa/raft/sqlite";
import { eq, TransactionRollbackError } from "drizzle-orm";
import { integer, sqliteTable } from "drizzle-orm/sqlite-core";
import { drizzle as proxy } from "drizzle-orm/sqlite-proxy";
import * as k from "kysely";
import { type Migration, Migrator } from "kysely/migration";
import { serve } from "../../support/e2e/sqlite/serve.ts";

export type Calls = ReturnType<typeof callsOf>;

const t = sqliteTable("t", { n: integer().notNull() });
const first: Migration = {
  up: ({ schema }) =>
    schema.createTable("t").addColumn("n", "integer", (n) => n.primaryKey())
      .execute(),
};

function callsOf(db: Database) {
  const drizzle = connectDrizzle(db, proxy);
  const kysely = new k.Kysely<{ t: { n: number } }>({
    dialect: createKyselyDialect(db, k),
  });
  const paused = Promise.withResolvers<void>();
  const resumed = Promise.withResolvers<void>();
  return {
    ...createImportCalls(db),
    /** Returns the number of migrations that this member has applied. */
    async runMigrator() {
      const provider = { getMigrations: () => Promise.resolve({ first }) };
      const migrator = new Migrator({ db: kysely, provider });
      const { error, results } = await migrator.migrateToLatest();
      if (error !== undefined) throw error;
      return results?.length;
    },
    countDrizzle: () =>
      drizzle.transaction(async (tx) => {
        const { n } = await tx.select().from(t).get() ?? tx.rollback();
        await tx.update(t).set({ n: n + 1 });
        return n;
      }),
    countKysely: (pauses = false) =>
      kysely.transaction().execute(async (tx) => {
        const { n } = await tx.selectFrom("t").select("n")
          .executeTakeFirstOrThrow();
        if (pauses) {
          paused.resolve();
          await resumed.promise;
        }
        await tx.updateTable("t").set({ n: n + 1 }).execute();
        return n;
      }),
    untilPaused: () => paused.promise,
    resume: () => resumed.resolve(),
    async checkDrizzle() {
      const add = (n: number) => drizzle.insert(t).values({ n }).returning();
      deepStrictEqual(await add(1).get(), { n: 1 });
      deepStrictEqual(await drizzle.batch([add(2)]), [[{ n: 2 }]]);
      await rejects(drizzle.batch([add(3), add(1)]), { errcode: 1555 });
      await drizzle.transaction(async (tx) => {
        await tx.delete(t).where(eq(t.n, 1));
        const nested = tx.transaction(async (tx) => {
          await tx.delete(t);
          tx.rollback();
        });
        await rejects(nested, TransactionRollbackError);
      });
      const cte = drizzle.with(drizzle.$with("w").as(drizzle.select().from(t)));
      deepStrictEqual(await cte.delete(t).returning(), [{ n: 2 }]);
      deepStrictEqual(await drizzle.select().from(t).get(), undefined);
    },
    async checkKysely() {
      const insert = kysely.insertInto("t").values({ n: 7 });
      deepStrictEqual(
        { ...await insert.executeTakeFirst() },
        { insertId: 7n, numInsertedOrUpdatedRows: 1n },
      );
      const failing = kysely.transaction().execute(async (tx) => {
        await tx.insertInto("t").values({ n: 8 }).execute();
        await tx.executeQuery(insert);
      });
      await rejects(failing, { errcode: 1555 });
      const deleted = await kysely.deleteFrom("t").returning("n").execute();
      deepStrictEqual(deleted, [{ n: 7 }]);
    },
  };
}

/** The checks for an imported file that has an orphan row. */
function createImportCalls(db: Database) {
  const drizzle = connectDrizzle(db, proxy);
  return {
    migrateImport: () =>
      db.migrate(
        ["CREATE TABLE t (n)", "DROP TABLE unrelated"].map((
          sql,
          folderMillis,
        ) => ({ sql: [sql], folderMillis, hash: "" })),
      ),
    async checkForeignKeys() {
      await db.exec(
        "INSERT INTO users VALUES (1); INSERT INTO sessions VALUES (1)",
      );
      await drizzle.batch([
        drizzle.run("CREATE TABLE new (id INTEGER PRIMARY KEY)"),
        drizzle.run("INSERT INTO new SELECT * FROM users"),
        drizzle.run("DROP TABLE users"),
        drizzle.run("ALTER TABLE new RENAME TO users"),
      ]);
      deepStrictEqual(await db.all("SELECT * FROM sessions"), [
        { user: 9 },
        { user: 1 },
      ]);
      await db.migrate(["PRAGMA foreign_keys = ON; DELETE FROM users"]);
      deepStrictEqual(await db.all("SELECT * FROM sessions"), [{ user: 9 }]);
      await db.run("DROP TABLE balsa_migrations");
    },
    async checkQueries() {
      const failsLater = "SELECT 1 n UNION ALL SELECT json('x')";
      deepStrictEqual(await db.get(failsLater), { n: 1 });
      for (const method of ["run", "all"] as const) {
        const app = {
          async faultyCaller() {
            await db[method]("SELEC 1");
          },
        };
        await rejects(app.faultyCaller(), { stack: /faultyCaller/ });
      }
    },
    async checkInheritedContext() {
      const kysely = new k.Kysely({ dialect: createKyselyDialect(db, k) });
      const insert = "INSERT INTO t VALUES (2)";
      const jobs = Promise.withResolvers();
      await rejects(
        drizzle.transaction(async (tx) => {
          await tx.insert(t).values({ n: 1 });
          jobs.resolve(Promise.all([
            db.transaction((it) => it.run(insert)),
            drizzle.transaction((it) => it.run(insert)),
            kysely.transaction().execute((it) => k.sql.raw(insert).execute(it)),
          ]));
          tx.rollback();
        }),
        TransactionRollbackError,
      );
      await jobs.promise;
      deepStrictEqual(
        await drizzle.delete(t).returning(),
        Array(3).fill({ n: 2 }),
      );
    },
  };
}

await serve(callsOf);
