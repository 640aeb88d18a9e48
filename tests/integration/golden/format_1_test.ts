/** Tests what format 1 stored with another meaning, or did not store at all. */
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import {
  type GroupOf,
  RaftError,
  type Storage,
  type StoredGroup,
} from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryStorage } from "@balsa/raft/testing";
import { groupOf } from "../../../src/catalog/list/entries.ts";
import { EMPTY_CONF } from "../../../src/core/types.ts";
import {
  GroupNames,
  isIssued,
} from "../../../src/recovery/groups/group_names.ts";
import { CommandCodec } from "../../../src/rsm/command_codec.ts";
import { encodeControlEntry } from "../../../src/rsm/control_entries.ts";
import { createGroup, skipEntry } from "../../../src/rsm/restore_group.ts";
import {
  listEntries,
  readSettled,
  withTenants,
} from "../../support/golden/crash_program.ts";
import { CRASHES, unpackCrashes } from "../../support/golden/crashes.ts";
import {
  copyOf,
  forceInto,
  hasFencingRepair,
  RECOVERIES,
} from "../../support/golden/recoveries.ts";
import {
  findFrozen,
  FORMAT_1,
  MEMBER,
  RELEASES,
  smallWal,
  withHost,
} from "../../support/golden/sample.ts";
import { newTables } from "../../support/golden/samples.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const unpack = (operation: string) =>
  unpackCrashes(join(RELEASES, FORMAT_1, CRASHES), "wal", operation);

async function withCatalogLog<T>(
  directory: string,
  use: (
    storage: Storage,
    catalog: StoredGroup,
    all: readonly StoredGroup[],
  ) => Promise<T>,
): Promise<T> {
  const storage = smallWal(directory);
  const { groups } = await storage.open({ deployment: "golden" });
  const catalog = present(groups.find(({ group }) => group === 1));
  return await use(storage, catalog, groups).finally(() => storage.close());
}

describe("A tenant that a final backup has fenced", () => {
  for (const hasSnapshot of [false, true]) {
    it(`serves once it is replaced by force${hasSnapshot ? ", after a snapshot" : ""}`, async () => {
      const { backupFile, directories } = unpack("final_backup");
      const storage = () => smallWal(present(directories.at(-1)));
      await withTenants(storage(), backupFile, async (tenants) => {
        const fenced = present(await tenants.catalog.open("target"));
        const write = await assertRejects(
          () => fenced.commands.add(5),
          RaftError,
        );
        assertEquals(write.code, "groupMoving");
        if (hasSnapshot) await fenced.snapshot();
      });
      await withTenants(storage(), backupFile, async (tenants) => {
        const { catalog } = tenants;
        const fenced = present(await catalog.open("target"));
        const replace = async (force: boolean) =>
          await catalog.create("target", {
            backup: await fenced.backup(),
            force,
            replace: true,
            timers: "keep",
          });
        // Another cluster may be serving the final backup.
        const refusal = await assertRejects(() => replace(false), RaftError);
        assertEquals(refusal.code, "groupMoving");
        // The result counts the writes, of which two preceded the fence.
        assertEquals(await (await replace(true)).commands.add(5), 3);
        await readSettled(tenants);
      });
    });
  }

  it("can be deleted", async () => {
    const { backupFile, directories } = unpack("final_backup");
    await withTenants(
      smallWal(present(directories.at(-1))),
      backupFile,
      async (tenants) => {
        assert(await tenants.catalog.delete("target"));
        assertEquals(Object.keys(await readSettled(tenants) as object), [
          "clone",
          "kept",
        ]);
      },
    );
  });
});

describe("A recovery", () => {
  for (
    const operation of ["delete", "forced_delete", "delete_during_restore"]
  ) {
    it(`revives no group at any step after ${operation}`, async () => {
      // The deletion follows the first two steps of the restore.
      const from = operation === "delete_during_restore" ? -3 : 0;
      for (const directory of unpack(operation).directories.slice(from)) {
        const names = await withCatalogLog(
          directory,
          (storage, _, all) =>
            GroupNames.ofLogs(all.map((stored) => ({ storage, stored }))),
        );
        assertEquals([names.problem, names.unclaimed()], [undefined, []]);
      }
    });
  }

  it("tells a group without a name from one that has never served", async () => {
    const codec = new CommandCodec(new KvMachine());
    const setting = codec.encode({ type: "setFull", isFull: true });
    const write = codec.encode({ type: "delete", key: "a" });
    const name = encodeControlEntry({ type: "name", name: "a" });
    const logs = [[], [setting], [setting, write], [setting, write, name]];
    const storage = new MemoryStorage();
    await storage.open({ deployment: "golden" });
    const sources = [];
    for (const [at, log] of logs.entries()) {
      const group = at === 0 ? 1 : 1_000_000 + at;
      await createGroup(storage, { group, id: 1, conf: EMPTY_CONF });
      const entries = log.map((
        data,
        at,
      ) => ({ type: "command", term: 1, index: at + 1, data } as const));
      await storage.write([{ group, entries }]);
      sources.push({
        storage,
        stored: present(await storage.readGroup(group)),
      });
    }
    const names = await GroupNames.ofLogs(sources);
    assert(names.hasNeverServed(1_000_001));
    assertEquals(names.unclaimed(), [
      { group: 1_000_002, name: "number:1000002" },
      { group: 1_000_003, name: "a" },
    ]);
  });

  for (const { folder, version } of findFrozen(RECOVERIES)) {
    it(`keeps a tenant of ${version}, wherever the catalog's log ends`, async () => {
      const survivor = join(folder, "repaired");
      const { lastIndex } = await withCatalogLog(
        copyOf(survivor),
        (_, log) => Promise.resolve(log),
      );
      const stages = new Set<string>();
      for (let index = 2; index <= lastIndex; index++) {
        const [damaged, forced] = [copyOf(survivor), temporaryDirectory()];
        await withCatalogLog(
          damaged,
          (storage, { hardState }) =>
            storage.write([{
              group: 1,
              hardState: { ...hardState, commit: 1 },
              entries: [{ type: "noop", term: hardState.term, index }],
            }]),
        );
        await forceInto(forced, damaged);
        await withHost(smallWal(forced), "new", async (host) => {
          const { limits } = MEMBER;
          await (await startCatalog(host, {
            id: 3,
            limits,
            newMachine: newTables,
          })).ready;
          const [entry, ...others] = listEntries(host);
          assertEquals(others, []);
          stages.add(present(entry).stage);
          const member = await until(() =>
            host.member(present(groupOf(entry)))
          );
          const { commands } = member as unknown as GroupOf<typeof newTables>;
          assertEquals(
            await commands.add(3).catch(({ code }) => code),
            hasFencingRepair(version) ? "groupMoving" : 3,
          );
        });
      }
      assertEquals([...stages], ["unclaimed", "active"]);
    });
  }
});

describe("After a recovery by the tools of format 1, a host", () => {
  const CASES = { create: "bootstrapping", replace: "orphaned" };
  for (const [operation, stage] of Object.entries(CASES)) {
    it(`keeps the data of a group that was left ${stage}`, async () => {
      const { backupFile, directories } = unpack(operation);
      // The lost entries may have activated or promoted the group.
      const directory = present(directories[operation === "create" ? 2 : 6]);
      const group = await withCatalogLog(
        directory,
        async (storage, log, all) => {
          const last = { index: log.lastIndex, term: log.hardState.term };
          await storage.write([{
            group: 1,
            entries: [skipEntry(last, 10 ** 12)],
          }]);
          return Math.max(...all.map(({ group }) => group).filter(isIssued));
        },
      );
      await withTenants(
        smallWal(directory),
        backupFile,
        async ({ catalog, host }) => {
          const list = () =>
            listEntries(host).filter(({ stage }) => stage !== "active");
          await until(() => list().every(({ stage }) => stage === "unclaimed"));
          const name = `number:${group}`;
          assertEquals(list().map(({ name }) => name), [name]);
          assertEquals(host.groups().length, 5);
          assert(await catalog.delete(name));
          await until(() => !host.groups().includes(group));
        },
      );
    });
  }
});
