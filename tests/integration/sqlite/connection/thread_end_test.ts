/** What callers see when a worker thread ends, or cannot load its `setup`. */
import { assertEquals, assertRejects } from "@std/assert";
import { it } from "node:test";
import { RaftError } from "@balsa/raft";
import { type Database, openDatabase } from "@balsa/raft/sqlite";
import { moduleWith } from "../../../support/sqlite_setup.ts";
import { alone } from "../members.ts";

const CALLS: readonly ((db: Database, sql: string) => Promise<unknown>)[] = [
  (db, sql) => db.all(sql),
  (db, sql) => db.run(sql),
  (db, sql) => db.transaction((tx) => tx.all(sql), { readOnly: true }),
];

it("a thread that dies fails one call, and the next call gets a new thread", async () => {
  const setup = moduleWith(`import process from "node:process";
    export default (sql) => {
      sql.function("quit", () => process.exit(1));
    }`);
  await using db = await openDatabase(alone({ setup }));
  await db.exec("CREATE TABLE t (a)");
  for (const call of CALLS) {
    const error = await assertRejects(
      () => call(db, "SELECT quit()"),
      RaftError,
    );
    assertEquals(error.code, "storageFailed");
    await call(db, "SELECT count(*) FROM t");
  }
});

it("the error for a missing setup module names the file", async () => {
  const setup = new URL("./missing.mjs", moduleWith(""));
  const open = () => openDatabase(alone({ setup }));
  await assertRejects(open, TypeError, "missing.mjs");
});
