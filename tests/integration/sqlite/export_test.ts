/** Tests restoring and exporting database backups. */
import { assertEquals, assertRejects } from "@std/assert";
import { readdir, readFile, symlink, writeFile } from "node:fs/promises";
import { DatabaseSync } from "node:sqlite";
import { before, describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { type Database, openDatabase } from "@balsa/raft/sqlite";
import { MemoryNetwork } from "@balsa/raft/testing";
import { setChunks } from "../../../src/codec/backup_set.ts";
import { exportSqlite } from "../../../src/recovery/backup/export_sqlite.ts";
import { balsa } from "../../support/cli/run.ts";
import { assertMentions } from "../../support/messages.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const MIGRATIONS = ["CREATE TABLE t (body TEXT)"];
/** Spans several frames of a snapshot. */
const BODY = Array.from({ length: 150_000 }, (_, at) => at).join();

function alone() {
  const transport = new MemoryNetwork().transport();
  const directory = temporaryDirectory();
  return { id: 1, members: ["a:1"], log: false as const, directory, transport };
}

async function assertContinues(db: Database): Promise<void> {
  await db.migrate(MIGRATIONS);
  await db.run("INSERT INTO t VALUES ('new')");
  assertEquals(await db.all("SELECT * FROM t"), [
    { body: BODY },
    { body: "new" },
  ]);
}

describe("The backup of a database", () => {
  const backup = `${temporaryDirectory()}/backup`;

  async function assertRefused(
    source: string,
    code: number,
    fact: string,
    ...flags: string[]
  ) {
    const folder = temporaryDirectory();
    const ran = await balsa("export-sqlite", source, `${folder}/db`, ...flags);
    assertMentions(ran.err, fact);
    assertEquals([ran.code, await readdir(folder)], [code, []]);
  }

  before(async () => {
    await using db = await openDatabase(alone());
    await db.migrate(MIGRATIONS);
    await db.run("INSERT INTO t VALUES (?)", [BODY]);
    const response = await adminApp(db.group, { token: "local-token" })
      .request("/backup", { headers: { authorization: "Bearer local-token" } });
    await writeFile(backup, new Uint8Array(await response.arrayBuffer()));
    await using other = await startMember({
      ...alone(),
      group: 2,
      machine: new KvMachine(),
    });
    await writeFile(
      `${backup}.set`,
      setChunks([await other.backup(), await db.group.backup()]),
    );
  });

  it("can be restored with the recovery option", async () => {
    const recovery = { restore: { file: backup } };
    await using db = await openDatabase({
      ...alone(),
      deployment: "new",
      recovery,
    });
    await assertContinues(db);
  });

  it("is exported as a file for plain SQLite and for importFrom", async () => {
    for (const source of [[backup], [`${backup}.set`, "--group=1"]]) {
      const file = `${temporaryDirectory()}/db`;
      const { code, err } = await balsa("export-sqlite", ...source, file);
      assertEquals(code, 0, err);
      const plain = new DatabaseSync(file);
      const row = plain.prepare("SELECT * FROM t, pragma_integrity_check")
        .get();
      plain.close();
      assertEquals(Object.values(row ?? {}), [BODY, "ok"]);
      await using db = await openDatabase({ ...alone(), importFrom: file });
      await assertContinues(db);
    }
  });

  it("is imported and used through symbolic links", async () => {
    const folder = `${temporaryDirectory()}/link`;
    await symlink(temporaryDirectory(), folder);
    const importFrom = `${folder}/db`;
    const { code, err } = await balsa("export-sqlite", backup, importFrom);
    assertEquals(code, 0, err);
    const directory = `${folder}/member`;
    await using db = await openDatabase({ ...alone(), directory, importFrom });
    await assertContinues(db);
  });

  it("is not exported over a file, or next to an old journal", async () => {
    for (const name of ["db", "db-wal", "db-journal"]) {
      const folder = temporaryDirectory();
      await writeFile(`${folder}/${name}`, "old");
      const { code } = await balsa("export-sqlite", backup, `${folder}/db`);
      assertEquals([code, await readdir(folder)], [3, [name]]);
      assertEquals(await readFile(`${folder}/${name}`, "utf8"), "old");
    }
  });

  it("exports no file if it is damaged, even if only the digest is", async () => {
    for (const fromEnd of [1, 100_000]) {
      const bytes = await readFile(backup);
      const at = bytes.length - fromEnd;
      bytes[at] = bytes.readUInt8(at) ^ 1;
      await writeFile(`${backup}.damaged`, bytes);
      await assertRefused(`${backup}.damaged`, 1, "Cannot read the backup");
    }
  });

  it("exports no file if the machine type is wrong or the group is missing", async () => {
    await assertRefused(`${backup}.set`, 3, "not from openDatabase()");
    await assertRefused(backup, 2, "group 7", "--group=7");
  });

  it("leaves no file if the export is interrupted", async () => {
    const folder = temporaryDirectory();
    const controller = new AbortController();
    const exporting = exportSqlite({
      backup,
      file: `${folder}/db`,
      group: undefined,
      progress: () => controller.abort(new Error("interrupted")),
      signal: controller.signal,
    });
    await assertRejects(() => exporting, Error, "interrupted");
    assertEquals(await readdir(folder), []);
  });
});
