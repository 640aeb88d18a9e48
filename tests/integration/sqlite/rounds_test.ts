/** Tests that a round loses no write that it acknowledges. */
import { assertRejects } from "@std/assert";
import { copyFileSync, renameSync } from "node:fs";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { SqlError } from "@balsa/raft/sqlite";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import { openInline } from "./inline_member.ts";
import { assertValues, cacheFile } from "./members.ts";

const INSERT = "INSERT INTO t VALUES (1)";

describe("A write", () => {
  it("survives the failure of a script that was queued behind it", () =>
    withVirtualTime(async () => {
      await using member = await openInline();
      const { db, machine } = member;
      await db.exec("CREATE TABLE t (a)");
      const { signal } = new AbortController();
      const fail = () => present(machine.sqlAccess).runScript("SELEC", signal);
      await Promise.all([db.run(INSERT), assertRejects(fail, SqlError)]);
      await assertValues(db, [1]);
    }, { realIo: true }));

  it("fails if SQLite has opened a replacement of the scratch copy (H143)", async () => {
    await using member = await openInline();
    const { db, directory, machine: { scratch } } = member;
    await db.exec("CREATE TABLE t (a)");
    await scratch.use(() => scratch.thread.call("disconnect"));
    const path = cacheFile(directory, /^scratch.*db$/);
    copyFileSync(path, `${path}.copy`);
    renameSync(`${path}.copy`, path);
    await assertRejects(() => db.run(INSERT), RaftError, "was replaced");
    await db.run(INSERT);
    await assertValues(db, [1]);
  });
});
