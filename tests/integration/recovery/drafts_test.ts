/** Recovers a cluster in which a tenant was being replaced or was fenced. */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { forceNewClusterFrom, restore } from "@balsa/raft/recovery";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import type { Hono } from "hono";
import { Entries } from "../../../src/catalog/entries.ts";
import { describeUnclaimed } from "../../../src/catalog/pending.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import type { LocalHost } from "../../../src/host/raft_host.ts";
import { KvMachine } from "../../../src/machines/kv/machine.ts";
import { noop } from "../../../src/util/tasks.ts";
import {
  addressOf,
  has,
  type Hosts,
  put,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";

const NEW = { deployment: "new", id: 9 } as const;
const REAL_IO = { realIo: true };

/** Starts a cluster, and a replacement of "a" that will drop the key "later". */
async function beginReplacing(hosts: Hosts) {
  // With some latency, each stage lasts long enough to be seen.
  const network = new MemoryNetwork({ schedule: (run) => setTimeout(run, 3) });
  Object.assign(hosts, { network });
  const machine = new KvMachine();
  const all = await hosts.startAll((id) => id === 1 ? { machine } : {});
  const [{ catalog, host }] = all;
  const apps: Hono[] = all.slice(0, 2).map(({ host }) =>
    adminApp(host, { insecure: true })
  );
  const moved = await catalog.create("moved");
  (await moved.backup({ final: true })).release();
  const old = await catalog.create("a");
  await put(old, "key");
  const backup = await old.backup();
  await put(old, "later");
  const entries = new Entries(machine);
  let isDone = false;
  catalog.create("a", { backup, replace: true }).then(
    () => isDone = true,
    noop,
  );
  const stage = () =>
    isDone
      ? "done"
      : catalog.get("a") !== old
      ? "promoted"
      : LocalGroup.memberOf(old)?.runner.fence
      ? "fenced"
      : entries.all.get("\0a")?.stage === "accepted"
      ? "accepted"
      : host.groups().length > 3
      ? "restoring"
      : "begun";
  return { apps, host, stage };
}

/** Returns true if the recovered cluster has the old tenant. */
async function assertWorks(
  hosts: Hosts,
  storage: MemoryStorage,
  { isForced = false } = {},
) {
  hosts.disks.set(9, storage);
  const machine = new KvMachine();
  const { catalog, host, problems } = await hosts.start(9, {
    machine,
    host: { deployment: "new" },
  });
  const tenant = present(await catalog.open("a"));
  assert(await has(tenant, "key"));
  const isOld = await has(tenant, "later");
  await put(tenant, "recovered");
  const moved = present(await catalog.open("moved"));
  await assertRejects(() => put(moved, "key"), RaftError, "final backup");
  // The orphaned draft must not keep the name.
  await catalog.create("a", { backup: await tenant.backup(), replace: true });
  // A backup omits the draft. A survivor keeps it, because the lost part of the
  // catalog's log may have promoted it.
  const unclaimed = new Entries(machine).unclaimed();
  const owners = unclaimed.map(({ owner }) => owner);
  assertEquals(owners, isForced && isOld ? ["a"] : []);
  for (const { name } of unclaimed) assert(await catalog.delete(name));
  await until(() => host.groups().length === 3);
  assertEquals(problems, unclaimed.map(describeUnclaimed));
  await host.stop();
  return isOld;
}

describe("During the replacement of a tenant", () => {
  it("each backup of the cluster has the old or the new one", () =>
    withHosts(3, async (hosts) => {
      const { apps, stage } = await beginReplacing(hosts);
      const backUp = async (app: Hono) =>
        await (await app.request("/backup")).arrayBuffer();
      const backups = new Map<string, Promise<ArrayBuffer>[]>();
      await until(() => {
        if (!backups.has(stage())) backups.set(stage(), apps.map(backUp));
        return stage() === "done";
      }, { everyMs: 1 });
      assertEquals(backups.size, 6, `${[...backups.keys()]}`);
      const file = join(temporaryDirectory(), "backup");
      const members = [{ id: 9, address: addressOf(9) }];
      const found = new Set();
      for (const bytes of await Promise.all([...backups.values()].flat())) {
        writeFileSync(file, new Uint8Array(bytes));
        const storage = new MemoryStorage();
        await restore({ ...NEW, file, members, storage });
        found.add(await assertWorks(hosts, storage));
      }
      assertEquals(found, new Set([true, false]));
    }, REAL_IO));

  for (const wanted of ["restoring", "accepted", "fenced", "promoted"]) {
    it(`a new cluster can be forced at the stage "${wanted}"`, () =>
      withHosts(3, async (hosts) => {
        const { host, stage } = await beginReplacing(hosts);
        const { storageId } = host as LocalHost;
        await until(() => stage() === wanted, { everyMs: 1 });
        await hosts.stop();
        const old = present(hosts.disks.get(1)).attach();
        const from = { storage: old, deployment: "catalog", storageId };
        const storage = new MemoryStorage();
        await forceNewClusterFrom({
          ...NEW,
          address: addressOf(9),
          from,
          storage,
        });
        await assertWorks(hosts, storage, { isForced: true });
      }));
  }
});
