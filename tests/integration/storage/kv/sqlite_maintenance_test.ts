/** Tests which failures of SQLite's maintenance end the use of a storage. */
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import {
  append,
  command,
  createGroup,
  DEPLOYMENT,
} from "../../../../src/testing/suites/storage_samples.ts";
import { KvStorage } from "../../../../storage/kv/mod.ts";
import { openSqliteKv, runtimeDriver } from "../../../../storage/kv/sqlite.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

/** Result codes from https://sqlite.org/rescode.html. */
const HARMLESS = {
  BUSY: 5,
  NOMEM: 7,
  FULL: 13,
  CANTOPEN: 14,
  IOERR_WRITE: 778,
  IOERR_GETTEMPPATH: 6410,
};
const IN_DOUBT = { CORRUPT: 11, IOERR_READ: 266, IOERR_FSYNC: 1034 };
/** A statement of each kind of maintenance. A sweep begins with the last. */
const STEPS = ["VACUUM", "wal_checkpoint(TRUNCATE)", "freelist_count"];

/** Opens a storage, and then makes every statement with `step` fail. */
async function openFailing(step: string, errcode: number) {
  const fault = { isOn: false, count: 0 };
  const driver = (path: string) => {
    const database = runtimeDriver()(path);
    const prepare = database.prepare.bind(database);
    database.prepare = (sql) => {
      if (!fault.isOn || !sql.includes(step)) return prepare(sql);
      fault.count++;
      throw Object.assign(new Error("injected"), { errcode });
    };
    return database;
  };
  const path = join(temporaryDirectory(), "raft.db");
  const storage = new KvStorage({ open: () => openSqliteKv({ path, driver }) });
  await storage.open({ deployment: DEPLOYMENT });
  fault.isOn = true;
  await storage.write([createGroup(1)]);
  const purge = async () => await storage.purge?.(1);
  const write = () => storage.write([append(1, [command(1, 1)])]);
  return { fault, purge, storage, write };
}

describe("failed maintenance of the SQLite storage", () => {
  for (const [name, errcode] of Object.entries(HARMLESS)) {
    it(`leaves it usable after ${name}`, async () => {
      for (const step of STEPS) {
        const { fault, purge, storage, write } = await openFailing(
          step,
          errcode,
        );
        if (step === "freelist_count") await purge();
        else {
          const { message } = await assertRejects(purge, RaftError);
          assertEquals(message.includes("SQLITE_TMPDIR"), errcode === 6410);
        }
        assert(fault.count > 0, step);
        await write();
        fault.isOn = false;
        await purge();
        const range = { group: 1, from: 1, through: 1, maxBytes: 1 };
        assertEquals(await storage.read(range), [command(1, 1)]);
        await storage.close();
      }
    });
  }

  it("takes a plain IOERR for harmless only while VACUUM builds its copy", async () => {
    for (const step of STEPS) {
      const { purge, storage, write } = await openFailing(step, 10);
      await assertRejects(purge, RaftError);
      if (step === "VACUUM") await write();
      else await assertRejects(write, RaftError);
      await storage.close();
    }
  });

  for (const [name, errcode] of Object.entries(IN_DOUBT)) {
    it(`ends all writes after ${name} (H44)`, async () => {
      for (const step of STEPS) {
        const { purge, storage, write } = await openFailing(step, errcode);
        await assertRejects(purge, RaftError);
        await assertRejects(write, RaftError);
        await storage.close();
      }
    });
  }
});
