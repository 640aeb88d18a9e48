/** Tests that a purge erases deleted rows from the files of a database. */
import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { openDatabase } from "@balsa/raft/sqlite";
import { MemoryNetwork } from "@balsa/raft/testing";
import { filesWith } from "../../support/file_search.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { alone, assertValues } from "./members.ts";

it("a purge erases free pages, both copies and the results of forwarded statements, and keeps rowids", () =>
  withVirtualTime(async () => {
    const root = temporaryDirectory();
    const network = new MemoryNetwork();
    const members = ["m:1", "m:2", "m:3"];
    const all = await Promise.all(members.map((_, at) =>
      openDatabase(alone({
        id: at + 1,
        members,
        directory: `${root}/${at}`,
        transport: network.transport(),
      }))
    ));
    try {
      await all[0]?.exec("CREATE TABLE t (v); INSERT INTO t VALUES ('kept')");
      await all[0]?.exec(`CREATE TABLE "no index" ("a b");
        INSERT INTO "no index" (rowid) VALUES (7)`);
      for (const db of all) {
        for (const count of [1, 1, 5_000]) {
          await db.run("INSERT INTO t VALUES (?)", ["secret".repeat(count)]);
        }
      }
      // Only a scan fills the reader's copy, and only a transaction the other.
      for (const db of all) {
        await db.all("SELECT count(*) FROM t");
        await db.transaction((tx) => tx.get("SELECT count(*) FROM t"));
      }
      const leads = (db: typeof all[0]) => db.group.status().role === "leader";
      const follower = present(all.find((db) => !leads(db)));
      const remove = "DELETE FROM t WHERE v LIKE ? RETURNING substr(v, 1, 6)";
      await follower.run(remove, ["secret%"]);
      const readers = filesWith(root, "secret").filter((it) =>
        /reader-/.test(it)
      );
      assertEquals(readers.length, 3);
      // The follower is last, so its receipt is in the others' snapshots.
      for (const db of all) if (db !== follower) await db.group.purge();
      await follower.group.purge();
      assertEquals(filesWith(root, "secret"), []);
      await follower.run("INSERT INTO t VALUES ('new')");
      for (const db of all) await assertValues(db, ["kept", "new"]);
      await assertValues(follower, [7], 'SELECT rowid FROM "no index"');
    } finally {
      await Promise.all(all.map((db) => db.close()));
    }
  }, { realIo: true }));
