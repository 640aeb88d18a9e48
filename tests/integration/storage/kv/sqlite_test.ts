/** Tests SQLite as an engine if the runtime has it. */
import { describe, it } from "node:test";
import { Buffer } from "node:buffer";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { isRaftError, RaftError } from "../../../../src/contracts/errors.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import { storageCases } from "../../../../src/testing/mod.ts";
import {
  append,
  command,
  createGroup,
  DEPLOYMENT,
  metaAt,
} from "../../../../src/testing/suites/storage_samples.ts";
import { KvStorage } from "../../../../storage/kv/mod.ts";
import { recordedBatches } from "../../../support/storage/wal/fixtures.ts";
import { openAndDescribe } from "../../../support/crash/steps.ts";
import {
  openSqliteKv,
  runtimeDriver,
  type SqliteDatabase,
} from "../../../../storage/kv/sqlite.ts";
import { STRIDE } from "../../../support/effort.ts";
import {
  checkRefusedOpenings,
  checkSmallWrites,
  checkUnflushedCommit,
  inFiles,
  openSqlite,
} from "../../../support/storage/kv/engines.ts";
import { requires } from "../../../support/requires.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

/**
 * Returns a driver that simulates a full disk: the database can have only
 * `pages` pages.
 */
function limited(pages: number): (path: string) => SqliteDatabase {
  return (path) => {
    const database = runtimeDriver()(path);
    database.exec(`PRAGMA max_page_count = ${pages}`);
    return database;
  };
}

/** Returns a driver whose WAL checkpoints fail. */
function busy(path: string): SqliteDatabase {
  const database = runtimeDriver()(path);
  const result = { busy: 1, log: 1, checkpointed: 0 };
  const checkpoint = { run() {}, get: () => result, all: () => [result] };
  return {
    exec: (sql) => database.exec(sql),
    prepare: (sql) =>
      sql.includes("wal_checkpoint") ? checkpoint : database.prepare(sql),
    close: () => database.close(),
  };
}

/** Opens damaged data. Returns "complete", "wrong data" or the error code. */
async function classify(storage: KvStorage, wanted: unknown): Promise<string> {
  try {
    const found = await openAndDescribe(storage);
    return isSame(found, wanted) ? "complete" : "wrong data";
  } catch (error) {
    return isRaftError(error) ? error.code : `${error}`;
  } finally {
    await storage.close();
  }
}

describe("KvStorage in SQLite after its process was killed", () => {
  const engine = () => inFiles(openSqlite);
  for (const { name, run } of storageCases({ engine })) it(name, run);

  it("leaves the files unchanged when it rejects an opening", () =>
    checkRefusedOpenings(openSqlite));
});

describe("openSqliteKv", () => {
  it("returns complete data or an error for a file with a damaged byte (H60)", async () => {
    const folder = temporaryDirectory();
    const path = join(folder, "raft.db");
    const storage = () => new KvStorage({ open: () => openSqliteKv({ path }) });
    const first = storage();
    await first.open({ deployment: DEPLOYMENT });
    for (const batch of recordedBatches(800)) await first.write(batch);
    await first.close();
    const wanted = await openAndDescribe(storage());
    const whole = readFileSync(path);
    const outcomes = new Map<string, number>();
    // Test every byte of the file header, and a sample of the rest.
    for (let at = 0; at < whole.length; at += at < 128 ? 1 : 97 * STRIDE) {
      const spoiled = new Uint8Array(whole);
      spoiled[at] = (spoiled[at] ?? 0) ^ (1 << (at % 8));
      for (const name of ["", "-wal", "-shm", "-journal"]) {
        rmSync(path + name, { force: true });
      }
      writeFileSync(path, spoiled);
      const outcome = await classify(storage(), wanted);
      outcomes.set(outcome, (outcomes.get(outcome) ?? 0) + 1);
    }
    const { complete = 0, corrupt = 0, storageFailed = 0, ...others } = Object
      .fromEntries(outcomes);
    assertEquals(others, {});
    // SQLite does not report some invalid headers and schemas as damage.
    assert(storageFailed < 10, `${storageFailed} failed for other reasons`);
    assert(corrupt * STRIDE > 50, `${complete} complete, ${corrupt} corrupt`);
  });

  it("loses no later commits if a killed process left one unflushed (H44)", async () => {
    await checkUnflushedCommit((path) => openSqliteKv({ path }));
  });

  it(
    "reads no large rows for a small write",
    requires("linux"),
    () => checkSmallWrites(openSqlite),
  );

  it("creates the folder of the database", async () => {
    const folder = temporaryDirectory();
    await (await openSqlite(join(folder, "data", "member-1"))).close();
  });

  it("rejects a database that cannot checkpoint its WAL", async () => {
    const folder = temporaryDirectory();
    const path = join(folder, "raft.db");
    const error = await assertRejects(
      () => openSqliteKv({ path, driver: busy }),
      RaftError,
      "another process has it open",
    );
    assertEquals(error.code, "locked");
  });

  it("continues without a snapshot that does not fit on the disk (H56)", async () => {
    const folder = temporaryDirectory();
    const path = join(folder, "raft.db");
    const storage = new KvStorage({
      open: () => openSqliteKv({ path, driver: limited(200) }),
    });
    await storage.open({ deployment: DEPLOYMENT });
    await storage.write([createGroup(1), append(1, [command(1, 1)])]);
    for (let index = 2; index < 10; index++) {
      const writer = await storage.snapshotWriter(1, metaAt(1, 1));
      const error = await assertRejects(
        () => writer.write(new Uint8Array(2 << 20)),
        RaftError,
      );
      assertEquals(error.code, "snapshotFailed");
      await storage.write([append(1, [command(1, index, 1_000)])]);
    }
    await storage.close();
  });

  it("rejects all later writes after the disk was full, and works again after a restart (H56)", async () => {
    const folder = temporaryDirectory();
    const path = join(folder, "raft.db");
    const storage = (pages: number) =>
      new KvStorage({
        open: () => openSqliteKv({ path, driver: limited(pages) }),
      });
    const first = storage(80);
    await first.open({ deployment: DEPLOYMENT });
    await first.write([createGroup(1)]);
    let index = 0;
    const error = await assertRejects(
      async () => {
        for (;;) {
          await first.write([append(1, [command(1, index + 1, 10_000)])]);
          index++;
        }
      },
      RaftError,
      "full",
    );
    assertEquals(error.code, "storageFailed");
    assert(error.cause instanceof Error, "the cause is missing");
    const again = await assertRejects(
      () => first.write([append(1, [command(1, index + 1, 1)])]),
      RaftError,
    );
    assertEquals(again.code, "storageFailed");
    await first.close();
    const second = storage(1000);
    const { groups } = await second.open({ deployment: DEPLOYMENT });
    assertEquals(groups[0]?.lastIndex, index);
    await second.write([append(1, [command(1, index + 1, 10_000)])]);
    await second.close();
  });

  it("rejects a database with other tables, leaving it unchanged", async () => {
    const folder = temporaryDirectory();
    const path = join(folder, "other.db");
    const database = runtimeDriver()(path);
    database.exec("CREATE TABLE users (name)");
    database.exec("INSERT INTO users VALUES (1)");
    database.close();
    const before = readFileSync(path);
    const error = await assertRejects(
      () => openSqliteKv({ path }),
      RaftError,
      "not a Balsa storage",
    );
    assertEquals(error.code, "corrupt");
    assertEquals(readFileSync(path), before);
  });

  it("uses WAL mode and flushes every commit", async () => {
    const asked: SqliteDatabase[] = [];
    const driver = (path: string) => {
      const database = runtimeDriver()(path);
      asked.push(database);
      return database;
    };
    const folder = temporaryDirectory();
    const kv = await openSqliteKv({ path: join(folder, "raft.db"), driver });
    const modes = ["synchronous", "journal_mode", "locking_mode"].map(
      (name) => {
        const statement = asked[0]?.prepare(`PRAGMA ${name}`);
        const [value] = Object.values(Object(statement?.get()));
        statement?.finalize?.();
        return value;
      },
    );
    assertEquals(modes, [2, "wal", "normal"]);
    await kv.close();
  });

  it("rejects a database whose table was renamed, leaving it unchanged", async () => {
    const folder = temporaryDirectory();
    const path = join(folder, "other.db");
    const kv = await openSqliteKv({ path });
    await kv.close();
    const whole = readFileSync(path);
    const at = Buffer.from(whole).indexOf("balsa_rows");
    // The name occurs twice: as the name of the table and in its SQL
    // statement. Replace both.
    for (let next = at; next >= 0; next = whole.indexOf("balsa_r", next)) {
      whole[next] = 0x43;
    }
    writeFileSync(path, whole);
    await assertRejects(() => openSqliteKv({ path }), RaftError);
    assertEquals(readFileSync(path), whole);
  });
});
