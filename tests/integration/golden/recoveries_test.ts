/** Tests the directories that the recovery tools of each release have written. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryNetwork } from "@balsa/raft/testing";
import { appendHostRecord } from "../../../src/recovery/groups/copy_group.ts";
import {
  copyOf,
  forceInto,
  hasFencingRepair,
  RECOVERIES,
  restoreInto,
  runCatalog,
} from "../../support/golden/recoveries.ts";
import { findFrozen, MEMBER, smallWal } from "../../support/golden/sample.ts";
import { MOVES } from "../../support/golden/samples.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const SURVIVOR = { deployment: "golden", id: 1 };
const FORCED = { deployment: "new", id: 3 };

function readState(folder: string): object[] {
  return JSON.parse(readFileSync(join(folder, "expected.json"), "utf8")).state;
}

for (const { folder, version } of findFrozen(RECOVERIES)) {
  const copy = (name: string) => copyOf(join(folder, name));

  describe(`A directory of ${version}`, () => {
    it("that was restored is not restored again, and has the backup's groups", async () => {
      const sample = join(folder, "..", MOVES.name);
      const directory = copy("restored");
      assert((await restoreInto(directory, sample)).isRepeated);
      const state = await runCatalog(directory, { deployment: "new", id: 1 });
      assertEquals(state, readState(sample));
    });

    it("that was forced is not forced again, and has the survivor's groups", async () => {
      const directory = copy("forced");
      assertEquals(await forceInto(directory, copy("retired")), []);
      assertEquals(await runCatalog(directory, FORCED), readState(folder));
    });

    it("that a forced cluster has retired cannot start", async () => {
      const start = () => runCatalog(copy("retired"), SURVIVOR);
      await assertRejects(start, RaftError, '"new"');
    });

    it("that was repaired cannot rejoin its cluster, but can become a new one", async () => {
      const start = () => runCatalog(copy("repaired"), SURVIVOR);
      assertEquals(
        (await assertRejects(start, RaftError)).code,
        "replacedDisk",
      );
      const directory = temporaryDirectory();
      await forceInto(directory, copy("repaired"));
      const fence = hasFencingRepair(version) && { rows: "fenced" };
      assertEquals(
        await runCatalog(directory, FORCED),
        readState(folder).map((tenant) => ({ ...tenant, ...fence })),
      );
    });
  });
}

it("recognizes the record with which 0.1.0 restored a backup at startup", async () => {
  const directory = temporaryDirectory();
  const start = (recovery = {}) =>
    startMember({
      ...MEMBER,
      deployment: "new",
      address: "a:1",
      machine: new KvMachine(),
      storage: smallWal(directory),
      transport: new MemoryNetwork().transport(),
      log: false,
      recovery,
    });
  await (await start()).stop();
  const storage = smallWal(directory);
  await storage.open({ deployment: "new" });
  const source = 'backup 00 in "deleted.backup"';
  await appendHostRecord(storage, { source, isFinished: true });
  await storage.close();
  // Without the record, the member would try to read the file.
  await using member = await start({ restore: { file: "deleted.backup" } });
  await member.ready;
});
