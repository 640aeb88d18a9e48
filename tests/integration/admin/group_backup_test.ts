/** Tests backups of all groups while groups are deleted and created. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import { Entries } from "../../../src/catalog/list/view.ts";
import { readBackup } from "../../../src/codec/backup_set.ts";
import { readMachineBytes } from "../../../src/recovery/restore/restore.ts";
import { TOKEN } from "../../support/admin/cluster.ts";
import { faultyMachine } from "../../support/catalog/faulty_machines.ts";
import {
  type Hosts,
  type KvGroup,
  put,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { drawFrom } from "../../support/random.ts";
import { sleep, until } from "../../support/waiting.ts";

/** Starts hosts with the groups "a" to "c". Each has its name as a key. */
async function startGroups(hosts: Hosts) {
  const newMachine = () => faultyMachine(undefined, () => Promise.resolve());
  const all = await hosts.startAll(() => ({ newMachine }));
  const [{ catalog, host }] = all;
  for (const name of "abc") await put(await catalog.create(name), name);
  const app = adminApp(catalog, { token: TOKEN });
  const headers = { authorization: `Bearer ${TOKEN}` };
  const backUp = async (query = "") =>
    await app.request(`/backup${query}`, { headers });
  return { all, backUp, catalog, host };
}

/**
 * Asserts that a backup contains exactly the groups that its catalog lists.
 * Returns the keys of each group by its name.
 */
async function readGroups(response: Response): Promise<Record<string, string>> {
  if (!response.ok || !response.body) throw new Error(await response.text());
  const machines = new Map<number, KvMachine>();
  await readBackup(response.body, async (reader) => {
    const machine = new KvMachine();
    await machine.restore(await readMachineBytes(reader));
    machines.set(reader.manifest.group, machine);
  });
  const listed = [...new Entries(present(machines.get(1))).all.values()]
    .filter((entry) => entry.stage === "active");
  assertEquals(
    new Set(machines.keys()),
    new Set([1, ...listed.map(({ group }) => group)]),
  );
  return Object.fromEntries(listed.map(({ group, name }) => [
    name,
    [...present(machines.get(group)).entries()].map(({ key }) => key).join(),
  ]));
}

/** Runs `work` when a backup is about to capture a group. */
function beforeCapture(group: KvGroup, work: () => Promise<unknown>): void {
  const backup = group.backup.bind(group);
  group.backup = async (options) => {
    group.backup = backup;
    await work();
    return await backup(options);
  };
}

describe("a backup of all groups", () => {
  it("leaves out a group that is deleted before its capture", () =>
    withHosts(1, async (hosts) => {
      const { backUp, catalog } = await startGroups(hosts);
      beforeCapture(present(catalog.get("b")), () => catalog.delete("b"));
      assertEquals(await readGroups(await backUp()), { a: "a", c: "c" });
    }));

  it("contains the new group if a name is reused meanwhile", () =>
    withHosts(1, async (hosts) => {
      const { backUp, catalog } = await startGroups(hosts);
      beforeCapture(present(catalog.get("b")), async () => {
        await catalog.delete("b");
        await put(await catalog.create("b"), "new");
      });
      const groups = await readGroups(await backUp());
      assertEquals(groups, { a: "a", b: "new", c: "c" });
    }));

  it("contains a group that is deleted while it is streamed, and closes its machine afterwards", () =>
    withHosts(1, async (hosts) => {
      const { backUp, catalog, host } = await startGroups(hosts);
      const response = await backUp();
      assert(await catalog.delete("b"));
      assertEquals(await readGroups(response), { a: "a", b: "b", c: "c" });
      await until(() => host.groups().length === 3);
    }));

  for (let seed = 1; seed <= scaled(15); seed++) {
    it(`is consistent while other hosts delete and create groups (seed ${seed})`, () =>
      withHosts(3, async (hosts) => {
        const draw = drawFrom(seed);
        const { all, backUp, catalog } = await startGroups(hosts);
        let changingCount = 2;
        const changes = ["b", "c"].map(async (name) => {
          try {
            for (let round = 0; round < 3; round++) {
              const { catalog } = present(all[draw(3)]);
              await sleep(draw(50));
              await catalog.delete(name, { force: draw(2) === 0 });
              await catalog.create(name);
            }
          } finally {
            changingCount--;
          }
        });
        while (changingCount > 0) {
          for (const name of "bc") {
            const group = catalog.get(name);
            if (group) beforeCapture(group, () => sleep(draw(60)));
          }
          const response = await backUp(draw(2) ? "" : "?consistency=stale");
          await sleep(draw(30));
          assertEquals((await readGroups(response)).a, "a");
        }
        await Promise.all(changes);
      }));
  }
});
