/** Tests how the engines treat the files in and around a database (H143, H144). */
import fs from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { openDenoKv } from "../../../../storage/kv/deno.ts";
import type { OrderedKv } from "../../../../storage/kv/mod.ts";
import { openSqliteKv, runtimeDriver } from "../../../../storage/kv/sqlite.ts";
import { findDatabaseKind } from "../../../../storage/node/database_kind.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const openSqlite = (path: string) => openSqliteKv({ path });
const ENGINES = {
  "sqlite": openSqlite,
  ..."Deno" in globalThis && { "deno-kv": openDenoKv },
};

function set(kv: OrderedKv, key: number): Promise<void> {
  const bytes = Uint8Array.of(key);
  return kv.commit([{ type: "set", key: bytes, value: bytes }]);
}

async function assertHolds(opening: Promise<OrderedKv>, key: number) {
  const kv = await opening;
  assertEquals(await kv.get(Uint8Array.of(key)), Uint8Array.of(key));
  await kv.close();
}

function readFiles(folder: string): string[][] {
  return fs.readdirSync(folder).filter((name) => !name.endsWith("-shm")).sort()
    .map((name) => [name, fs.readFileSync(join(folder, name), "base64")]);
}

for (const [kind, open] of Object.entries(ENGINES)) {
  describe(`the files of ${kind}`, () => {
    /** Returns a folder as a killed process leaves it, but without the lock. */
    async function leaveKilled(): Promise<string> {
      const [live, folder] = [temporaryDirectory(), temporaryDirectory()];
      const kv = await open(join(live, "raft.db"));
      await set(kv, 1);
      for (const name of ["raft.db", "raft.db-wal"]) {
        fs.copyFileSync(join(live, name), join(folder, name));
      }
      await kv.close();
      return folder;
    }

    it("leave the database of another application as it is", async () => {
      const folder = temporaryDirectory();
      const path = join(folder, "app.db");
      const database = runtimeDriver()(path);
      database.exec("CREATE TABLE users (name TEXT)");
      database.close();
      const before = readFiles(folder);
      await assertRejects(() => open(path), RaftError, "not a Balsa storage");
      assertEquals(readFiles(folder), before);
    });

    it("keep a journal whose database is missing or empty", async () => {
      for (const isEmpty of [false, true]) {
        const folder = await leaveKilled();
        const [path, old] = [join(folder, "raft.db"), join(folder, "old.db")];
        const link = join(temporaryDirectory(), "link.db");
        fs.symlinkSync(path, link);
        fs.renameSync(path, old);
        if (isEmpty) fs.writeFileSync(path, "");
        const before = readFiles(folder);
        for (const given of [path, link]) {
          assertEquals(findDatabaseKind(given), undefined);
          const error = await assertRejects(
            () => open(given),
            RaftError,
            "-wal",
          );
          assertEquals(error.code, "corrupt");
        }
        assertEquals(readFiles(folder), before);
        fs.renameSync(`${path}-wal`, `${old}-wal`);
        await assertHolds(open(old), 1);
        await (await open(path)).close();
      }
    });

    it("are recognized without their lock, and stay unchanged", async () => {
      const folder = await leaveKilled();
      const path = join(folder, "raft.db");
      for (const hasJournal of [true, false]) {
        if (!hasJournal) await assertHolds(open(path), 1);
        fs.rmSync(`${path}.lock`, { recursive: true, force: true });
        const before = readFiles(folder);
        assertEquals(findDatabaseKind(path), kind);
        for (const other of Object.values(ENGINES)) {
          if (other === open) continue;
          await assertRejects(() => other(path), RaftError, `${kind} storage`);
        }
        assertEquals(readFiles(folder), before);
      }
    });

    it("may lie beside the lock files of other programs", async () => {
      const folder = temporaryDirectory();
      const write = (name: string, bytes: number) =>
        fs.writeFileSync(join(folder, name), new Uint8Array(bytes));
      write("Gemfile", 512);
      write("Gemfile.lock", 9);
      write("data.json", 9);
      fs.mkdirSync(join(folder, "data.json.lock"));
      await (await open(join(folder, "raft.db"))).close();
    });

    it("stay in order when the working directory changes", async () => {
      const [folder, start] = [temporaryDirectory(), process.cwd()];
      process.chdir(folder);
      const kv = await open("raft.db").finally(() => process.chdir(start));
      await set(kv, 1);
      await kv.purge?.();
      await set(kv, 2);
      await kv.close();
      await assertHolds(open(join(folder, "raft.db")), 2);
    });

    it("can be created and reopened in a linked folder", async () => {
      const link = join(temporaryDirectory(), "link");
      fs.symlinkSync(temporaryDirectory(), link);
      const kv = await open(join(link, "raft.db"));
      await set(kv, 2);
      await kv.close();
      await assertHolds(open(join(link, "raft.db")), 2);
    });

    it("are lost when their symbolic link is changed", async () => {
      const [folder, other] = [await leaveKilled(), await leaveKilled()];
      const link = join(temporaryDirectory(), "link.db");
      fs.symlinkSync(join(folder, "raft.db"), link);
      const kv = await open(link);
      await set(kv, 2);
      fs.rmSync(link);
      fs.symlinkSync(join(other, "raft.db"), link);
      await assertRejects(() => set(kv, 3), RaftError, "was replaced");
      await kv.close();
      await assertHolds(open(join(folder, "raft.db")), 2);
    });

    it("are left alone once they belong to another database", async () => {
      const [folder, other] = [await leaveKilled(), await leaveKilled()];
      const path = join(folder, "raft.db");
      const kv = await open(path);
      await set(kv, 2);
      const before = readFiles(other);
      for (const name of ["raft.db", "raft.db-wal"]) {
        fs.renameSync(join(folder, name), join(folder, `old-${name}`));
        fs.renameSync(join(other, name), join(folder, name));
      }
      await assertRejects(() => set(kv, 3), RaftError, "was replaced");
      await kv.close();
      for (const [name = "", content] of before) {
        assertEquals(fs.readFileSync(join(folder, name), "base64"), content);
      }
      await assertHolds(open(join(folder, "old-raft.db")), 2);
    });
  });
}

describe("a purge on SQLite", () => {
  it("keeps the journal of a database that a copy has replaced", async () => {
    const path = join(temporaryDirectory(), "raft.db");
    const kv = await openSqlite(path);
    await set(kv, 1);
    fs.copyFileSync(path, `${path}.copy`);
    fs.renameSync(`${path}.copy`, path);
    await assertRejects(async () => await kv.purge?.(), RaftError, "replaced");
    await kv.close();
    await assertHolds(openSqlite(path), 1);
  });
});

describe("findDatabaseKind", () => {
  it("leaves another program's database unchanged", () => {
    for (const mode of ["wal", "delete"]) {
      const folder = temporaryDirectory();
      const path = join(folder, "app.db");
      const database = runtimeDriver()(path);
      database.exec(`PRAGMA journal_mode = ${mode}; CREATE TABLE users (name)`);
      database.close();
      const before = readFiles(folder);
      assertEquals(findDatabaseKind(path), undefined);
      assertEquals(readFiles(folder), before);
    }
  });
});

describe("SQLite beside another connection", () => {
  it("keeps writing, and fails only a purge", async () => {
    const path = join(temporaryDirectory(), "raft.db");
    const kv = await openSqlite(path);
    const other = runtimeDriver()(path);
    for (const [key, begin] of ["BEGIN", "BEGIN IMMEDIATE"].entries()) {
      await set(kv, key);
      other.exec(begin);
      const count = other.prepare("SELECT count(*) FROM balsa_rows");
      count.get();
      count.finalize?.();
      const purge = async () => await kv.purge?.();
      const error = await assertRejects(purge, RaftError, "another program");
      assertEquals(error.code, "unsupported");
      if (begin === "BEGIN") await set(kv, 2);
      other.exec("COMMIT");
    }
    other.close();
    await kv.close();
    await assertHolds(openSqlite(path), 2);
  });
});
