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
import { serve } from "./serve.ts";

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
      deepStrictEqual({ ...await insert.executeTakeFirst() }, {
        insertId: 7n,
        numInsertedOrUpdatedRows: 1n,
      });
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

await serve(callsOf);
